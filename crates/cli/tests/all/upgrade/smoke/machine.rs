//! The repository of a machine without a database, and its copy.

use super::repositories::{open, run};
use crate::{common::succeeds, upgrade::released::V0_4_0};
use sempre_backup_jobs::{
    OptionalEngine, RepositoryLocation,
    expected::Expected,
    machine::{ForgottenBackups, Settings, Writer},
};
use sempre_test_support::released::{assert_preserved, assert_round_trip, read_json};
use serde_json::{Value, json};
use std::{
    ffi::OsStr,
    fs,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileTypeExt, MetadataExt},
    },
    path::Path,
    process::Command,
};
use tempfile::TempDir;

const ARCHIVES: [&str; 2] = ["repository-machine", "repository-copy"];
/// The snapshots of the file set `uploads`, before and after a key rotation.
const FIRST: &str = "cd40f91dd0c05b596c3c7939f8800aa0aab420762aa40b6a6427eb15848e1ef1";
const FORGOTTEN_IMAGE: &str = "20270108T190131Z-49631828";

/// The location of the unpacked repository.
pub(super) fn location(unpacked: &TempDir) -> RepositoryLocation {
    let mut location = read_json(&unpacked.path().join("location.json"));
    location["store"]["folder"] = json!(unpacked.path().join("repository"));
    serde_json::from_value(location).unwrap()
}

fn assert_contents(dir: &Path) {
    let mut sparse = vec![0; 20 << 20];
    sparse[10 << 20..][..6].copy_from_slice(b"middle");
    let numbers = Vec::from_iter((1..=3000).map(|number| format!("{number}\n"))).concat();
    let latin = OsStr::from_bytes(b"caf\xe9");
    for (name, content) in [
        (OsStr::new("a.txt"), b"first version\n".to_vec()),
        (OsStr::new(r#""a\b" é"#), b"quoted\n".to_vec()),
        (latin, b"latin\n".to_vec()),
        (OsStr::new("nothing"), Vec::new()),
        (OsStr::new("sparse"), sparse),
        (OsStr::new("large"), numbers.repeat(700).into_bytes()),
    ] {
        assert!(fs::read(dir.join(name)).unwrap() == content, "{name:?}");
    }
    assert_eq!(fs::read_link(dir.join("link")).unwrap(), Path::new("a.txt"));
    assert_eq!(fs::read_link(dir.join("latin-link")).unwrap(), Path::new(latin));
    assert!(!dir.join("b.tmp").exists());
}

fn assert_metadata(dir: &Path) {
    let of = |name: &str| fs::symlink_metadata(dir.join(name)).unwrap();
    let owned = of("owned");
    assert_eq!((owned.uid(), owned.gid(), owned.mode() & 0o7777), (1234, 5678, 0o4750));
    assert_eq!((owned.mtime(), owned.mtime_nsec()), (1_580_702_706, 123_456_789));
    assert_eq!(of("nothing").mtime(), -315_619_200);
    assert_eq!(of("empty").mode() & 0o7777, 0o1777);
    assert_eq!(of("sub/hard").ino(), of("a.txt").ino());
    assert!(of("fifo").file_type().is_fifo() && of("socket").file_type().is_socket());
    assert!(of("char").file_type().is_char_device() && of("block").file_type().is_block_device());
    assert_eq!((of("char").rdev(), of("block").rdev()), (0x103, 0x7c8));
    let script = r"import os; assert os.getxattr('a.txt', 'user.note') == b'\x00\xffvalue'";
    succeeds(Command::new("python3").args(["-c", script]).current_dir(dir));
}

#[test]
#[ignore = "needs root: restores device files"]
fn snapshot_of_0_4_0_restores_every_type_of_file() {
    for archive in ARCHIVES {
        let unpacked = V0_4_0.unpack(&[archive]);
        run(&unpacked, &format!("restore --files uploads --snapshot {FIRST} --target back"));
        let dir = unpacked.path().join("back/srv/sempre/uploads");
        assert_contents(&dir);
        assert_metadata(&dir);
    }
}

#[test]
fn overwriting_restore_spares_what_a_snapshot_of_0_4_0_excluded() {
    for archive in ARCHIVES {
        let unpacked = V0_4_0.unpack(&[archive]);
        let dir = unpacked.path().join("back/srv/sempre/uploads/sub");
        fs::create_dir_all(&dir).unwrap();
        for name in ["extra", "excluded.tmp"] {
            fs::write(dir.join(name), "").unwrap();
        }
        let restore = "restore --files uploads --path /srv/sempre/uploads/sub --target back";
        run(&unpacked, &format!("{restore} --overwrite --delete --yes"));
        assert_eq!(fs::read_to_string(dir.join("hard")).unwrap(), "second version\n");
        assert!(dir.join("excluded.tmp").exists() && !dir.join("extra").exists());
    }
}

#[tokio::test]
async fn settings_of_0_4_0_keep_every_field() {
    for archive in ARCHIVES {
        let unpacked = V0_4_0.unpack(&[archive]);
        let repository = open(&unpacked).await;
        let stored: Value = repository.newest_version("machine/settings/").await.unwrap().unwrap();
        assert_eq!(stored["files"]["uploads"]["excludes"], json!(["*.tmp"]));
        assert_eq!(stored["policy"]["backup_schedule"], "0 3 1 1 *");
        assert_preserved(Settings::read(&repository).await.unwrap(), &stored);
    }
}

#[tokio::test]
async fn writer_of_0_4_0_refuses_another_machine_with_its_member_number() {
    let unpacked = V0_4_0.unpack(&["repository-machine"]);
    let (repository, location) = (open(&unpacked).await, location(&unpacked));
    let [same, other] = [1, 2].map(|node| Writer::new(&location, unpacked.path(), node));
    let why = same.expect_original(&repository).await.unwrap_err().to_string();
    assert!(why.contains("On a clone"), "{why}");
    other.expect_original(&repository).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_list_of_0_4_0_reveals_a_lost_snapshot() {
    // Without a cluster, no backup is known to be the newest.
    let expected = Expected::default();
    for archive in ARCHIVES {
        let unpacked = V0_4_0.unpack(&[archive]);
        fs::remove_file(unpacked.path().join("repository/files/snapshots").join(FIRST)).unwrap();
        let (repository, location) = (open(&unpacked).await, location(&unpacked));
        let lost = expected.lost(OptionalEngine(None), &repository, &location).await.unwrap();
        assert!(lost.len() == 1 && lost[0].ends_with(": cd40f91d"), "{lost:?}");
    }
}

#[tokio::test]
async fn list_of_forgotten_backups_of_0_4_0_is_continued() {
    let [original, copy] = ARCHIVES.map(|archive| V0_4_0.unpack(&[archive]));
    let (original, copy) = (open(&original).await, open(&copy).await);
    let copied: Value = copy.newest_version("machine/original-forgotten/").await.unwrap().unwrap();
    assert_eq!(copied, json!([FORGOTTEN_IMAGE]));
    assert_round_trip::<ForgottenBackups>(&copied);

    ForgottenBackups::set(&original, "later", true).await.unwrap();
    let own: Value = original.newest_version("machine/forgotten/").await.unwrap().unwrap();
    assert_eq!(own, json!([FORGOTTEN_IMAGE, "later"]));
}
