//! A pair of sites. Each site is a simulated cluster with its own Raft group, and both share the
//! network, the clients and the model of the database.
//!
//! | module | contains |
//! |---|---|
//! | `messages` | the reports between the sites |
//! | `faults` | cuts between the sites, lost sites, and the operators |
//! | `oracle` | the invariants, which replace those of a single cluster |
//! | `bugs` | the mutations of the rules that the invariants must detect |

mod bugs;
mod faults;
mod messages;
mod oracle;

pub use oracle::SiteOracle;

use crate::{
    Bug, Scenario,
    raft::{Entry, Payload},
    rng::Rng,
    scenario::Kind,
    stats::Stats,
    world::{EPOCH_UNIX_MS, World, identity, member},
};
use sempre_decide::site;
use sempre_model::{
    ClusterState, Command, FeatureLevel, Policy, Timeline,
    cluster_state::{Cluster, JoinToken},
    command::Change,
    site::SiteChange,
};
use std::{ops::Range, rc::Rc, sync::Arc};

/// The duration of the fault phase, ms. A site failover waits for seconds of silence.
const STORM_MS: u64 = 40_000;
/// The names of the two clusters.
const NAMES: [&str; 2] = ["east", "west"];
/// The hash of the site token, which is also the ID of the pair.
const TOKEN: &str = "pair";

/// The parameters of a pair of sites.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The number of members of the first site, which begins as the primary site.
    pub first: usize,
    /// The delay of a message between the sites, ms.
    pub distance_ms: u64,
}

impl Scenario {
    /// Derives the parameters of a pair of sites from a seed.
    pub fn with_sites(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(29) ^ 0x517E5);
        // With a bug of sites, every seed gives a storm in a cluster of standbys.
        let usual = Self::new(seed, Some(Bug::NeverYield));
        let (first, second) = [(3, 3), (3, 3), (3, 3), (3, 1), (1, 3), (1, 1)][rng.index(6)];
        let policy = Policy {
            sync_count: 1,
            strict: usual.policy.strict && first == second && first > 1,
            fast_promotion: false,
            archive_in_sync_set: false,
            recover_from_backup: false,
            ..usual.policy
        };
        Self {
            kind: Kind::Storm,
            members: first + second,
            witness: second == 3 && !policy.strict && rng.chance(200),
            zones: 0,
            policy,
            storm_ms: STORM_MS,
            fault_every_ms: [1_000, 2_000, 4_000][rng.index(3)],
            clients: 2,
            stubborn: 1,
            pause_guard_alone: false,
            archive: false,
            restores: false,
            written_on: false,
            compares: false,
            rollbacks: false,
            spare: None,
            sites: Some(Shape { first, distance_ms: [1, 10, 40, 150][rng.index(4)] }),
            bug,
            ..usual
        }
    }

    /// The site of a member, 0 or 1.
    pub fn site_of(&self, m: usize) -> usize {
        usize::from(self.sites.is_some_and(|shape| m >= shape.first))
    }

    /// The members of a site.
    pub fn members_of(&self, site: usize) -> Range<usize> {
        let first = self.sites.map_or(self.members, |shape| shape.first);
        if site == 0 { 0..first } else { first..self.members }
    }
}

impl World {
    /// Whether the run has two sites.
    pub fn has_sites(&self) -> bool {
        self.scenario.sites.is_some()
    }

    /// The newest cluster state that any member of `site` has applied.
    pub fn newest_of(&self, site: usize) -> &Arc<ClusterState> {
        &self.committed[site].last().expect("the first log is committed").1
    }
}

/// The Raft logs of two sites that have just been paired.
pub(crate) fn first_logs(scenario: &Scenario) -> Vec<Vec<Entry>> {
    let member = |m: usize| member(scenario, m, m as u64 + 1);
    let formed = |site: usize| {
        let mut members = scenario.members_of(site).map(|m| Box::new(member(m)));
        let mut changes = vec![Change::Init {
            cluster: Box::new(Cluster { name: NAMES[site].into(), ..identity(None) }),
            policy: Box::new(scenario.policy.clone()),
            member: members.next().expect("a site has a member"),
        }];
        let level = FeatureLevel::SUPPORTED;
        if scenario.policy.feature_level() < level {
            changes.push(Change::RaiseFeatureLevel { level, expect_version: 1 });
        }
        changes.extend(members.map(|member| Change::PutMember { member, token_hash: None }));
        changes
    };
    let command = |change| Command { at_unix_ms: EPOCH_UNIX_MS, change };
    let token = JoinToken { hash: TOKEN.into(), expires_unix_ms: u64::MAX, used_by: None };
    let mut primary = formed(0);
    primary.extend([
        Change::Bootstrap { primary: member(0).name, timeline: Timeline(1) },
        SiteChange::IssueToken(token).into(),
        SiteChange::Pair {
            token_hash: TOKEN.into(),
            name: NAMES[1].into(),
            member: member(scenario.members_of(1).start),
        }
        .into(),
    ]);
    let mut record = ClusterState::default();
    for change in &primary {
        record.apply(&command(change.clone())).expect("the first commands are valid");
    }
    let mut standby = formed(1);
    let other = record.site_description();
    standby.push(SiteChange::BeginStandby { id: TOKEN.into(), other, unmanaged: None }.into());
    let log = |(site, changes): (usize, Vec<Change>)| {
        let voters = Payload::Voters(scenario.members_of(site).map(|m| m as u64 + 1).collect());
        let commands = changes.into_iter().map(|change| Payload::Command(command(change)));
        let payloads = [voters].into_iter().chain(commands);
        payloads.map(|payload| Entry { term: 1, payload: Rc::new(payload) }).collect()
    };
    [primary, standby].into_iter().enumerate().map(log).collect()
}

/// The rules and outcomes of a pair of sites that no seed reached.
pub fn unreached(stats: &Stats) -> Vec<String> {
    let leader = site::leader::RULES.iter().map(|(rule, _)| *rule);
    // Only a cut of 10 s right after a request reaches this rule, so it has a table test.
    let leader = leader.filter(|rule| *rule != "drop-site-switchover");
    let leader = leader.filter(|rule| !stats.leader_rules.contains_key(rule));
    let member = ["fence-old-site"].into_iter();
    let member = member.filter(|rule| !stats.member_rules.contains_key(rule));
    let outcomes = [oracle::SWITCHOVER, oracle::FAILOVER, oracle::LOSS, "rejoin-rewind"];
    let outcomes = outcomes.into_iter().filter(|outcome| !stats.counts.contains_key(outcome));
    leader.chain(member).chain(outcomes).map(str::to_owned).collect()
}
