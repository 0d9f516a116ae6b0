//! Member directories, with the Raft store and the guard's state.

use super::{V0_4_0_FINAL, json_lines};
use crate::upgrade::released::{Release, V0_1_0, V0_2_0, V0_3_0, V0_4_0};
use sempre_api::{audit::AuditEntry, replays, usage::Sample};
use sempre_backup_jobs::RepositoryLocation;
use sempre_decide::scrub::Tracker;
use sempre_guard::{GuardClient, SpawnBinary};
use sempre_member::{Config, Inherited, member_dir::MemberDir};
use sempre_model::{ClusterState, Generation, ndb::Series, rollback::Watermark};
use sempre_mysql::MarkerFile;
use sempre_net::{Identity, JoinToken, SiteToken};
use sempre_postgres::parameters::LastGood;
use sempre_test_support::released::{
    assert_preserved, assert_round_trip, assert_state_file, read_json,
};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};
use tempfile::TempDir;

/// Each release, with the number of its member directories that have a `snapshot.json`.
const RELEASES: [(Release, usize); 3] = [(V0_2_0, 14), (V0_3_0, 16), (V0_4_0, 11)];

/// Unpacks all member directories of a release. Returns those that have a `snapshot.json`.
fn unpack_members((release, count): (Release, usize)) -> (TempDir, Vec<PathBuf>) {
    let unpacked = release.unpack(&["members", "more-members"]);
    let all = fs::read_dir(unpacked.path().join("members")).unwrap();
    let mut roots = Vec::from_iter(all.map(|entry| entry.unwrap().path()));
    roots.retain(|root| root.join("snapshot.json").exists());
    assert_eq!(roots.len(), count, "{roots:?}");
    (unpacked, roots)
}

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
fn member_directories_open_with_every_field() {
    for (release, count) in RELEASES {
        let (unpacked, roots) = unpack_members((release, count));
        for root in roots {
            let config = fs::read_to_string(root.join("sempre.toml")).unwrap();
            // A machine without a database has applied no settings.
            let is_machine = root.file_name().unwrap().to_string_lossy().starts_with("machine");
            let open = if is_machine { open_with_every_field } else { open_data_member };
            assert!(open(&root, &config).has_tokens_of(&replay(&root)), "{root:?}");
        }
        let file =
            |member, name| read_json(&unpacked.path().join("members").join(member).join(name));
        assert_round_trip::<LastGood>(&file("postgresql", "postgres/last-good.json"));
        // The fixtures of 0.4.0 have no MySQL cluster with standbys.
        let mysql = (release.level < 4).then_some("mysql");
        for member in ["mariadb", "galera", "group-replication"].into_iter().chain(mysql) {
            assert_round_trip::<MarkerFile>(&file(member, "data/sempre.json"));
        }
    }
}

#[test]
fn files_that_0_3_0_added_to_the_member_directory_keep_every_field() {
    let unpacked = V0_3_0.unpack(&["members", "more-members"]);
    let path = |name: &str| unpacked.path().join("members").join(name);
    for member in ["postgresql", "witness", "rollback", "mariadb", "mysql", "mongodb", "ndb"] {
        assert_round_trip::<Watermark>(&read_json(&path(member).join("watermark.json")));
        json_lines(&path(member).join("usage.jsonl")).iter().for_each(assert_round_trip::<Sample>);
    }
    json_lines(&path("postgresql/audit.jsonl")).iter().for_each(assert_round_trip::<AuditEntry>);
    assert_round_trip::<Inherited>(&read_json(&path("postgresql-first/inherited.json")));
    for member in ["galera", "group-replication"] {
        let lineage = read_json(&path(member).join("data/lineage.sempre.json"));
        assert_round_trip::<sempre_mysql::Lineage>(&lineage);
    }
    let tables = read_json(&path("mariadb-standby/data/sempre-unreplicated.json"));
    assert_round_trip::<Vec<sempre_mysql::Table>>(&tables);
}

#[test]
fn files_that_0_4_0_added_to_the_member_directory_keep_every_field() {
    let unpacked = V0_4_0.unpack(&["members", "more-members"]);
    let path = |name: &str| unpacked.path().join("members").join(name);
    for member in ["postgresql", "postgresql-standby", "mariadb", "galera", "ndb"] {
        assert_round_trip::<Tracker>(&read_json(&path(member).join("scrub.json")));
    }
    for name in ["scrub-running", "scrub-damaged", "scrub-mariadb"] {
        assert_state_file::<Tracker>(V0_4_0.commit, name);
    }
    let samples = json_lines(&path("postgresql-standby/replays.jsonl"));
    samples.iter().for_each(assert_round_trip::<replays::Sample>);
    let series = read_json(&path("ndb/data/ndb/sempre.series"));
    assert_eq!(serde_json::from_value::<Series>(series).unwrap(), Series(907));
}

#[test]
fn member_that_left_with_0_4_0_has_its_marker_and_the_key_of_its_repository() {
    let unpacked = V0_4_0.unpack(&["left"]);
    let dir = unpacked.path().join("left");
    assert_round_trip::<RepositoryLocation>(&read_json(&dir.join("repository-main.json")));
    let config = Config::parse(&fs::read_to_string(dir.join("sempre.toml")).unwrap()).unwrap();
    assert!(MemberDir::new(&Config { dir, ..config }).has_left());
}

#[test]
fn witness_opens_with_the_state_of_its_cluster() {
    for release in [V0_2_0, V0_3_0, V0_4_0] {
        let unpacked = release.unpack(&["members"]);
        let root = unpacked.path().join("members/witness");
        let config = fs::read_to_string(root.join("sempre.toml")).unwrap();
        let state = replay(&root);
        assert!(open_with_every_field(&root, &config).has_tokens_of(&state));
        let snapshot = read_json(&unpacked.path().join("members/postgresql/snapshot.json"));
        assert_preserved(state, &snapshot["record"]);
    }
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
fn raft_snapshot_of_0_3_0_opens() {
    let unpacked = V0_3_0.unpack(&["members", "reformed"]);
    let store = sempre_consensus::inspect(&unpacked.path().join("reformed")).unwrap();
    let snapshot = read_json(&unpacked.path().join("members/postgresql/snapshot.json"));
    assert_eq!(store.snapshot_index, snapshot["last"]["index"].as_u64());
    let state = store.record_with_log;
    assert_eq!(state.members.len(), 1);
    assert_preserved(state.access, &snapshot["record"]["access"]);
    assert_preserved(state.policy, &snapshot["record"]["policy"]);
}

#[test]
fn raft_logs_replay_to_the_state_that_the_release_computed() {
    for (release, count) in RELEASES {
        let (_unpacked, roots) = unpack_members((release, count));
        for root in roots {
            println!("{}: {root:?}", release.commit);
            let expected = &read_json(&root.join("snapshot.json"))["record"];
            assert_eq!(expected["feature_level"], release.level);
            assert_preserved(replay(&root), expected);
            assert_round_trip::<ClusterState>(expected);
        }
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
fn join_and_site_tokens_name_their_cluster() {
    for release in [V0_2_0, V0_3_0] {
        let unpacked = release.unpack(&["members", "more-members"]);
        let state = replay(&unpacked.path().join("members/east"));
        let join: JoinToken = release.text("join-token").parse().unwrap();
        assert_eq!(join.hosts(), [("192.0.2.5".to_owned(), 5054)]);

        let site: SiteToken = release.text("site-token").parse().unwrap();
        // In the cluster of 0.3.0, a rotation revoked the unused join token.
        let (issued, hash) = match release.level {
            2 => (&state.tokens, join.secret_hash()),
            _ => (&state.sites.tokens, site.0.secret_hash()),
        };
        assert!(issued.iter().any(|issued| issued.hash == hash));
        assert_eq!(site.to_string(), release.text("site-token").trim());
        assert_eq!((site.0.hosts(), site.0.ca_fingerprint), (join.hosts(), join.ca_fingerprint));
    }
}

#[test]
fn access_token_of_0_3_0_has_the_hash_that_its_cluster_stored() {
    let unpacked = V0_3_0.unpack(&["members"]);
    let state = replay(&unpacked.path().join("members/postgresql"));
    let hash = sempre_api::access::hash(V0_3_0.text("access-token").trim());
    assert_eq!(state.access["alice"].hash, hash);
}

#[test]
fn tokens_of_0_4_0_have_the_hashes_that_their_cluster_stored() {
    let unpacked = V0_4_0_FINAL.unpack(&["tokens"]);
    let state = replay(&unpacked.path().join("tokens"));
    let text = |name| fs::read_to_string(unpacked.path().join("tokens").join(name)).unwrap();

    let join: JoinToken = text("join-token").parse().unwrap();
    assert_eq!(join.hosts(), [("192.0.2.1".to_owned(), 5014)]);
    assert!(state.tokens.iter().any(|issued| issued.hash == join.secret_hash()));

    let site: SiteToken = text("site-token").parse().unwrap();
    assert!(state.sites.tokens.iter().any(|issued| issued.hash == site.0.secret_hash()));
    assert_eq!(site.to_string(), text("site-token").trim());
    assert_eq!((site.0.hosts(), site.0.ca_fingerprint), (join.hosts(), join.ca_fingerprint));

    assert_eq!(state.access["alice"].hash, sempre_api::access::hash(text("access-token").trim()));
}

#[tokio::test]
async fn guard_keeps_the_fence_of_its_state_file() {
    for (release, archive, path, fence) in [
        (V0_1_0, "member", "member/run", 3),
        (V0_2_0, "members", "members/west/run", 105),
        (V0_3_0, "members", "members/postgresql/run", 4),
        (V0_4_0, "members", "members/postgresql/run", 9),
    ] {
        let unpacked = release.unpack(&[archive]);
        let directory = unpacked.path().join(path);
        let program = crate::common::binary().into();
        let binary = SpawnBinary { program, ..SpawnBinary::this_program(&directory) };
        let guard = GuardClient::connect_or_spawn(&directory, binary).await.unwrap();
        let status = guard.quit(true, Duration::from_secs(30)).await.unwrap();
        assert_eq!(status.fenced_below, Generation(fence));
    }
}
