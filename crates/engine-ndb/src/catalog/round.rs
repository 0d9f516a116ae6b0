//! One comparison of this SQL node with the catalog, and the steps that follow from it.

use super::{
    decide::{self, Entry, Facts, Key, Kind, Known, Progress, Role, Step},
    leftovers::{self, Local},
    local::{self, RELOAD, Reader, Scan},
    saved::{Saved, ask_for_review},
    store::{self, Head, Update},
};
use crate::{
    audit::sample,
    definitions::{self, Definition},
    member::NdbMember,
    probe::MISSING,
    sql_node::qualified,
};
use anyhow::{Context, Result, ensure};
use sempre_mysql::{Error, Session};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// How long [`Step::Wait`] lasts. The owner publishes a change well within this time.
const WAIT: Duration = Duration::from_secs(5);
/// The pause before an object that could not be created is tried again.
const RETRY: Duration = Duration::from_secs(3);

/// What the rounds of one server process pass on.
#[derive(Default)]
pub struct Memory {
    pid: Option<u32>,
    /// Since when every round has failed, although the SQL node could write.
    pub failing_since: Option<Instant>,
    reader: Reader,
    /// [`Scan::removals`] of a scan that was published completely.
    removals: Option<u64>,
    /// The objects that wait, with their digest, the version of their entry, and since when.
    waiting: BTreeMap<Key, (String, u64, Instant)>,
    /// The objects that could not be created, with the error and its time.
    errors: BTreeMap<Key, (String, Instant)>,
    /// The objects that the node has lost. Their creation can take several rounds.
    lost: BTreeSet<Key>,
}

/// The result of a round.
#[derive(Default)]
pub struct Outcome {
    /// Whether the catalog has had an owner. Otherwise nothing was done.
    pub exists: bool,
    /// The term of this node, if it is the owner and could read and publish all its objects.
    pub term: Option<u64>,
    /// [`Head::unfinished`] without this node, if it is the owner.
    pub awaited: u64,
    /// Why changes of this node are not in the catalog.
    pub unpublished: Option<anyhow::Error>,
    /// The objects that could not be read or created, with the errors.
    pub failures: Vec<String>,
    /// The empty databases that the primary must drop from this node.
    pub leftovers: Vec<String>,
}

struct Round<'a> {
    member: &'a NdbMember,
    session: &'a mut Session,
    memory: &'a mut Memory,
    head: Head,
    role: Role,
    takes_over: bool,
    /// A publication of this round has begun, and is not known to have succeeded.
    is_publishing: bool,
    /// The content of the file.
    saved: Saved,
    known: BTreeMap<Key, Known>,
    entries: BTreeMap<Key, Entry>,
    scan: Scan,
}

/// Runs a round. With `claims`, this node becomes the owner first.
pub async fn run(
    member: &NdbMember,
    session: &mut Session,
    memory: &mut Memory,
    claims: bool,
) -> Result<Outcome> {
    if memory.pid != member.server_pid() {
        *memory = Memory { pid: member.server_pid(), ..Memory::default() };
    }
    let (mut saved, mut head) = (Saved::read(member)?, store::head(session).await?);
    let is_owner = saved.term != 0 && saved.term == head.term;
    if claims && !is_owner && member.report().is_some_and(|it| it.is_locked) {
        // Only a failover or a forced switchover chooses a locked node.
        disconnect_clients(member, session).await?;
    }
    let takes_over = claims && !is_owner && claim(member, session, &mut saved, &mut head).await?;
    let role = match saved.term {
        // With `write_anywhere`, clients arrive before the node has taken over.
        0 if takes_over && member.dir.applied().admitted => Role::Former,
        0 => Role::Follower,
        term if term == head.term => Role::Owner,
        _ => Role::Former,
    };
    if head.version == 0 && role != Role::Owner {
        return Ok(Outcome::default());
    }
    if role != Role::Owner {
        // A failed primary would run an event again that this round creates.
        session.set_scheduler(false).await?;
    }
    let (entries, scan) = (store::entries(session).await?, memory.reader.scan(session).await?);
    let known = BTreeMap::from_iter(saved.known.iter().cloned());
    let round = Round {
        member,
        session,
        memory,
        head,
        role,
        takes_over,
        is_publishing: false,
        saved,
        known,
        entries,
        scan,
    };
    round.run().await
}

/// Frees the locks that keep a new primary from taking over.
async fn disconnect_clients(member: &NdbMember, session: &mut Session) -> Result<()> {
    session.disconnect_clients().await?;
    let me = &member.config.name;
    let text = format!("{me} disconnected its clients, because a lock kept it from taking over");
    member.sql.shared.repairs.report("ndb", text);
    Ok(())
}

/// Begins a term, so that the previous owner no longer publishes as such. False if this member is
/// not the primary after all.
async fn claim(
    member: &NdbMember,
    session: &mut Session,
    saved: &mut Saved,
    head: &mut Head,
) -> Result<bool> {
    if head.version == 0 {
        store::create(session).await?;
        *head = store::head(session).await?;
    }
    if head.term != 0 && head.version != 0 {
        let cluster = member.cluster.get().context("the agent is starting")?;
        let primary = cluster.consensus.read_barrier().await?.primary.clone();
        if primary.is_some_and(|it| it != member.config.name) {
            return Ok(false);
        }
        saved.doubts_events = true;
    }
    let term = rand::random_range(1..u64::MAX / 2);
    store::replace_term(session, member.id()?, head.term, term).await?;
    *head = store::head(session).await?;
    ensure!(head.term == term, "another SQL node has taken over the catalog meanwhile");
    if head.version == 0 {
        // The objects of the first owner are the catalog.
        *saved = Saved { term, ..Saved::default() };
        saved.write(member)?;
    }
    Ok(true)
}

impl Round<'_> {
    async fn run(mut self) -> Result<Outcome> {
        let server = self.session.query("SELECT @@version").await?.value().to_owned();
        let steps = self.decide(server != self.saved.server).await?;
        let with = |wanted: &[Step]| {
            Vec::from_iter(steps.iter().filter(|it| wanted.contains(&it.1)).map(|it| it.0.clone()))
        };
        let (changed, outdated) =
            (with(&[Step::Publish]), with(&[Step::Apply, Step::Restore, Step::Undo]));
        let undone = with(&[Step::Undo]);
        self.memory.lost.extend(with(&[Step::Restore]));
        let (me, removals) = (&self.member.config.name, self.scan.removals);
        let mut outcome = Outcome { exists: true, ..Outcome::default() };

        let owns = self.role == Role::Owner || self.takes_over;
        if (owns || outdated.iter().any(|key| key.0 == Kind::Account))
            && let Err(error) = definitions::unshare_accounts(self.session).await
        {
            outcome.failures.push(format!("NDB_STORED_USER could not be revoked: {error:#}"));
        }
        outcome.unpublished = self.publish(&changed).await.err();
        let why = match self.role {
            Role::Follower => {
                "these changes were undone, because they did not come from the primary"
            }
            _ => {
                "these changes were undone, because the primary restarted or changed before they were copied"
            }
        };
        let (triggers, undone): (Vec<Key>, Vec<Key>) = undone
            .into_iter()
            .partition(|key| key.0 == Kind::Triggers && !self.scan.objects.contains_key(key));
        self.keep_for_review(why, &undone)?;
        let why = "these triggers were created again; NDB removed them because their table was altered, \
             or a DROP TRIGGER just before the primary failed was not copied";
        self.keep_for_review(why, &triggers)?;
        // A program can wait for a client's lock, and must not hold back an account.
        let (programs, others): (Vec<Key>, Vec<Key>) =
            outdated.into_iter().partition(|key| key.0.is_program());
        self.apply(others).await?;
        self.apply(programs).await?;
        outcome.leftovers = self.discard(with(&[Step::Discard])).await?;
        self.memory
            .lost
            .retain(|key| self.entries.get(key).is_some_and(|it| !it.digest.is_empty()));
        let lost = self.memory.lost.extract_if(.., |key| self.scan.objects.contains_key(key));
        let lost = Vec::from_iter(lost.map(|key| key.to_string()));
        if !lost.is_empty() {
            let text =
                format!("{me} had lost these objects, and has them again: {}", sample(&lost));
            self.member.sql.shared.repairs.report("ndb", text);
        }

        let is_complete = outcome.unpublished.is_none() && self.scan.unreadable.is_empty();
        let id = self.member.id()?;
        if owns {
            outcome.awaited = self.head.unfinished & !store::bit(id);
        } else if is_complete && self.head.unfinished & store::bit(id) != 0 {
            store::finish(self.session, id).await?;
            if self.role == Role::Follower {
                let text = format!(
                    "{me} no longer has the files of a failed primary, so that primary's last \
                     changes of accounts and stored programs may be lost"
                );
                self.member.sql.shared.repairs.report("ndb", text);
            }
        }
        let term = match is_complete {
            _ if owns => self.head.term,
            true => 0,
            false => self.saved.term,
        };
        self.save(term, server)?;
        if is_complete {
            self.memory.removals = removals.or(self.memory.removals);
            outcome.term = owns.then_some(term);
        }
        let known = &self.known;
        self.memory
            .errors
            .retain(|key, _| known.get(key).is_some_and(|it| it.progress != Progress::Done));
        let errors = self.memory.errors.iter().map(|(key, (why, _))| (key, why));
        let errors = errors.chain(&self.scan.unreadable);
        outcome.failures.extend(errors.map(|(key, why)| format!("{key}: {why}")));
        Ok(outcome)
    }

    /// Returns the steps that change the node or the catalog.
    async fn decide(&mut self, is_upgraded: bool) -> Result<Vec<(Key, Step)>> {
        let keys = self.scan.objects.keys().chain(self.entries.keys()).chain(self.known.keys());
        let mut keys = Vec::from_iter(keys.cloned());
        keys.sort();
        keys.dedup();
        keys.retain(|key| !self.scan.unreadable.contains_key(key));
        let removals = local::counters(self.session).await?.removals;
        let (mut steps, mut waited) = (Vec::new(), std::mem::take(&mut self.memory.waiting));
        for key in keys {
            let (local, entry) = (self.scan.digest(&key), self.entry(&key));
            let known = self.known.entry(key.clone()).or_default();
            let is_own = entry.version > known.version && entry.term == self.saved.term;
            if is_own && self.saved.is_publishing {
                // The agent stopped before it could note its own change. Without that mark, the data
                // directory has gone back to a snapshot, and its objects are stale.
                *known = settled(entry.version, &entry.digest);
            }
            if is_upgraded
                && self.role == Role::Follower
                && !known.digest.is_empty()
                && !local.is_empty()
            {
                known.digest = local.into();
            }
            let same = waited.remove(&key).filter(|it| it.0 == local && it.1 == entry.version);
            let since = same.map_or_else(Instant::now, |it| it.2);
            let step = decide::step(&Facts {
                kind: key.0,
                role: self.role,
                local,
                known: &*known,
                entry: &entry,
                takes_over: self.takes_over,
                has_waited: since.elapsed() >= WAIT,
                has_restarted: self.saved.pid != self.memory.pid,
                dropped_nothing: self.memory.removals == Some(removals),
            });
            let is_paused = !self.takes_over
                && (known.progress, known.version) == (Progress::Failed, entry.version)
                && self.memory.errors.get(&key).is_some_and(|it| it.1.elapsed() < RETRY);
            match step {
                Step::Accept => *known = settled(entry.version, local),
                Step::Wait => {
                    self.memory.waiting.insert(key, (local.into(), entry.version, since));
                }
                Step::Apply if is_paused => {}
                _ => steps.push((key, step)),
            }
        }
        Ok(steps)
    }

    fn entry(&self, key: &Key) -> Entry {
        self.entries.get(key).cloned().unwrap_or_default()
    }

    /// Writes the file if it has changed.
    fn save(&mut self, term: u64, server: String) -> Result<()> {
        self.known.retain(|_, it| *it != Known::default());
        let known = Vec::from_iter(self.known.clone());
        let (pid, doubts_events) = (self.memory.pid, self.saved.doubts_events);
        let new =
            Saved { term, doubts_events, is_publishing: self.is_publishing, server, pid, known };
        if new != self.saved {
            new.write(self.member)?;
            self.saved = new;
        }
        Ok(())
    }

    fn keep_for_review(&self, why: &str, keys: &[Key]) -> Result<()> {
        let definition = |key: &Key| Definition {
            name: key.to_string(),
            statements: self.scan.statements(key).to_vec(),
        };
        ask_for_review(self.member, why, &Vec::from_iter(keys.iter().map(definition)))
    }

    /// A loadable table has a transaction of its own, so that its size cannot hold back an account.
    async fn publish(&mut self, keys: &[Key]) -> Result<()> {
        let (tables, others): (Vec<Key>, Vec<Key>) =
            keys.iter().cloned().partition(|key| key.0 == Kind::Table);
        if !others.is_empty() || self.head.version == 0 {
            self.publish_together(&others).await?;
        }
        for table in tables {
            self.publish_together(&[table]).await?;
        }
        if self.role != Role::Owner && !keys.is_empty() {
            let names = sample(&Vec::from_iter(keys.iter().map(Key::to_string)));
            let me = &self.member.config.name;
            let text = format!("changes on {me} were copied after the primary changed: {names}");
            self.member.sql.shared.repairs.report("ndb", text);
            // A REVOKE or a DROP USER IF EXISTS that found nothing to remove has left no entry.
            let mut accounts = keys.to_vec();
            accounts.retain(|key| key.0 == Kind::Account && self.scan.objects.contains_key(key));
            let why = "these accounts were copied after the primary changed, so a later REVOKE or DROP USER may have missed them";
            self.keep_for_review(why, &accounts)?;
        }
        Ok(())
    }

    async fn publish_together(&mut self, keys: &[Key]) -> Result<()> {
        let mut updates = Vec::<Update>::new();
        for key in keys {
            updates.push((key, self.scan.digest(key), self.scan.statements(key)));
        }
        let term = if self.saved.term == 0 { self.head.term } else { self.saved.term };
        (self.is_publishing, self.saved.is_publishing) = (true, true);
        self.saved.write(self.member)?;
        self.head.version = store::publish(self.session, self.head, term, &updates).await?;
        self.is_publishing = false;
        for (key, digest, _) in updates {
            self.known.insert(key.clone(), settled(self.head.version, digest));
        }
        Ok(())
    }

    /// Drops these databases if the node is about to open. Otherwise returns the empty ones. With
    /// `write_anywhere`, they are left to the operator.
    async fn discard(&mut self, databases: Vec<Key>) -> Result<Vec<String>> {
        if self.member.record().policy.write_anywhere {
            // No lock keeps a client of another SQL node from creating a table during the drop.
            let why = "these databases were dropped on the primary, but remain on this SQL node; drop them here if they are unused";
            self.keep_for_review(why, &databases)?;
            for key in databases {
                let known = settled(self.entry(&key).version, self.scan.digest(&key));
                self.known.insert(key, known);
            }
            return Ok(Vec::new());
        }
        let mut empty = Vec::new();
        for Key(_, name, _) in databases {
            if self.takes_over && !self.member.dir.applied().admitted {
                leftovers::drop_database(self.session, &name, Local::Present).await?;
            } else if leftovers::is_empty(self.session, &name).await? {
                empty.push(name);
            }
        }
        Ok(empty)
    }

    /// Runs definitions. A node that takes over does not wait for its clients a second time.
    async fn create(&mut self, all: &[Definition]) -> Result<BTreeMap<usize, Error>> {
        let errors = definitions::try_create(self.session, all).await?;
        if self.takes_over && errors.values().any(definitions::is_lock_timeout) {
            disconnect_clients(self.member, self.session).await?;
            return definitions::try_create(self.session, all).await;
        }
        Ok(errors)
    }

    async fn apply(&mut self, mut keys: Vec<Key>) -> Result<()> {
        // The server revokes the privileges on a routine when it drops the routine.
        while !keys.is_empty() {
            let has_routine =
                keys.iter().any(|key| matches!(key.0, Kind::Function | Kind::Procedure));
            let before = self.replace(&keys).await?;
            let is_affected = |key: &&Key| {
                key.0 == Kind::Account
                    && !keys.contains(*key)
                    && self.known.get(*key).is_some_and(|it| it.digest == before.digest(key))
                    && self.scan.digest(key) != before.digest(key)
            };
            let affected = Vec::from_iter(before.objects.keys().filter(is_affected).cloned());
            keys = if has_routine { affected } else { Vec::new() };
        }
        Ok(())
    }

    /// Replaces objects with their entries, and scans again. Returns the previous scan.
    async fn replace(&mut self, keys: &[Key]) -> Result<Scan> {
        let (mut removals, mut all) = (Vec::new(), Vec::new());
        for key in keys {
            let (name, mut statements) =
                (key.to_string(), store::statements(self.session, key).await?);
            let removal =
                self.scan.objects.get(key).map(|it| it.removal.clone()).unwrap_or_default();
            // The name of a program can pass to another table, or differ only in case.
            if key.0.is_program() {
                removals.push(Definition { name: name.clone(), statements: removal });
            } else {
                removals.push(Definition { name: name.clone(), statements: Vec::new() });
                statements = if statements.is_empty() { removal } else { statements };
            }
            all.push(Definition { name, statements });
            self.known.entry(key.clone()).or_default().progress = Progress::Begun;
        }
        self.save(self.saved.term, self.saved.server.clone())?;
        let mut errors = self.create(&removals).await?;
        for (index, _) in errors.iter().filter(|it| definitions::is_lock_timeout(it.1)) {
            all[*index].statements.clear();
        }
        errors.extend(self.create(&all).await?);
        let is_dropped_view = |key: &&Key| key.0 == Kind::View && self.entry(key).digest.is_empty();
        for Key(_, schema, name) in Vec::from_iter(keys.iter().filter(is_dropped_view)) {
            // The view has hidden any NDB table that took its name. A query makes the node find it.
            let query = format!("SELECT 1 FROM {} LIMIT 0", qualified(schema, name));
            match self.session.query(&query).await {
                Ok(_) | Err(Error::Server { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if keys.iter().any(|key| matches!(key.0, Kind::Account | Kind::Table)) {
            self.session.run(RELOAD).await?;
        }
        let after = self.memory.reader.scan(self.session).await?;
        let before = std::mem::replace(&mut self.scan, after);
        for (index, key) in keys.iter().enumerate() {
            let mut known = settled(self.entry(key).version, self.scan.digest(key));
            match errors.get(&index) {
                // NDB has removed it again. Only an event that has expired is rightly absent.
                None if known.digest.is_empty() && key.0 != Kind::Event => {
                    known.digest = self.entry(key).digest;
                }
                None => {}
                // The owner publishes the absence in its next round.
                Some(error) if self.role == Role::Owner && has_lost_parent(key, error) => {
                    let why = "these objects were dropped, because the primary lacks their table or database";
                    ask_for_review(self.member, why, &all[index..=index])?;
                }
                Some(error) => {
                    known.progress = Progress::Failed;
                    self.memory.errors.insert(key.clone(), (error.to_string(), Instant::now()));
                }
            }
            self.known.insert(key.clone(), known);
        }
        Ok(before)
    }
}

fn settled(version: u64, digest: &str) -> Known {
    Known { version, digest: digest.into(), progress: Progress::Done }
}

/// Whether an object cannot be created because that of which it is a part is missing.
fn has_lost_parent(key: &Key, error: &Error) -> bool {
    let [database, table] = MISSING;
    matches!(error, Error::Server { code, .. } if *code == database || *code == table && key.0 == Kind::Triggers)
}
