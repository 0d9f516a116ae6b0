//! The invariants of a pair of sites.
//!
//! | invariant | states |
//! |---|---|
//! | `one-site-per-epoch` | only one site accepts clients in an epoch |
//! | `one-serves` | two databases accept clients only if a site failover lies between their epochs |
//! | `no-commit-lost` | a primary has every commit that was acknowledged or read in its epoch |
//! | `switchover-keeps-all` | after a site switchover, it also has those of the previous epoch |
//! | `failover-keeps-announced` | after a site failover, it has the log up to the announced position, or a later timeline of the other site |
//! | `old-site-stops` | a primary stops soon after its agent has learned of a later epoch |
//! | `heals` | in the end, one site serves and all other databases follow it with the same log |

use crate::{clock::MS, world::World};
use sempre_decide::site;
use sempre_model::{
    ClusterState, Generation, Phase,
    cluster_state::Cause,
    site::{LogPosition, Takeover},
};
use std::collections::BTreeMap;

pub(super) const SWITCHOVER: &str = "site switchover applied";
pub(super) const FAILOVER: &str = "site failover applied";
pub(super) const LOSS: &str = "site failover lost commits";
/// How long a primary may accept clients after its agent has learned of a later epoch, ms.
const STOP_WITHIN_MS: u64 = 500;

/// The end position and the hash of a log record. It implies all earlier records.
type Mark = (u64, u64);

/// How an epoch began.
#[derive(Clone, Copy, Debug)]
enum Beginning {
    Switchover,
    /// A site failover, with the announced position and the first generation.
    Failover(LogPosition, Generation),
}

/// The state of the invariants.
#[derive(Debug, Default)]
pub struct SiteOracle {
    beginnings: BTreeMap<u64, Beginning>,
    /// The site that has accepted clients in each epoch.
    writers: BTreeMap<u64, usize>,
    /// The newest commit that a client knows in each epoch, and the generation of its primary.
    known: BTreeMap<u64, (Generation, Mark)>,
    /// The time at which a serving member was first seen to know of a later epoch, ms.
    superseded_at: BTreeMap<usize, u64>,
    /// The first commit that was acknowledged after the faults, by its epoch.
    after_faults: BTreeMap<u64, Mark>,
}

impl World {
    fn term_of(&self, m: usize) -> (u64, Generation) {
        let guard = &self.members[m].guard;
        (guard.epoch, guard.armed.map(|(generation, _)| generation).unwrap_or_default())
    }

    /// Checks the invariants that hold at all times.
    pub(crate) fn check_sites(&mut self) {
        let serving: Vec<usize> =
            (0..self.members.len()).filter(|m| self.takes_clients(*m)).collect();
        self.site_oracle.superseded_at.retain(|m, _| serving.contains(m));
        for (index, &m) in serving.iter().enumerate() {
            let (epoch, site) = (self.term_of(m).0, self.scenario.site_of(m));
            if *self.site_oracle.writers.entry(epoch).or_insert(site) != site {
                self.violated("one-site-per-epoch", format!("both sites serve in epoch {epoch}"));
            }
            for &other in &serving[..index] {
                let theirs = self.term_of(other).0;
                let mut between = (epoch.min(theirs)..epoch.max(theirs))
                    .map(|epoch| self.site_oracle.beginnings.get(&(epoch + 1)));
                if !between.any(|how| matches!(how, Some(Beginning::Failover(..)))) {
                    let what = format!("m{m} serves epoch {epoch}, and m{other} epoch {theirs}");
                    self.violated("one-serves", what);
                }
            }
            if serving.len() > 1 {
                self.check_stops(m);
            }
        }
    }

    fn check_stops(&mut self, m: usize) {
        let machine = &self.members[m];
        let is_able = machine.agent.up && machine.paused == [false; 3];
        if !is_able || !site::is_superseded(&self.view(m, &Default::default())) {
            self.site_oracle.superseded_at.remove(&m);
            return;
        }
        let now = self.now_ms();
        if now - *self.site_oracle.superseded_at.entry(m).or_insert(now) > STOP_WITHIN_MS {
            self.violated("old-site-stops", format!("m{m} knows of a later epoch, and serves"));
        }
    }

    /// Checks that a database that accepts clients has all that it must have.
    pub(crate) fn check_site_primary(&mut self, m: usize) {
        if !self.takes_clients(m) {
            return;
        }
        let (own, generation) = self.term_of(m);
        let known = self.site_oracle.known.get(&own).copied();
        if !self.scenario.keeps_commits() && known.is_some_and(|(of, _)| of <= generation) {
            // With asynchronous durability, a failover within the site may lose commits.
            let data = &self.members[m].data;
            let kept = known.filter(|(_, (lsn, hash))| data.contains(*lsn, *hash));
            let mark = kept.map_or((0, 0), |(_, mark)| mark);
            self.site_oracle.known.insert(own, (generation, mark));
        }
        let (oracle, data) = (&self.site_oracle, &self.members[m].data);
        let lacks = |epoch: u64| {
            let (of, (lsn, hash)) = *oracle.known.get(&epoch)?;
            let is_outdated = epoch == own && of > generation;
            (!is_outdated && !data.contains(lsn, hash)).then_some(lsn)
        };
        let mut found = lacks(own).map(|lsn| ("no-commit-lost", lsn));
        // Such a failover may also precede the first client of the epoch.
        let last = self.members[m].agent.state.record.history.last().map(|served| &served.cause);
        let has_failed_over = !matches!(last, Some(Cause::Switchover | Cause::SiteFailover));
        // A chain of site switchovers keeps everything since the last site failover.
        for epoch in (1..=own).rev() {
            let is_kept = self.scenario.keeps_commits()
                || !has_failed_over && !oracle.known.contains_key(&own);
            match oracle.beginnings.get(&epoch).filter(|_| is_kept && found.is_none()) {
                Some(Beginning::Switchover) => {
                    found = lacks(epoch - 1).map(|lsn| ("switchover-keeps-all", lsn));
                }
                Some(Beginning::Failover(LogPosition { timeline, lsn }, first)) => {
                    // A rewind before the commit of the failover replaces log that the other site
                    // has abandoned with that site's later timeline.
                    let later = u64::from(timeline.0) + 1..first.0;
                    let has_log = data.history_has(timeline.0, lsn.0)
                        || data
                            .log
                            .iter()
                            .any(|record| later.contains(&u64::from(record.timeline)));
                    found = (!has_log).then_some(("failover-keeps-announced", lsn.0));
                    break;
                }
                None => break,
            }
            if !self.scenario.keeps_commits() {
                break;
            }
        }
        let is_first = !oracle.known.contains_key(&own);
        let has_lost = is_first && own > 1 && lacks(own - 1).is_some();
        if let Some((invariant, lsn)) = found {
            self.violated(invariant, format!("m{m} serves epoch {own} without the log at {lsn}"));
        } else if has_lost {
            self.stats.count(LOSS);
        }
        self.site_oracle.known.entry(own).or_insert((generation, (0, 0)));
    }

    /// Records a commit of `m` that a client has had acknowledged or has read.
    pub(crate) fn site_client_knows(&mut self, m: usize, mark: Mark) {
        self.check_site_primary(m);
        let (epoch, generation) = self.term_of(m);
        let known = self.site_oracle.known.entry(epoch).or_default();
        *known = (generation, mark).max(*known);
        if !self.storm && self.now > self.healing_since() + 500 * MS {
            self.site_oracle.after_faults.entry(epoch).or_insert(mark);
        }
        // The acknowledgement may arrive after another database has begun to serve.
        for other in (0..self.members.len()).filter(|other| *other != m) {
            self.check_site_primary(other);
        }
    }

    /// Checks a change of one site's cluster state, and notes how each epoch began.
    pub(crate) fn check_site_record(&mut self, before: &ClusterState, after: &ClusterState) {
        let epoch = after.sites.epoch;
        let owns = after.pair().is_some_and(|pair| pair.owns(epoch));
        let has_grown = epoch >= before.sites.epoch && after.generation >= before.generation;
        if !has_grown || owns == after.is_standby_site() {
            let what = format!("v{}: {} in epoch {epoch}", after.version, after.phase.name());
            self.violated("record-is-sound", what);
        }
        let takeover = after.pair().and_then(|pair| pair.takeover.as_ref());
        if let (Phase::Fencing { cause, .. }, Some(Takeover { position, reported_by })) =
            (&after.phase, takeover.filter(|_| epoch > before.sites.epoch))
        {
            let (beginning, count) = match *cause == Cause::SiteFailover || reported_by.is_some() {
                true => (Beginning::Failover(*position, after.generation), FAILOVER),
                false => (Beginning::Switchover, SWITCHOVER),
            };
            self.site_oracle.beginnings.insert(epoch, beginning);
            self.stats.count(count);
        }
        if after.phase == Phase::Serving && matches!(before.phase, Phase::Promoting { .. }) {
            self.stats.failovers += 1;
        }
        if after.phase.name() != before.phase.name() || after.generation != before.generation {
            self.interrupt_soon();
        }
    }

    /// Checks that one site serves, and that all other databases follow it with the same log.
    pub(crate) fn sites_recovered(&self) -> Result<(), String> {
        let records = [self.newest_of(0), self.newest_of(1)];
        let states = records.map(|record| (record.phase.name(), record.sites.epoch));
        let serving = records.iter().find(|record| record.phase == Phase::Serving);
        let is_settled = records.iter().all(|record| record.is_settled())
            && records.iter().any(|record| record.is_standby_site())
            && states[0].1 == states[1].1;
        let Some(primary) = serving.and_then(|r| r.primary.as_ref()).filter(|_| is_settled) else {
            return Err(format!("the phases and epochs of the sites are {states:?}"));
        };
        if records[0].shared_settings() != records[1].shared_settings() {
            return Err("the sites have different settings".into());
        }
        let primary = self.index_of(primary);
        let after_faults = self.site_oracle.after_faults.get(&states[0].1);
        let Some((lsn, _)) = after_faults.filter(|_| self.takes_clients(primary)) else {
            return Err(format!("m{primary} has acknowledged no write"));
        };
        if self.sites_differ_in_version() {
            return Ok(());
        }
        let others = self.members.iter().enumerate();
        for (m, machine) in others.filter(|(m, machine)| *m != primary && machine.has_database) {
            let data = &machine.data;
            if !machine.db.receiver.as_ref().is_some_and(|receiver| receiver.streaming) {
                return Err(format!("m{m} does not stream"));
            }
            let is_prefix = self.members[primary].data.log.starts_with(&data.log);
            if !is_prefix || data.flushed_lsn() < *lsn {
                return Err(format!("m{m} does not have the log of m{primary}"));
            }
        }
        let voters = self.voters(primary);
        site::takeover::switchover_target(&self.view(primary, &voters)).map(drop)
    }
}
