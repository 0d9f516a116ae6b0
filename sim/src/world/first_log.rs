//! The members and the Raft log with which a run begins.

use super::EPOCH_UNIX_MS;
use crate::{
    archive::REPOSITORY,
    group::Make,
    net::PATHS,
    raft::{Entry, Payload},
    rng::Rng,
    scenario::Scenario,
};
use sempre_model::{
    Command, Engine, Member, MemberId, MemberKind, NodeId, Path, Tags, Topology,
    backup::{self as model, BackupChange, BackupKey, BackupResult, StoreAt},
    cluster_state::{Cluster, Secrets},
    command::Change,
    member::Ports,
    tie_breaker::{Place, TieChange},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

pub(super) fn name(m: usize) -> MemberId {
    MemberId::new(format!("m{m}")).expect("a letter and digits")
}

/// A member's initial entry in the cluster state.
pub fn member(scenario: &Scenario, m: usize, node: NodeId) -> Member {
    let witness = scenario.witness && m + 1 == scenario.members;
    Member {
        name: name(m),
        node,
        kind: if witness { MemberKind::Witness } else { MemberKind::Data },
        paths: (0..PATHS).map(|p| Path { host: format!("10.{p}.0.{m}") }).collect(),
        ports: Ports::default(),
        zone: (scenario.zones > 0).then(|| format!("z{}", m % scenario.zones)),
        tags: tags(scenario, m),
        own_certificate: false,
    }
}

fn tags(scenario: &Scenario, m: usize) -> Tags {
    let mut rng = Rng::new(scenario.seed ^ (m as u64) << 32 ^ 0x7A65);
    let mut tags = Tags { priority: rng.range(0, 3) as i32, ..Tags::default() };
    tags.spare = scenario.spare == Some(m);
    if m >= 3 && scenario.sites.is_none() {
        tags.never_primary = rng.chance(100);
        tags.no_sync = rng.chance(100);
        if rng.chance(200) {
            tags.replicate_from = Some(name(1 + rng.index(2)));
        }
    }
    tags
}

/// The cluster's identity.
pub fn identity(group: Option<Make>) -> Cluster {
    let secrets = Secrets { admin: "a".into(), replication: "r".into(), rest: "t".into() };
    Cluster {
        name: "sim".into(),
        id: "sim".into(),
        engine: match group {
            None => Engine::Postgresql,
            Some(Make::Galera) => Engine::Mariadb,
            Some(Make::GroupReplication) => Engine::Mysql,
        },
        topology: if group.is_some() { Topology::Group } else { Topology::Standbys },
        system_identifier: Some(1),
        major_version: Some(15),
        ca_certificate: String::new(),
        ca_key: String::new(),
        secrets,
    }
}

/// A repository with a base backup in it.
fn first_backup(names: &[MemberId]) -> [BackupChange; 3] {
    let name = REPOSITORY.to_owned();
    let repository = model::Repository {
        store: StoreAt::Folder("/backup".into()),
        members: BTreeSet::new(),
        key: BackupKey("key".into()),
        made_unix_ms: EPOCH_UNIX_MS,
    };
    let made = BackupResult {
        id: "first".into(),
        bytes: 1,
        stored_bytes: 1,
        took_ms: 1,
        alarms: Default::default(),
        kept_from: None,
        there: Some(1),
        ..Default::default()
    };
    // One command each for `Init`, the members but the first, the parameters, `Bootstrap`, these.
    let version = names.len() as u64 + 4;
    [
        BackupChange::PutRepository { name: name.clone(), repository },
        BackupChange::Order { repository: name.clone(), member: names[0].clone(), full: true },
        BackupChange::End { repository: name, version, outcome: Ok(made) },
    ]
}

pub(super) fn first_log(scenario: &Scenario, names: &[MemberId]) -> Vec<Entry> {
    // The third member of a cluster with a tie-breaker joins later.
    let names = if scenario.tie_breaker { &names[..2] } else { names };
    let nodes: BTreeSet<NodeId> = (1..=names.len() as u64).collect();
    let command = |change| Payload::Command(Command { at_unix_ms: EPOCH_UNIX_MS, change });
    let mut payloads = vec![
        Payload::Voters(nodes),
        command(Change::Init {
            cluster: Box::new(identity(scenario.group)),
            policy: Box::new(scenario.policy.clone()),
            member: Box::new(member(scenario, 0, 1)),
        }),
    ];
    for m in 1..names.len() {
        let member = Box::new(member(scenario, m, m as u64 + 1));
        payloads.push(command(Change::PutMember { member, token_hash: None }));
    }
    payloads.push(command(Change::SetParameters {
        parameters: BTreeMap::from([("work_mem".to_owned(), Some("4MB".to_owned()))]),
    }));
    payloads.push(command(Change::Bootstrap {
        primary: names[0].clone(),
        timeline: sempre_model::Timeline(1),
    }));
    if scenario.archive || scenario.tie_breaker {
        payloads
            .extend(first_backup(names).map(|change| command(Change::Backup(Box::new(change)))));
    }
    let level = sempre_model::FeatureLevel::SUPPORTED;
    if scenario.policy.feature_level() < level {
        // Every entry but the first is a command.
        let expect_version = payloads.len() as u64 - 1;
        payloads.push(command(Change::RaiseFeatureLevel { level, expect_version }));
    }
    if scenario.tie_breaker {
        let place = Place { repository: REPOSITORY.into(), directory: 0 };
        payloads.push(command(Change::TieBreaker(TieChange::Set(Some(place)))));
    }
    payloads.into_iter().map(|p| Entry { term: 1, payload: Rc::new(p) }).collect()
}
