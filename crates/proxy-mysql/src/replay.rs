//! Transaction replay: runs the recorded statements on the next server, and compares the responses
//! with those that the client has seen.
//!
//! A replay that fails closes its connection, which leaves no lock, setting or `insert_id` behind.

use crate::{
    admission::{self, Names, Verdict},
    command::Command,
    digest::Digest,
    exchange::ExchangeError,
    generated_keys::{Forced, Keys},
    internal_query::{QueryError, ascii, query},
    recording::{Recording, Step},
    server_connection::Server,
    session::{Delivered, Session, SessionEnd},
    state::{Context, Outcome},
};
use sempre_model::replay::ReplayFailure::{self, *};
use sempre_wire::my::{
    Answer, Done, Failure, Piece, ResponseKind, code, command,
    packet::HEAD,
    status,
    text::{PlainInsert, StatementClass, Survey, Syntax},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// The longest time for the checks and the statements of one replay, after the login.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_WAIT_TIMEOUT: u16 = 1205;
/// Character sets in which a quote or a backslash can be part of a character.
const AMBIGUOUS: [&str; 5] = ["big5", "cp932", "gb18030", "gbk", "sjis"];

/// The statement that was running when the server was lost.
#[derive(Default)]
pub(crate) struct Pending<'c> {
    pub command: Option<&'c Command>,
    /// It is a read or a change of the session that the client has seen nothing of, and no earlier
    /// statement belongs to its transaction. Only its tables matter then.
    pub is_unseen_read: bool,
    /// It is the first statement of a transaction, and the client has seen nothing of it. Its
    /// triggers may run again, as they would after a deadlock.
    pub is_unseen_first: bool,
    /// The transaction is over. Its statements are checked, but not run.
    pub only_checks: bool,
    /// Something may have been committed. The catalog can disprove that.
    pub in_doubt: bool,
}

/// The text of a statement, and the settings that it was prepared with.
pub(crate) type Source<'a> = (&'a [u8], Option<&'a Context>);

impl Step {
    pub fn source(&self) -> Source<'_> {
        match &self.prepared {
            Some((text, context)) => (&text[..], Some(&**context)),
            None => (&self.bytes[HEAD + 1..], None),
        }
    }
}

impl From<QueryError> for ReplayFailure {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Lost(_) => LostAgain,
            QueryError::Failed(_) => Excluded,
        }
    }
}

impl From<ExchangeError> for ReplayFailure {
    fn from(error: ExchangeError) -> Self {
        if matches!(error, ExchangeError::Failed(_)) { ResultDiffers } else { LostAgain }
    }
}

impl Session<'_> {
    /// Brings the next server to the point at which `pending` can be sent.
    pub async fn replay(
        &mut self,
        pending: &mut Pending<'_>,
    ) -> Result<Result<(), ReplayFailure>, SessionEnd> {
        let is_serializable = self.holds_locks(&Survey::default());
        let mut recording = std::mem::take(&mut self.recording);
        // The client would get an error for its cursor or long data in the replayed transaction.
        if recording.is_open && self.statements.has_server_state(self.attachment) {
            recording.refuse(Excluded);
        }
        if let Some(why) = recording.refusal.filter(|_| !pending.in_doubt) {
            return Ok(Err(why));
        }
        if !self.can_migrate() {
            return Ok(Err(SessionState));
        }
        let is_off = self.state.is_replay_off();
        let mut settings = recording.settings.take().filter(|_| !pending.only_checks);
        if let Some(settings) = &mut settings {
            self.disconnect().await;
            self.state.swap_settings(settings);
        }
        let connected = self.connect().await;
        let cut = self.link.as_ref().map(|link| link.ticket.cut.clone());
        let result = match (connected, &cut) {
            (Err(SessionEnd::Silent), _) => return Err(SessionEnd::Silent),
            (Ok(()), Some(cut)) => {
                let work = async {
                    let admitted = self.admit(&recording, pending, (is_off, is_serializable));
                    let (keys, holds) = admitted.await?;
                    let precedence = match holds {
                        true => Some(self.precedence.take().ok_or(LocksLost)?),
                        false => None,
                    };
                    let (shared, link) = (&self.proxy.shared, self.link.as_ref().ok_or(LostAgain)?);
                    let member = link.candidate.target.member.clone();
                    self.precedence = None;
                    let repeat = self.repeat(&recording, keys, settings.is_some());
                    let Some(precedence) = precedence else { return repeat.await };
                    precedence.run(shared, &member, repeat).await.unwrap_or(Err(NotConfirmed))
                };
                let result = cut.during(timeout(REPLAY_TIMEOUT, work)).await;
                result.map_or(Err(LostAgain), |result| result.unwrap_or(Err(Timeout)))
            }
            _ if self.proxy.shared.table.borrow().primary.is_none() => Err(Timeout),
            _ => Err(SessionState),
        };
        self.precedence = None;
        if let Some(settings) = &mut settings {
            self.state.swap_settings(settings);
        }
        match (result, cut) {
            (Ok(()), _) if recording.is_open && !pending.only_checks => {
                recording.refuse(LostAgain);
                self.recording = recording;
            }
            (Ok(()), _) => {}
            (Err(why @ (LostAgain | Timeout | NotConfirmed)), Some(cut)) => {
                // The server may still run a statement, which the next connection kills.
                (self.status, self.in_doubt) = (self.status | status::IN_TRANSACTION, false);
                self.lost(cut.reason()).await?;
                self.transaction_lost = false;
                if why != LostAgain {
                    // A statement that waits for a lock would keep the other locks of the replay.
                    self.kill_abandoned().await;
                }
            }
            (Err(_), _) => self.disconnect().await,
        }
        Ok(result)
    }

    /// Closes the server connection without reading its state, which ends its transaction.
    pub async fn disconnect(&mut self) {
        if let Some(link) = self.take_link() {
            self.state.disconnected(status::IN_TRANSACTION);
            link.server.quit().await;
        }
    }

    fn server(&mut self) -> Result<&mut Server, ReplayFailure> {
        self.link.as_mut().map(|link| &mut link.server).ok_or(LostAgain)
    }

    /// Reads a statement, and adds its identifiers to `names`. Fails if it could be misread.
    fn survey(&mut self, source: Source<'_>, names: &mut Names) -> Result<Survey, ReplayFailure> {
        let ((text, context), current) = (source, self.state.context());
        let charset = ascii(self.state.variables.get("character_set_client").unwrap_or_default());
        let is_current = context.is_none_or(|context| context.variables == current.variables);
        let syntax = self.syntax(source);
        let survey = Survey::of(text, syntax);
        let is_ascii = survey.names.iter().all(|(database, name)| {
            name.is_ascii() && database.as_ref().is_none_or(|name| name.is_ascii())
        });
        let has_backslash = text.contains(&b'\\');
        if !text.is_ascii() && AMBIGUOUS.contains(&&*charset)
            || !(is_ascii || is_current && charset.starts_with("utf8"))
            || has_backslash && (!is_current || syntax.ansi_quotes && has_quoted_backslash(text))
        {
            return Err(Excluded);
        }
        names.add(&survey.names, context.unwrap_or(&current).database.as_deref(), survey.writes);
        Ok(survey)
    }

    pub fn syntax(&self, (_, context): Source<'_>) -> Syntax {
        let mode = ascii(self.state.variables.get("sql_mode").unwrap_or_default());
        Syntax {
            backslashes: self.status & status::NO_BACKSLASHES == 0,
            ansi_quotes: context.is_some() || mode.contains("ANSI_QUOTES"),
        }
    }

    /// Checks that all statements may run again. Returns the key to force for each step to repeat,
    /// and whether the steps have taken locks.
    async fn admit(
        &mut self,
        recording: &Recording,
        pending: &mut Pending<'_>,
        (is_off, is_serializable): (bool, bool),
    ) -> Result<(Vec<Option<Forced>>, bool), ReplayFailure> {
        let (mut names, mut is_excluded, mut writes) = (Names::default(), false, false);
        let (mut holds, mut is_dependent) = (false, false);
        for (at, step) in recording.steps.iter().enumerate() {
            let (survey, effects) =
                (self.survey(step.source(), &mut names)?, &step.analysis.effects);
            // The results of an earlier statement are not restored, so the client must have seen them.
            let is_compared = step.analysis.sort == StatementClass::Reads && !effects.changes;
            writes |= survey.writes;
            holds |= survey.writes || survey.locks || is_serializable && !survey.begins;
            is_dependent |= survey.is_dependent;
            // Without a BEGIN, the steps would commit one by one.
            let has_begun = at > 0 || recording.begins;
            is_excluded |= survey.is_excluded
                || !has_begun && !survey.begins && self.status & status::AUTOCOMMIT != 0
                || survey.begins && has_begun
                || effects.reads.diagnostics() && !is_compared;
        }
        let has_written = writes;
        if let Some(command) = pending.command {
            let statement = command.statement.and_then(|id| self.statements.get(id));
            let prepared: Option<(Arc<[u8]>, Arc<Context>)> = match statement {
                Some(statement) => Some(statement.source().ok_or(TooLarge)?),
                None => None,
            };
            let source = match &prepared {
                Some((text, context)) => (&text[..], Some(&**context)),
                None => (command.body(), None),
            };
            let survey = self.survey(source, &mut names)?;
            writes |= survey.writes;
            is_excluded |= (survey.is_excluded || survey.begins) && !pending.is_unseen_read;
            // It runs again after the barrier, but the client has seen rows that it had locked.
            is_excluded |= self.delivered != Delivered::Nothing
                && (survey.writes || survey.locks || is_serializable && recording.is_open);
        }
        // With this setting of MySQL, a foreign key fires the triggers of a table that no text names.
        is_excluded |= writes && self.is_set("enable_cascade_triggers");
        let verdict = admission::judge(self.server()?, names).await?;
        // A refused recording has no statements to judge.
        let is_unchecked = pending.only_checks && recording.refusal.is_some();
        pending.in_doubt &= verdict == Verdict::Opaque || is_unchecked;
        if pending.only_checks {
            return if pending.in_doubt { Err(OutcomeUnknown) } else { Ok((Vec::new(), false)) };
        }
        if is_off || admission::is_off_for_account(self.server()?).await? {
            return Err(Disabled);
        }
        if let Some(why) = recording.refusal {
            return Err(why);
        }
        let is_triggered = verdict == Verdict::Triggered && !pending.is_unseen_first;
        if is_excluded || is_triggered || verdict == Verdict::Opaque {
            return Err(Excluded);
        }
        if has_written && (is_dependent || verdict == Verdict::Dependent) {
            return Err(DependentWrite);
        }
        if !recording.steps.is_empty() && self.state.has_set_pending_value() {
            return Err(SessionState);
        }
        let keys = self.keys(recording).await?;
        let reads_insert_id = pending.command.is_some_and(|c| c.analysis.effects.reads.insert_id);
        let has_insert_id =
            recording.beginning.insert_id.is_some() || keys.iter().any(Option::is_some);
        if reads_insert_id && !has_insert_id && !pending.is_unseen_read {
            return Err(GeneratedKey);
        }
        Ok((keys, holds))
    }

    /// Whether the server has this Boolean variable, and it is on.
    fn is_set(&self, name: &str) -> bool {
        self.state.variables.get(name).is_some_and(|value| value != b"0" && value != b"OFF")
    }

    async fn keys(&mut self, recording: &Recording) -> Result<Vec<Option<Forced>>, ReplayFailure> {
        let table = self.proxy.shared.table.borrow().clone();
        // Another server that accepts writes has its own counter.
        let is_only_writer = !table.ndb && (!table.group || table.one_writer);
        let mut can_force = is_only_writer && self.is_set("unique_checks");
        let is_galera = table.group && self.server()?.is_mariadb;
        let (mut keys, mut forced) = (Keys::default(), Vec::new());
        let mut knows_insert_id = recording.beginning.insert_id.is_some();
        for step in &recording.steps {
            if step.analysis.effects.reads.insert_id && !knows_insert_id {
                return Err(GeneratedKey);
            }
            let (source, current) = (step.source(), self.state.context());
            let database = source.1.unwrap_or(&current).database.as_deref();
            // The distance between the values of Galera changes with its members.
            let insert = PlainInsert::of(source.0, self.syntax(source)).filter(|insert| {
                let is_bulk = step.bytes[HEAD] == command::BULK_EXECUTE;
                can_force && !(is_galera && (insert.has_more_rows || is_bulk))
            });
            let seen = (&step.seen, step.prepared.is_some());
            let key = match &insert {
                Some(insert) => keys.seen(self.server()?, (insert, database), seen).await?,
                None => None,
            };
            // An id that is neither forced nor compared may now be higher than a later forced one.
            // A response with rows reports no id, and those of a plain INSERT follow from its first.
            let may_hide_ids =
                step.seen.first_row.is_some() || step.seen.has_more_ids && insert.is_none();
            if key.is_none() && may_hide_ids && Survey::of(source.0, self.syntax(source)).inserts {
                can_force = false;
            }
            knows_insert_id |= key.is_some();
            forced.push(key);
        }
        Ok(forced)
    }

    /// Runs one step for each entry of `keys`.
    async fn repeat(
        &mut self,
        recording: &Recording,
        keys: Vec<Option<Forced>>,
        sets_variables: bool,
    ) -> Result<(), ReplayFailure> {
        // Without autocommit, the queries of the catalog may have begun a transaction.
        let mut commands = vec![query("ROLLBACK AND NO CHAIN NO RELEASE")];
        let is_open = recording.is_open && keys.len() == recording.steps.len();
        if is_open {
            commands.extend(self.state.rewind(&recording.beginning));
        }
        self.server()?.commands(&commands).await.map_err(QueryError::from)?.check()?;
        if is_open && recording.begins {
            let begun = self.server()?.ask("START TRANSACTION").await?;
            self.state.take(&begun.done, &Default::default(), &mut Outcome::default());
        }
        let mut runs_code = false;
        for (step, key) in recording.steps.iter().zip(keys) {
            self.repeat_step(step, key).await?;
            runs_code |= step.analysis.effects.runs_code;
        }
        let server = &mut self.link.as_mut().ok_or(LostAgain)?.server;
        self.state.replayed(server, runs_code, sets_variables).await?;
        self.status = server.status;
        // A driver may have cancelled the pending statement in the meantime.
        if self.registration.is_killed() { Err(Excluded) } else { Ok(()) }
    }

    async fn repeat_step(&mut self, step: &Step, key: Option<Forced>) -> Result<(), ReplayFailure> {
        let (mut bytes, mut close) = (step.bytes.clone(), None);
        if let Some((text, context)) = &step.prepared {
            let id = self.prepare_in(0, &[], text, context).await?.to_le_bytes();
            bytes[HEAD + 1..HEAD + 5].copy_from_slice(&id);
            close = Some([&[command::CLOSE][..], &id[..]].concat());
        }
        let server = &mut self.link.as_mut().ok_or(LostAgain)?.server;
        if let Some(key) = &key {
            server.ask(format!("SET SESSION insert_id={}", key.value)).await?;
        }
        server.channel.put(&bytes);
        server.channel.flush().await.map_err(|_| LostAgain)?;
        let mut answer = Answer::new(ResponseKind::Results, server.capabilities, 1);
        let mut digest = Digest::new();
        while !answer.is_over() {
            let Some(piece) = answer.next(server.channel.input()).map_err(|_| LostAgain)? else {
                server.channel.fill().await.map_err(|_| LostAgain)?;
                continue;
            };
            let bytes = &server.channel.input()[..piece.size()];
            match piece {
                Piece::Done(_) => {
                    let done = Done::decode(&bytes[HEAD..], server.capabilities);
                    let done = done.map_err(|_| LostAgain)?;
                    self.state.take(&done, &step.analysis.effects, &mut Outcome::default());
                    digest.add_done(&done);
                }
                Piece::Failed(_) => {
                    let failure = Failure::decode(&bytes[HEAD..]).map_err(|_| LostAgain)?;
                    if matches!(failure.code, code::SERVER_SHUTDOWN | code::CONNECTION_KILLED) {
                        server.channel.is_closed = true;
                        return Err(LostAgain);
                    }
                    digest.add_failure(&failure);
                }
                _ => digest.add(piece, bytes, server.capabilities),
            }
            server.channel.take(piece.size());
        }
        if digest.is_too_large() || !digest.equals(&step.seen) {
            return Err(match digest.error {
                Some(LOCK_WAIT_TIMEOUT) => Timeout,
                _ if key.is_some() || digest.insert_id != step.seen.insert_id => GeneratedKey,
                _ => ResultDiffers,
            });
        }
        if let Some(close) = close {
            server.channel.sequence = 0;
            server.channel.put_packet(&close);
        }
        if let Some(key) = &key
            && !key.is_confirmed(server).await?
        {
            return Err(GeneratedKey);
        }
        Ok(())
    }
}

/// Whether a backslash may be inside double quotes, where it is no escape if they enclose a name.
fn has_quoted_backslash(text: &[u8]) -> bool {
    text.split(|byte| *byte == b'"').skip(1).step_by(2).any(|part| part.contains(&b'\\'))
}
