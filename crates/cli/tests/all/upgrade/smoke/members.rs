//! Member directories, with the Raft store and the guard's state.

use crate::upgrade::released::{V0_1_0, V0_2_0};
use sempre_guard::{GuardClient, SpawnBinary};
use sempre_member::{Config, member_dir::MemberDir};
use sempre_model::{ClusterState, Generation};
use sempre_mysql::MarkerFile;
use sempre_net::{Identity, JoinToken, SiteToken};
use sempre_postgres::parameters::LastGood;
use sempre_test_support::released::{assert_preserved, assert_round_trip, read_json};
use std::{fs, path::Path, time::Duration};

/// The data members of 0.2.0.
const MEMBERS: [&str; 14] = [
    "postgresql",
    "upgrading",
    "failover",
    "east",
    "west",
    "mariadb",
    "galera",
    "mysql",
    "mongodb",
    "cancelled",
    "yielded",
    "group-replication",
    "mongodb-vacant",
    "mongodb-reformed",
];

fn open_with_every_field(root: &Path, config: &str) -> MemberDir {
    let config = Config { dir: root.to_owned(), ..Config::parse(config).unwrap() };
    let directory = MemberDir::new(&config);
    let file = |name| read_json(&root.join(name));

    let who = directory.identity().unwrap().unwrap();
    assert_preserved(&who, &file("member.json"));
    assert_preserved(directory.members(), &file("members.json"));
    let identity = Identity::load(&directory.tls()).unwrap();
    assert_eq!((identity.member(), identity.cluster_id()), (&who.name, who.cluster_id.as_str()));
    directory
}

fn open_data_member(root: &Path, config: &str) -> MemberDir {
    let directory = open_with_every_field(root, config);
    assert_preserved(directory.applied(), &read_json(&root.join("applied.json")));
    directory
}

fn replay(root: &Path) -> ClusterState {
    sempre_consensus::inspect(&root.join("record")).unwrap().record_with_log
}

#[test]
fn member_directory_of_0_1_0_opens_with_every_field() {
    let config = "name = 'm1'\ndir = '/srv/sempre/m1'\naddresses = ['192.0.2.1']";
    open_data_member(&V0_1_0.unpack(&["member"]).path().join("member"), config);
}

#[test]
fn member_directories_of_0_2_0_open_with_every_field() {
    let unpacked = V0_2_0.unpack(&["members", "more-members"]);
    let members = unpacked.path().join("members");
    for root in MEMBERS.map(|name| members.join(name)) {
        let config = fs::read_to_string(root.join("sempre.toml")).unwrap();
        assert!(open_data_member(&root, &config).has_tokens_of(&replay(&root)), "{root:?}");
    }
    assert_round_trip::<LastGood>(&read_json(&members.join("postgresql/postgres/last-good.json")));
    for name in ["mariadb", "galera", "mysql", "group-replication"] {
        assert_round_trip::<MarkerFile>(&read_json(&members.join(name).join("data/sempre.json")));
    }
}

#[test]
fn witness_of_0_2_0_opens_with_the_state_of_its_cluster() {
    let unpacked = V0_2_0.unpack(&["members"]);
    let root = unpacked.path().join("members/witness");
    let config = fs::read_to_string(root.join("sempre.toml")).unwrap();
    let state = replay(&root);
    assert!(open_with_every_field(&root, &config).has_tokens_of(&state));
    let snapshot = read_json(&unpacked.path().join("members/postgresql/snapshot.json"));
    assert_preserved(state, &snapshot["record"]);
}

#[test]
fn raft_log_of_0_1_0_replays_to_the_same_state_and_knows_the_join_token() {
    let unpacked = V0_1_0.unpack(&["member"]);
    let store = sempre_consensus::inspect(&unpacked.path().join("member/record")).unwrap();
    assert_eq!((store.node, store.promised), (Some(1), Generation(3)));
    assert_eq!(store.voters, [1, 2].into());
    let state = store.record_with_log;
    // The version counts accepted commands, so it shows a command that is now refused.
    assert_eq!((state.version, state.generation), (26, Generation(3)));
    assert_eq!(state.primary.unwrap().as_str(), "m1");
    assert_eq!((state.members.len(), state.sync.k, state.history.len()), (2, 1, 3));
    assert_eq!(state.policy.lease_ttl_ms, 20_000);
    assert_eq!(state.parameters["work_mem"], "8MB");
    assert!(state.backups.repositories.contains_key("main"));

    let token: JoinToken = V0_1_0.text("join-token").parse().unwrap();
    assert!(token.hosts().contains(&("192.0.2.1".into(), 5014)), "{token:?}");
    assert!(state.tokens.iter().any(|issued| issued.hash == token.secret_hash()));
}

#[test]
fn raft_snapshot_of_0_1_0_opens() {
    let unpacked = V0_1_0.unpack(&["reformed"]);
    let store = sempre_consensus::inspect(&unpacked.path().join("reformed")).unwrap();
    assert!(store.snapshot_index.is_some());
    let state = store.record_with_log;
    assert_eq!((state.generation, state.members.len()), (Generation(4), 1));
    assert_eq!(state.policy.lease_ttl_ms, 20_000);
    assert_eq!(state.parameters["work_mem"], "8MB");
    assert!(state.backups.repositories.contains_key("main"));
}

#[test]
fn raft_logs_of_0_2_0_replay_to_the_state_that_the_release_computed() {
    let unpacked = V0_2_0.unpack(&["members", "more-members"]);
    for name in MEMBERS {
        println!("{name}");
        let root = unpacked.path().join("members").join(name);
        let expected = &read_json(&root.join("snapshot.json"))["record"];
        assert_eq!(expected["feature_level"], 2);
        assert_preserved(replay(&root), expected);
        assert_round_trip::<ClusterState>(expected);
    }
}

#[test]
fn compacted_raft_store_of_0_2_0_applies_its_log_to_its_snapshot() {
    let unpacked = V0_2_0.unpack(&["compacted"]);
    let root = unpacked.path().join("compacted");
    let store = sempre_consensus::inspect(&root.join("record")).unwrap();
    let mut snapshot = read_json(&root.join("snapshot.json"));
    assert_eq!(store.snapshot_index, snapshot["last"]["index"].as_u64());
    assert!(store.first_log_index > Some(1));
    assert_eq!((store.voters, store.promised), ([1, 2, 3].into(), Generation(6)));

    // The entries after the snapshot set one policy key.
    let expected = &mut snapshot["record"];
    expected["policy"]["route_hold_max"] = 77.into();
    expected.as_object_mut().unwrap().retain(|key, _| key != "version" && key != "events");
    assert_preserved(store.record_with_log, expected);
}

#[test]
fn tokens_of_0_2_0_name_their_cluster() {
    let unpacked = V0_2_0.unpack(&["members"]);
    let state = replay(&unpacked.path().join("members/east"));
    let join: JoinToken = V0_2_0.text("join-token").parse().unwrap();
    assert_eq!(join.hosts(), [("192.0.2.5".to_owned(), 5054)]);
    assert!(state.tokens.iter().any(|issued| issued.hash == join.secret_hash()));

    let site: SiteToken = V0_2_0.text("site-token").parse().unwrap();
    assert_eq!(site.to_string(), V0_2_0.text("site-token").trim());
    assert_eq!((site.0.hosts(), site.0.ca_fingerprint), (join.hosts(), join.ca_fingerprint));
}

#[tokio::test]
async fn guard_keeps_the_fence_of_its_state_file() {
    for (release, archive, path, fence) in
        [(V0_1_0, "member", "member/run", 3), (V0_2_0, "members", "members/west/run", 105)]
    {
        let unpacked = release.unpack(&[archive]);
        let directory = unpacked.path().join(path);
        let program = env!("CARGO_BIN_EXE_sempre").into();
        let binary = SpawnBinary { program, ..SpawnBinary::this_program(&directory) };
        let guard = GuardClient::connect_or_spawn(&directory, binary).await.unwrap();
        let status = guard.quit(true, Duration::from_secs(30)).await.unwrap();
        assert_eq!(status.fenced_below, Generation(fence));
    }
}
