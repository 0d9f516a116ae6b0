//! File backups: manual and scheduled runs, compatibility with `restic`, and restore after the loss
//! of all members.

use super::backups::json;
use crate::common::cluster::{Cluster, data, witness};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
};

fn write(path: &Path, contents: &[u8], mode: u32) {
    fs::write(path, contents).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn snapshots(cluster: &Cluster) -> Vec<String> {
    let listed = cluster.json(&["backup", "list"]);
    let all = listed["repositories"][0]["files"].as_array().unwrap().clone();
    all.iter().map(|snapshot| snapshot["id"].as_str().unwrap().to_owned()).collect()
}

fn restic(repository: &Path, key: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new("restic");
    command.args(["--no-cache", "-r"]).arg(repository.join("files"));
    let done = command.arg("--password-file").arg(key).args(arguments).output();
    let done = done.expect("restic is installed (scripts/setup.sh --test)");
    let said = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    assert!(done.status.success(), "restic {arguments:?}: {said}");
    said
}

mod smoke {
    use super::*;

    #[test]
    fn file_backups_follow_schedule_and_restore_after_total_loss() {
        let mut cluster = Cluster::formed(vec![data("m1"), witness("w1")], &[]);
        cluster.join("w1");
        cluster.until_field("/raft/voters", 2);
        let repository = cluster.shared_dir("repository");
        let uploads = cluster.shared_dir("uploads");
        write(&uploads.join("picture"), &[7; 200_000], 0o644);
        write(&uploads.join("page.html"), b"<p>", 0o664);
        write(&uploads.join("left.tmp"), b"x", 0o644);
        let path = uploads.to_str().unwrap();
        let add =
            ["backup", "files", "add", "uploads", "--member", "w1", "--exclude", "*.tmp", "--path"];
        cluster.refused(&[&add[..], &[path]].concat(), "SEMPRE-0070");
        cluster.ok(&["backup", "init", "main", "--dir", repository.to_str().unwrap()]);
        let overlapping = repository.join("packs");
        cluster.refused(&[&add[..], &[overlapping.to_str().unwrap()]].concat(), "SEMPRE-0013");
        cluster.refused(&["backup", "run", "--files", "uploads"], "SEMPRE-0013");
        cluster.ok(&[&add[..], &[path]].concat());
        let listed = cluster.ok(&["backup", "files", "list"]);
        assert!(
            listed.contains("w1 → main  not backed up yet") && listed.contains("*.tmp"),
            "{listed}"
        );

        let first = cluster.json(&["backup", "run", "--files", "uploads"]);
        assert_eq!(first["bytes"], 200_003);
        let id = first["id"].as_str().unwrap();
        let listed = cluster.ok(&["backup", "list"]);
        assert!(listed.contains(&id[..8]) && listed.contains("uploads"), "{listed}");
        let key = cluster.save_key();
        assert!(restic(&repository, &key, &["snapshots"]).contains(&id[..8]));
        restic(&repository, &key, &["check", "--read-data"]);

        // An unreadable file fails the backup with an error, and leaves no partial snapshot.
        write(&uploads.join("secret"), b"s", 0o000);
        let (code, _, err) = cluster.at("m1", &["backup", "run", "--files", "uploads"]);
        assert!(code == 1 && err.contains("SEMPRE-0073") && err.contains("secret"), "{err}");
        let status = cluster.ok(&["status"]);
        assert!(status.contains("the last backup of files uploads failed"), "{status}");
        assert_eq!(snapshots(&cluster), [id]);
        fs::set_permissions(uploads.join("secret"), Permissions::from_mode(0o604)).unwrap();

        // Scheduled backups respect the retention policy.
        cluster.ok(&["config", "set", "backup_keep_last=2", "backup_interval_ms=3s"]);
        cluster.until("files are backed up by themselves, and old snapshots go", |cluster| {
            let known = snapshots(cluster);
            (known.len() == 2 && !known.iter().any(|known| known == id)).then_some(())
        });
        cluster.ok(&["config", "set", "backup_interval_ms=0"]);
        let status = cluster.until_status("nothing is being backed up", |status| {
            let repository = &status["repositories"][0];
            repository["order"].is_null() && repository["files"][0]["order"].is_null()
        });
        assert!(!status["oddities"].to_string().contains("uploads"), "{status}");
        let target = cluster.folder.path().join("back");
        let words =
            ["--json", "restore", "--files", "uploads", "--target", target.to_str().unwrap()];
        let restored = json(&cluster.ok(&words));
        assert_eq!(restored["bytes"], 200_004);

        // `verify` detects corruption and attributes it to the file backups.
        let verified = cluster.json(&["backup", "verify"]);
        assert_eq!(verified["snapshots_of_files"], 2, "{verified}");
        // Corrupt the largest pack. Others may be marked for deletion and are not verified.
        let folders = fs::read_dir(repository.join("files/data")).unwrap();
        let packs = folders.flat_map(|folder| fs::read_dir(folder.unwrap().path()).unwrap());
        let packs = packs.map(|pack| pack.unwrap());
        let pack = packs.max_by_key(|pack| pack.metadata().unwrap().len()).unwrap().path();
        let whole = fs::read(&pack).unwrap();
        let mut damaged = whole.clone();
        damaged[20] ^= 4;
        fs::write(&pack, damaged).unwrap();
        cluster.exits("m1", &["backup", "verify"], 1, "files in main are damaged");
        fs::write(&pack, whole).unwrap();

        // A key rotation also applies to the file backups.
        let old = key;
        let key = cluster.folder.path().join("new-key");
        fs::write(&key, cluster.ok(&["backup", "key", "--rotate"])).unwrap();
        assert!(restic(&repository, &key, &["snapshots"]).contains("sempre:uploads"));
        assert!(fs::read(&old).unwrap() != fs::read(&key).unwrap());
        assert_eq!(snapshots(&cluster).len(), 2);

        // All hosts are lost. Only the repository and the key remain.
        cluster.kill_members(&["m1", "w1"]);
        let target = cluster.folder.path().join("after");
        let words = ["restore", "--files", "uploads", "--target", target.to_str().unwrap()];
        let from = ["--dir", repository.to_str().unwrap(), "--key-file", key.to_str().unwrap()];
        cluster.ok_at("m1", &[&words[..], &from].concat());
        let back = target.join(uploads.strip_prefix("/").unwrap());
        assert_eq!(fs::read(back.join("picture")).unwrap(), [7; 200_000]);
        assert_eq!(fs::metadata(back.join("page.html")).unwrap().permissions().mode(), 0o100_664);
        assert!(back.join("secret").exists() && !back.join("left.tmp").exists());
    }
}
