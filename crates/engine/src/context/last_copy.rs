//! Chooses the source of a clone, and shows that another copy is intact before a job discards the
//! member's own. The decisions are in [`sempre_decide::last_copy`].

use crate::{Host, Instance, JobContext, Outcome, peer_call, scrub};
use anyhow::{Error, Result, anyhow, bail, ensure};
use sempre_decide::{
    LeaderView, damage,
    last_copy::{self, ATTEMPTS_PER_SOURCE, Verdict},
    member::DataDir,
};
use sempre_fs_util::locked;
use sempre_model::MemberId;
use std::{collections::BTreeMap, fmt, time::Duration};
use tokio::time::{Instant, sleep};

/// The time limit of the request for a scrub. The member answers before it reads a page.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the report of a source is read.
const POLL: Duration = Duration::from_millis(50);
/// A source fails if its scrub or its repair makes no progress for this long. A scrub that fails
/// reports its error sooner.
const STALL_LIMIT: Duration = Duration::from_secs(90);
/// The retries of a clone rely on one scrub for this long after its end.
const PROOF_LIFETIME: Duration = Duration::from_secs(600);
/// After this many failures for unknown causes, a source is asked for a throttled scrub.
const SUSPECT_AFTER: u32 = 2;

/// What the attempts at one clone have found. It lets a later job continue the wait for a scrub.
#[derive(Default)]
pub(crate) struct Attempts {
    /// The version of the request, if the clone has one.
    request: Option<u64>,
    failures: BTreeMap<MemberId, u32>,
    scrubs: BTreeMap<MemberId, RequestedScrub>,
}

#[derive(Clone)]
struct RequestedScrub {
    run: u64,
    progress: String,
    progressed_at: Instant,
}

/// The context of an error after which a requested clone is given up.
#[derive(Debug)]
struct KeepsData(MemberId);

impl fmt::Display for KeepsData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} was not cloned", self.0)
    }
}

/// Asks another member for a scrub, and returns its number.
pub async fn request_scrub(host: &Host, member: &MemberId, is_unthrottled: bool) -> Result<u64> {
    let body = peer_call::write(&scrub::Start { is_unthrottled })?;
    let answer = host.peers.call(member, scrub::START, body, CALL_TIMEOUT).await?;
    Ok(peer_call::read::<scrub::Started>(&answer)?.run)
}

/// Ends the request with the job's error if that gives the clone up, and the old data are still
/// there. The rule table then starts the server on them.
pub(super) async fn withdraw_request(
    host: &Host,
    instance: &dyn Instance,
    request: Option<u64>,
    error: Error,
) -> Result<Outcome> {
    let (record, me) = (host.record(), &host.config.name);
    if error.downcast_ref::<KeepsData>().is_none() || record.reinits.get(me).copied() != request {
        return Err(error);
    }
    let (data, why) = (instance.inspect().await, format!("{error:#}"));
    let has_data = matches!(data.0, DataDir::Present { .. });
    let change = last_copy::withdrawal(&record, me, &why).filter(|_| has_data).ok_or(error)?;
    tracing::error!(why, "the reinitialization is given up");
    let applied = Some(host.dir.applied());
    Ok(Outcome { applied, data: Some(data), propose: vec![change], ..Outcome::default() })
}

impl JobContext {
    fn me(&self) -> &MemberId {
        &self.host.config.name
    }

    fn with_view<T>(&self, decide: impl FnOnce(&LeaderView) -> T) -> T {
        let snapshot = self.snapshot.borrow().clone();
        snapshot.with_view(decide)
    }

    fn attempts<T>(&self, access: impl FnOnce(&mut Attempts) -> T) -> T {
        let request = self.record.reinits.get(self.me()).copied();
        let mut attempts = locked(&self.host.clone_attempts);
        if attempts.request != request {
            *attempts = Attempts { request, ..Attempts::default() };
        }
        access(&mut attempts)
    }

    /// The number of failed attempts at the present clone, by source.
    pub fn clone_failures(&self) -> BTreeMap<MemberId, u32> {
        self.attempts(|attempts| attempts.failures.clone())
    }

    /// The members that can be cloned, best first. `preferred` is the choice of the rule table.
    pub fn clone_sources(&self, preferred: Option<&MemberId>) -> Vec<MemberId> {
        let failures = self.clone_failures();
        self.with_view(|view| last_copy::ranked_sources(view, preferred, &failures))
    }

    /// Whether `member` is known to have a damaged page.
    pub fn is_damaged(&self, member: &MemberId) -> bool {
        self.with_view(|view| last_copy::is_damaged(view, member))
    }

    /// Whether the pending reinitialization repairs damage, and no operator has asked for it.
    pub fn is_automatic_clone(&self) -> bool {
        damage::is_automatic_clone(&self.record, self.me())
    }

    /// Makes other automatic repairs wait for such a reinitialization.
    pub async fn announce_automatic_clone(&self) {
        if self.is_automatic_clone() {
            self.wait_for_repair_turn().await;
        }
    }

    /// Marks an error after which a pending reinitialization fails, and is not retried.
    pub fn give_up_clone(&self, error: Error) -> Error {
        match self.record.reinits.contains_key(self.me()) {
            true => error.context(KeepsData(self.me().clone())),
            false => error,
        }
    }

    /// Fails unless the member has no usable data, or some other member is shown to be intact. It is
    /// for a step that does not choose its source.
    pub async fn require_intact_copy(&self) -> Result<()> {
        // The copies at the primary site cannot be verified from here.
        match !self.record.is_standby_site() && self.has_usable_data().await {
            true => self.first_intact(&self.clone_sources(None)).await.map(drop),
            false => Ok(()),
        }
    }

    /// The first of `sources` that a scrub shows to be intact. A member without usable data has
    /// nothing to lose, and takes the first.
    pub async fn intact_source(&self, sources: &[MemberId]) -> Result<MemberId> {
        match (self.has_usable_data().await, sources.first()) {
            (false, Some(first)) => Ok(first.clone()),
            _ => self.first_intact(sources).await,
        }
    }

    /// Whether a clone would discard a copy.
    pub async fn has_usable_data(&self) -> bool {
        matches!(self.instance.inspect().await.0, DataDir::Present { .. })
    }

    async fn first_intact(&self, sources: &[MemberId]) -> Result<MemberId> {
        self.announce_automatic_clone().await;
        let (me, before) = (self.me(), self.host.record());
        let mut reasons = Vec::new();
        for source in sources {
            if let Err(error) = self.verify(source).await {
                reasons.push(format!("{error:#}"));
                // A job that waits in short turns would otherwise begin with each source again.
                if self.have_all_failed() {
                    break;
                }
                continue;
            }
            let now = self.host.record();
            ensure!(
                now.generation == before.generation
                    && now.reinits.get(me) == self.record.reinits.get(me),
                "the primary or the request changed while {source} was verified"
            );
            return Ok(source.clone());
        }
        if reasons.is_empty() {
            reasons.push("no other member runs with the current data".into());
        }
        let why = reasons.join("; ");
        Err(self.give_up_if_all_failed(anyhow!(
            "{me} keeps its data, because no other copy is shown to be intact: {why}"
        )))
    }

    /// Waits for a scrub of `source`, and for the repair of what it finds. The member's own server
    /// keeps running meanwhile, so it can supply a page.
    async fn verify(&self, source: &MemberId) -> Result<()> {
        // The reports of another site do not arrive here.
        if self.record.member(source).is_none() {
            return Ok(());
        }
        if let Verdict::Damaged(why) =
            self.with_view(|view| last_copy::verdict(view, source, u64::MAX))
        {
            self.count_failure(source, ATTEMPTS_PER_SOURCE);
            bail!(why);
        }
        let known = self.attempts(|attempts| attempts.scrubs.get(source).cloned());
        let mut scrub = match known.filter(|it| it.progressed_at.elapsed() < PROOF_LIFETIME) {
            Some(known) => known,
            None => {
                let requested = request_scrub(&self.host, source, true).await;
                let run = requested.inspect_err(|_| self.count_failure(source, 1))?;
                RequestedScrub { run, progress: String::new(), progressed_at: Instant::now() }
            }
        };
        let why = loop {
            match self.with_view(|view| last_copy::verdict(view, source, scrub.run)) {
                Verdict::Intact => {
                    self.attempts(|attempts| attempts.scrubs.insert(source.clone(), scrub));
                    return Ok(());
                }
                Verdict::Damaged(why) | Verdict::Failed(why) => break why,
                Verdict::Pending(progress) if progress != scrub.progress => {
                    (self.progress)(progress.clone());
                    (scrub.progress, scrub.progressed_at) = (progress, Instant::now());
                    self.attempts(|attempts| attempts.scrubs.insert(source.clone(), scrub.clone()));
                }
                Verdict::Pending(progress) if scrub.progressed_at.elapsed() >= STALL_LIMIT => {
                    break format!("no progress for {} s while {progress}", STALL_LIMIT.as_secs());
                }
                Verdict::Pending(_) => {}
            }
            sleep(POLL).await;
        };
        // Damage that is known needs no further scrub, but a scrub that has stalled is repeated.
        if !self.is_damaged(source) {
            self.attempts(|attempts| attempts.scrubs.remove(source));
        }
        self.count_failure(source, ATTEMPTS_PER_SOURCE);
        bail!(why)
    }

    fn count_failure(&self, source: &MemberId, weight: u32) {
        self.attempts(|attempts| {
            let count = attempts.failures.entry(source.clone()).or_default();
            *count = count.saturating_add(weight);
        });
    }

    fn have_all_failed(&self) -> bool {
        let failures = self.clone_failures();
        self.with_view(|view| last_copy::have_all_failed(view, &failures))
    }

    fn give_up_if_all_failed(&self, error: Error) -> Error {
        match self.have_all_failed() {
            true => self.give_up_clone(error),
            false => error,
        }
    }

    /// Notes a failed copy from `source`, so that the next attempt takes another source. Returns the
    /// job's error.
    pub async fn clone_failed(
        &self,
        source: &MemberId,
        error: Error,
        is_checksum_failure: bool,
    ) -> Error {
        let earlier = self.attempts(|attempts| attempts.failures.get(source).copied().unwrap_or(0));
        self.count_failure(source, if is_checksum_failure { ATTEMPTS_PER_SOURCE } else { 1 });
        let is_suspect = match is_checksum_failure {
            // A further request would add another scrub.
            true => earlier < ATTEMPTS_PER_SOURCE,
            false => earlier == SUSPECT_AFTER - 1,
        };
        if is_suspect
            && self.record.member(source).is_some()
            && let Err(error) = request_scrub(&self.host, source, is_checksum_failure).await
        {
            tracing::warn!(%source, %error, "could not ask the source of the clone for a scrub");
        }
        self.give_up_if_all_failed(error)
    }

    /// Forgets the attempts at a clone, because it has replaced or discarded the old data.
    pub fn clone_succeeded(&self) {
        self.attempts(|attempts| *attempts = Attempts::default());
    }
}
