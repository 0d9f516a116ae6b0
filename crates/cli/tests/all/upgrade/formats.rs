//! Stored formats and messages, as the released binary wrote them. See `fixtures/README.md`.

#[path = "../../../../agent/src/state/heartbeat.rs"]
#[allow(dead_code)]
mod heartbeat;

use sempre_backup::{Backup, DirStore, Repository, Secret, SegmentName};
use sempre_guard::{GuardClient, GuardStatus, Request, SpawnBinary};
use sempre_instant_restore::Instant;
use sempre_member::{Config, member_dir::MemberDir};
use sempre_model::{Generation, Lsn, Timeline};
use sempre_net::{Identity, JoinToken};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;

/// The file of the table in the base backup. Each of its 800 pages holds one [`row`].
const TABLE: &str = "base/5/16389";
/// The end of the last commit, which is in a partial WAL segment.
const WAL_END: Lsn = Lsn(54_526_120);

fn row() -> Vec<u8> {
    b"sempre".repeat(1_300)
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/all/upgrade/fixtures/55e73b8").join(name)
}

fn text(name: &str) -> String {
    fs::read_to_string(fixture(name)).unwrap()
}

fn json_lines(name: &str) -> Vec<Value> {
    text(name).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Unpacks archives into a new directory. /tmp may not support extended attributes.
fn unpack(names: &[&str]) -> TempDir {
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    for name in names {
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "--xattrs", "-xzf"]).arg(fixture(&format!("{name}.tar.gz")));
        assert!(tar.current_dir(&directory).status().unwrap().success());
    }
    directory
}

/// Asserts that `new` has every field of `old` with the same value. It may have more fields.
fn assert_contains(new: &Value, old: &Value, path: &str) {
    match (new, old) {
        (Value::Object(_), Value::Object(fields)) => {
            for (key, value) in fields {
                assert_contains(&new[key], value, &format!("{path}.{key}"));
            }
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            new.iter().zip(old).for_each(|(new, old)| assert_contains(new, old, path));
        }
        _ => assert_eq!(new, old, "{path}"),
    }
}

/// Parsing alone would not notice a renamed field that has a default.
fn assert_preserved(parsed: impl Serialize, old: &Value) {
    assert_contains(&serde_json::to_value(parsed).unwrap(), old, "");
}

fn assert_round_trip<T: Serialize + DeserializeOwned>(old: &Value) {
    assert_preserved(T::deserialize(old).unwrap(), old);
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn member_directory_opens_with_every_field() {
    let unpacked = unpack(&["member"]);
    let root = unpacked.path().join("member");
    let config = format!("name = 'm1'\ndir = '{}'\naddresses = ['192.0.2.1']", root.display());
    let directory = MemberDir::new(&Config::parse(&config).unwrap());
    let file = |name| serde_json::from_slice(&fs::read(root.join(name)).unwrap()).unwrap();

    let who = directory.identity().unwrap().unwrap();
    assert_preserved(&who, &file("member.json"));
    assert_preserved(directory.members(), &file("members.json"));
    assert_preserved(directory.applied(), &file("applied.json"));
    let identity = Identity::load(&directory.tls()).unwrap();
    assert_eq!((identity.member(), identity.cluster_id()), (&who.name, who.cluster_id.as_str()));
}

#[test]
fn raft_log_replays_to_the_same_state_and_knows_the_join_token() {
    let unpacked = unpack(&["member"]);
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

    let token: JoinToken = text("join-token").parse().unwrap();
    assert!(token.hosts().contains(&("192.0.2.1".into(), 5014)), "{token:?}");
    assert!(state.tokens.iter().any(|issued| issued.hash == token.secret_hash()));
}

#[test]
fn raft_snapshot_opens() {
    let unpacked = unpack(&["reformed"]);
    let store = sempre_consensus::inspect(&unpacked.path().join("reformed")).unwrap();
    assert!(store.snapshot_index.is_some());
    let state = store.record_with_log;
    assert_eq!((state.generation, state.members.len()), (Generation(4), 1));
    assert_eq!(state.policy.lease_ttl_ms, 20_000);
    assert_eq!(state.parameters["work_mem"], "8MB");
    assert!(state.backups.repositories.contains_key("main"));
}

#[test]
fn heartbeats_keep_every_field() {
    let [primary, standby, answer] = &json_lines("heartbeats.jsonl")[..] else { panic!() };
    assert_round_trip::<heartbeat::Heartbeat>(primary);
    assert_round_trip::<heartbeat::Heartbeat>(standby);
    assert_round_trip::<heartbeat::Answer>(answer);
}

#[test]
fn guard_messages_keep_every_field() {
    let requests = json_lines("guard-requests.jsonl");
    assert_eq!(requests[0]["hello"]["protocol"], sempre_guard::PROTOCOL);
    for line in &requests[1..] {
        assert_round_trip::<Request>(&line["request"]);
    }
    for line in json_lines("guard-answers.jsonl") {
        assert_round_trip::<GuardStatus>(&line["status"]);
    }
}

#[tokio::test]
async fn guard_keeps_the_fence_of_its_state_file() {
    let unpacked = unpack(&["member"]);
    let directory = unpacked.path().join("member/run");
    let program = env!("CARGO_BIN_EXE_sempre").into();
    let binary = SpawnBinary { program, ..SpawnBinary::this_program(&directory) };
    let guard = GuardClient::connect_or_spawn(&directory, binary).await.unwrap();
    let status = guard.quit(true, Duration::from_secs(30)).await.unwrap();
    assert_eq!(status.fenced_below, Generation(3));
}

async fn open_repository(unpacked: &TempDir) -> (Repository, Backup) {
    let store = Arc::new(DirStore::new(unpacked.path().join("repository")));
    let key = Secret::from_text(text("repository.key").trim()).unwrap();
    let repository = Repository::open(store, &key).await.unwrap();
    let backup = repository.backup("latest").await.unwrap();
    (repository, backup)
}

fn assert_restored(data: &Path) {
    assert_eq!(fs::read(data.join("PG_VERSION")).unwrap(), b"15\n");
    let (table, row) = (fs::read(data.join(TABLE)).unwrap(), row());
    assert_eq!(table.chunks(8_192).filter(|page| contains(page, &row)).count(), 800);
}

#[tokio::test(flavor = "multi_thread")]
async fn repository_verifies_and_restores_files_and_partial_wal() {
    let unpacked = unpack(&["repository"]);
    let (repository, backup) = open_repository(&unpacked).await;
    let verified = repository.verify(None, Default::default(), Arc::default()).await.unwrap();
    assert_eq!((verified.backups, verified.damages), (1, vec![]));

    let data = unpacked.path().join("data");
    repository.restore_files(&backup, &data, Default::default(), Arc::default()).await.unwrap();
    assert_restored(&data);

    let (timeline, bytes) = (Timeline(3), backup.wal_segment_bytes);
    let fetch = async |lsn| {
        let segment = repository.fetch_segment(SegmentName::at(timeline, lsn, bytes), bytes).await;
        segment.unwrap().unwrap()
    };
    assert_eq!(fetch(backup.start).await.content.len() as u64, bytes);
    let partial = fetch(WAL_END).await;
    assert_eq!(partial.end, WAL_END);
    assert!(contains(&partial.content, b"committed after the backup"));
    assert_eq!(repository.fetch_history(timeline).await.unwrap().unwrap().matches("0/").count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: mounts a file system"]
async fn interrupted_instant_restore_resumes() {
    let unpacked = unpack(&["repository", "instant"]);
    let data = unpacked.path().join("instant");
    let header = data.join(sempre_instant_restore::STATE_DIR).join("header");
    let moved = fs::read_to_string(&header).unwrap();
    fs::write(&header, moved.replace("/srv/sempre/instant/data", data.to_str().unwrap())).unwrap();
    // A restore that started again from the beginning would remove this file.
    fs::write(data.join("kept"), "").unwrap();
    assert!(!contains(&fs::read(data.join(TABLE)).unwrap(), b"sempre"));

    let (repository, backup) = open_repository(&unpacked).await;
    let mut serving = Instant::mount(repository, backup, &data, Default::default()).await.unwrap();
    serving.switch().await.unwrap();
    assert_restored(&data);
    assert!(data.join("kept").exists());
}
