//! Backup repositories, and the state of an instant restore.

use crate::{
    common::{sempre, told},
    upgrade::released::{V0_1_0, V0_2_0, V0_3_0, V0_4_0},
};
use sempre_backup::{DirStore, Repository, S3, Secret, SegmentName, Store};
use sempre_backup_jobs::RepositoryLocation;
use sempre_backup_log::{Label, Piece, Scan, Scanned};
use sempre_instant_restore::Instant;
use sempre_model::{Lsn, Timeline};
use sempre_test_support::{
    released::{assert_preserved, assert_round_trip, read_json},
    s3,
};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};
use tempfile::TempDir;

/// The file of the table in PostgreSQL's base backups. Each of its 800 pages holds one row.
const TABLE: &str = "base/5/16389";
const TABLE_OF_0_3_0: &str = "base/5/16384";
/// The rows in the log archives of the other engines.
const ROWS: [&str; 2] = ["committed after the backup", "committed after the switchover"];
/// MySQL compresses its transactions, so its rows are identified by their GTIDs.
const MYSQL_ROWS_OF_0_3_0: [&str; 2] =
    ["ec8912a0-07f3-11f2-95f6-547f8310c8bb:4", "fbea997d-07f3-11f2-84a9-ce6aa80d4842:1"];
const MYSQL_ROWS: [&str; 2] =
    ["a253d4e1-03ba-11f2-93fd-96301028690b:6", "c0a99131-03ba-11f2-9e99-96301028690b:3"];

fn contains(bytes: &[u8], part: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(part)
}

async fn open_store(store: Arc<dyn Store>, unpacked: &TempDir) -> Repository {
    let key = fs::read_to_string(unpacked.path().join("key")).unwrap();
    Repository::open(store, &Secret::from_text(key.trim()).unwrap()).await.unwrap()
}

pub(super) async fn open(unpacked: &TempDir) -> Repository {
    open_store(Arc::new(DirStore::new(unpacked.path().join("repository"))), unpacked).await
}

/// The repository and the instant restore of each release, with the file of the table.
fn unpack_postgresql() -> [(TempDir, &'static str); 3] {
    let first = V0_1_0.unpack(&["repository", "instant"]);
    fs::write(first.path().join("key"), V0_1_0.text("repository.key")).unwrap();
    let names = ["repository-postgresql", "instant"];
    [(first, TABLE), (V0_2_0.unpack(&names), TABLE), (V0_3_0.unpack(&names), TABLE_OF_0_3_0)]
}

/// Runs a command on the repository, without a cluster.
pub(super) fn run(unpacked: &TempDir, arguments: &str) -> Value {
    let mut command = sempre();
    command.current_dir(unpacked).arg("--json").args(arguments.split(' '));
    let (code, out, err) =
        told(command.args(["--dir", "repository", "--key-file", "key"]).output().unwrap());
    assert_eq!(code, 0, "{arguments}: {err}");
    serde_json::from_str(&out).unwrap()
}

/// Verifies a repository with this many backups, and restores the files of the latest one.
async fn verify_and_restore(repository: &Repository, backups: u64, unpacked: &TempDir) -> PathBuf {
    let verified = repository.verify(None, Default::default(), Arc::default()).await.unwrap();
    assert_eq!((verified.backups, verified.damages), (backups, vec![]));
    let (backup, data) = (repository.backup("latest").await.unwrap(), unpacked.path().join("data"));
    repository.restore_files(&backup, &data, Default::default(), Arc::default()).await.unwrap();
    data
}

fn assert_has_table(data: &Path, table: &str) {
    assert_eq!(fs::read(data.join("PG_VERSION")).unwrap(), b"15\n");
    let (table, row) = (fs::read(data.join(table)).unwrap(), "sempre".repeat(1_300));
    assert_eq!(table.chunks(8_192).filter(|page| contains(page, &row)).count(), 800);
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_repositories_verify_and_restore_files_and_partial_wal() {
    let end = (2, Timeline(3), Lsn(41_945_232));
    let expected = [(1, Timeline(3), Lsn(54_526_120)), (2, Timeline(5), Lsn(58_730_248)), end, end];
    let copy = (V0_3_0.unpack(&["repository-copy"]), TABLE_OF_0_3_0);
    let all = unpack_postgresql().into_iter().chain([copy]);
    for ((ref unpacked, table), (backups, timeline, end)) in all.zip(expected) {
        let repository = open(unpacked).await;
        assert_has_table(&verify_and_restore(&repository, backups, unpacked).await, table);

        let backup = repository.backup("latest").await.unwrap();
        let bytes = backup.wal_segment_bytes;
        let fetch = async |timeline, lsn| {
            let name = SegmentName::at(timeline, lsn, bytes);
            repository.fetch_segment(name, bytes).await.unwrap().unwrap()
        };
        assert_eq!(fetch(backup.timeline, backup.start).await.content.len() as u64, bytes);
        let partial = fetch(timeline, end).await;
        assert_eq!(partial.end, end);
        assert!(contains(&partial.content, "committed after the backup"));
        let history = repository.fetch_history(timeline).await.unwrap().unwrap();
        assert_eq!(history.matches("0/").count(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: mounts a file system"]
async fn interrupted_instant_restores_resume() {
    for (unpacked, table) in unpack_postgresql() {
        let data = unpacked.path().join("instant");
        let header = data.join(sempre_instant_restore::STATE_DIR).join("header");
        let moved = fs::read_to_string(&header).unwrap();
        fs::write(&header, moved.replace("/srv/sempre/instant/data", data.to_str().unwrap()))
            .unwrap();
        // A restore that started again from the beginning would remove this file.
        fs::write(data.join("kept"), "").unwrap();
        assert!(!contains(&fs::read(data.join(table)).unwrap(), "sempre"));

        let repository = open(&unpacked).await;
        let backup = repository.backup("latest").await.unwrap();
        let mut serving =
            Instant::mount(repository, backup, &data, Default::default()).await.unwrap();
        serving.switch().await.unwrap();
        assert_has_table(&data, table);
        assert!(data.join("kept").exists());
    }
}

#[test]
fn repositories_list_what_their_release_listed() {
    let engines = ["postgresql", "mariadb", "mysql", "mongodb"];
    let both = engines.into_iter().flat_map(|name| [(V0_2_0, name), (V0_3_0, name)]);
    let machines =
        ["copy", "machine"].into_iter().flat_map(|name| [(V0_3_0, name), (V0_4_0, name)]);
    for (release, name) in both.chain(machines).chain([(V0_3_0, "ndb")]) {
        println!("{}: {name}", release.commit);
        let unpacked = release.unpack(&[&format!("repository-{name}")]);
        let mut old = read_json(&unpacked.path().join("list.json"));
        let fields = old["repositories"][0].as_object_mut().unwrap();
        fields.retain(|key, _| key != "place" && key != "repository");
        assert_preserved(run(&unpacked, "backup list"), &old);
        assert_round_trip::<RepositoryLocation>(&read_json(&unpacked.path().join("location.json")));
    }
}

async fn saved_configuration(repository: &Repository) -> Value {
    let version = repository.configuration_versions().await.unwrap().pop().unwrap();
    repository.configuration(version).await.unwrap()
}

#[tokio::test]
async fn repositories_keep_their_configuration() {
    for release in [V0_2_0, V0_3_0] {
        let unpacked = release.unpack(&["repository-postgresql"]);
        let saved = saved_configuration(&open(&unpacked).await).await;
        assert_eq!(saved["cluster"]["parameters"]["work_mem"], "8MB");
        assert_round_trip::<sempre_backup_postgres::Configuration>(&saved);
    }
}

#[tokio::test]
async fn repository_of_0_2_0_keeps_its_site_fence() {
    let unpacked = V0_2_0.unpack(&["repository-postgresql"]);
    let repository = open(&unpacked).await;
    let owner = repository.owner().await.unwrap();
    let in_epoch = |epoch| repository.clone().written_by(&owner).in_site_epoch(epoch);
    in_epoch(3).expect_owner().await.unwrap();
    let error = in_epoch(2).expect_owner().await.unwrap_err();
    assert!(matches!(error, sempre_backup::Error::SiteFenced { epoch: 3, .. }), "{error}");
}

#[tokio::test]
async fn repository_of_0_3_0_keeps_the_findings_of_a_verification() {
    let unpacked = V0_3_0.unpack(&["repository-postgresql", "damage"]);
    let damage = open(&unpacked).await.known_damage().await.unwrap();
    let backup = "20270104T035721Z-0eefc1ac";
    assert_eq!(damage.objects, [format!("images/vm/packs/{backup}/00000001")].into());
    assert_eq!(damage.backups, [backup.to_owned()].into());
}

#[test]
fn file_backups_restore_across_a_key_rotation() {
    for (release, archive, ids) in [
        (V0_2_0, "repository-postgresql", ["d51fe438", "b413f26e"]),
        (V0_3_0, "repository-postgresql", ["93b9d705", "101ab32a"]),
        (V0_3_0, "repository-copy", ["93b9d705", "101ab32a"]),
    ] {
        let unpacked = release.unpack(&[archive]);
        for (id, content) in ids.into_iter().zip(["first version\n", "second version\n"]) {
            run(&unpacked, &format!("restore --files uploads --snapshot {id} --target {id}"));
            let path = |name| unpacked.path().join(id).join("srv/sempre/uploads").join(name);
            assert_eq!(fs::read_to_string(path("a.txt")).unwrap(), content);
            assert_eq!(fs::metadata(path("a.txt")).unwrap().permissions().mode() & 0o777, 0o604);
            assert_eq!(fs::read_link(path("link")).unwrap(), Path::new("a.txt"));
        }
    }
}

#[test]
fn images_restore_across_a_key_rotation() {
    let mut first = vec![0; 20 << 20];
    first[..100_000].copy_from_slice(&b"first".repeat(20_000));
    first[17 << 20..][..11].copy_from_slice(b"second page");
    let mut second = first.clone();
    second[1 << 20..][..7].copy_from_slice(b"changed");

    for (release, archive, older) in [
        (V0_2_0, "repository-postgresql", "disk --backup 20261229T185800Z-14c47d56"),
        (V0_3_0, "repository-postgresql", "disk --backup 20270104T035719Z-fbae88bc"),
        (V0_3_0, "repository-copy", "disk --backup 20270104T035719Z-fbae88bc"),
    ] {
        let unpacked = release.unpack(&[archive]);
        let images = [("vm", &first), (older, &first), ("disk", &second)];
        for (target, (image, expected)) in images.into_iter().enumerate() {
            run(&unpacked, &format!("restore --images {image} --target {target}.img"));
            let restored = fs::read(unpacked.path().join(format!("{target}.img"))).unwrap();
            assert!(restored == *expected, "{image}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ndb_backup_of_0_3_0_restores_the_parts_of_its_manifest() {
    let unpacked = V0_3_0.unpack(&["repository-ndb"]);
    let data = verify_and_restore(&open(&unpacked).await, 1, &unpacked).await;
    let manifest = read_json(&data.join("sempre-ndb.json"));
    let mut all = Vec::new();
    for node in ["1", "2"] {
        for (name, size) in manifest["parts"][node].as_object().unwrap() {
            let bytes = fs::read(data.join(format!("node-{node}/{name}"))).unwrap();
            assert_eq!(*size, bytes.len());
            all.extend(bytes);
        }
    }
    assert!(contains(&all, "committed before the backup"));
}

/// One row is in the base backup. The archive has one row of each of two primaries.
async fn assert_backup_and_log(
    repository: &Repository,
    unpacked: &TempDir,
    subdirectory: &str,
    rows: [&str; 2],
) {
    let data = verify_and_restore(repository, 1, unpacked).await;
    let files = fs::read_dir(data.join(subdirectory)).unwrap();
    let mut files = files.filter_map(|entry| fs::read(entry.unwrap().path()).ok());
    assert!(
        files.any(|bytes| contains(&bytes, "committed before the backup")),
        "{:?}",
        repository.identity()
    );
    let backup = repository.backup("latest").await.unwrap();
    assert_preserved(Label::of(&backup).unwrap(), &serde_json::from_str(&backup.label).unwrap());
    assert_round_trip::<sempre_backup_log::Configuration>(&saved_configuration(repository).await);

    let (mut body, mut found) = (Vec::new(), Vec::new());
    let mut scan = Scan::since(repository, None).await.unwrap();
    while let Some(scanned) = scan.next().await.unwrap() {
        match scanned {
            Scanned::Piece(Piece::Data(bytes)) => body.extend_from_slice(&bytes),
            Scanned::Piece(Piece::Commit(commit)) => {
                assert!(commit.unix_ms.abs_diff(backup.ended_unix_ms) < 120_000, "{commit:?}");
                found.extend(
                    rows.into_iter().filter(|row| commit.id == *row || contains(&body, row)),
                );
                body.clear();
            }
            Scanned::Gap(why) => panic!("{why}"),
        }
    }
    assert_eq!(found, rows);
}

#[tokio::test(flavor = "multi_thread")]
async fn binary_logs_and_oplog_continue_their_base_backups() {
    for (release, mysql_rows) in [(V0_2_0, MYSQL_ROWS), (V0_3_0, MYSQL_ROWS_OF_0_3_0)] {
        for (engine, subdirectory, rows) in
            [("mysql", "shop", mysql_rows), ("mariadb", ".", ROWS), ("mongodb", ".", ROWS)]
        {
            let unpacked = release.unpack(&[&format!("repository-{engine}")]);
            assert_backup_and_log(&open(&unpacked).await, &unpacked, subdirectory, rows).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_segments_are_read_from_their_parts_in_s3() {
    for release in [V0_2_0, V0_3_0] {
        let unpacked = release.unpack(&["repository-s3"]);
        let server = s3::Server::start(&unpacked.path().join("repository")).await.unwrap();
        let store = Arc::new(S3::new(&server.config(), Default::default()).unwrap());
        assert_backup_and_log(&open_store(store, &unpacked).await, &unpacked, ".", ROWS).await;
        assert_round_trip::<RepositoryLocation>(&read_json(&unpacked.path().join("location.json")));
    }
}
