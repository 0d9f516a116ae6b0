//! Backups of disk images: the commands, schedules and drills, and S3.

use crate::common::{
    bucket::Bucket,
    cluster::{Cluster, data, witness},
    words,
};
use sempre_test_support::s3::Behaviour;
use serde_json::Value;
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
};

const MB: u64 = 1 << 20;

fn json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&cluster.ok(&words(&format!("--json {line}")))).unwrap()
}

fn fails(cluster: &Cluster, line: &str, expected: &str) {
    cluster.fails("m1", &words(line), expected);
}

/// Writes to an image, and returns its new content.
fn write(path: &Path, offset: u64, content: &[u8]) -> Vec<u8> {
    let file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
    file.write_all_at(content, offset).unwrap();
    fs::read(path).unwrap()
}

fn back_up(cluster: &Cluster) -> String {
    json(cluster, "backup run --images vm")["id"].as_str().unwrap().to_owned()
}

fn ids(cluster: &Cluster) -> Vec<String> {
    let all = json(cluster, "backup list")["repositories"][0]["images"].take();
    all.as_array().unwrap().iter().map(|one| one["id"].as_str().unwrap().to_owned()).collect()
}

fn restored(cluster: &Cluster, options: &str) -> Vec<u8> {
    let dir = tempfile::tempdir_in(&cluster.folder).unwrap();
    let target = dir.path().join("disk.img");
    let line = format!("restore --images vm --target {} {options}", target.display());
    cluster.ok_at("m1", &words(line.trim()));
    fs::read(target).unwrap()
}

fn state(cluster: &Cluster) -> Option<Value> {
    Some(cluster.status()?["repositories"][0]["images"][0].take())
}

#[test]
fn image_in_s3_needs_few_requests_and_reports_object_lock() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    let packs_retained_until = Some("2020-01-01T00:00:00Z");
    let bucket =
        Bucket::init_with(&cluster, Behaviour { packs_retained_until, ..Behaviour::default() });
    let server = &bucket.server;
    let disk = cluster.shared_dir("disks").join("vm.raw");
    let mut content = write(&disk, 0, &vec![7; 16 * MB as usize]);
    let add = format!("backup images add vm --member m1 --path {}", disk.display());
    cluster.ok(&words(&add));
    let requests = |kind: &str| {
        let log = server.take_log().into_iter();
        log.filter(|request| request.kind == kind && request.uri.contains("/vm/packs/")).count()
    };
    back_up(&cluster);
    assert_eq!(requests("PUT"), 2, "one pack of blocks, and one of pages");

    // Every fourth block changes.
    content.chunks_mut(256 << 10).for_each(|part| part[0] = 8);
    write(&disk, 0, &content);
    back_up(&cluster);
    server.take_log();
    assert!(restored(&cluster, "") == content);
    assert_eq!(requests("GET"), 6, "the header and one range of each of three packs");
    assert!(cluster.ok(&["backup", "list"]).contains("protected"));
    let listed = json(&cluster, "backup list");
    assert!(listed["repositories"][0]["images"][1]["protected_until_unix_ms"].is_u64(), "{listed}");
}

mod smoke {
    use super::*;

    #[test]
    fn image_on_a_witness_is_backed_up_drilled_pruned_and_restored_after_total_loss() {
        let mut checking = witness("w1");
        checking.more = "[drill.image_checks]\nvm = 'grep -q second \"$SEMPRE_IMAGE\"'".into();
        let mut cluster = Cluster::formed(vec![data("m1"), checking], &[]);
        cluster.join("w1");
        cluster.until_field("/raft/voters", 2);
        let (repository, disks) = (cluster.shared_dir("repository"), cluster.shared_dir("disks"));
        let disk = disks.join("vm.raw");
        cluster.ok(&["backup", "init", "main", "--dir", repository.to_str().unwrap()]);
        let add = format!("backup images add vm --member w1 --path {}", disk.display());
        cluster.ok(&words(&add));
        fails(&cluster, &add, "already exists");
        fails(&cluster, "backup images add Vm --member w1 --path /a", "not a valid image name");
        fails(&cluster, "backup images add a --member w1 --path a.raw", "absolute path");
        fails(&cluster, "backup images add a --member w9 --path /a", "w9");
        fails(&cluster, "backup images add a --member w1 --path /a --interval 5ms", "one second");
        fails(&cluster, "backup run --images mv", "the images are vm");
        fails(&cluster, "drill restore --images vm", "no drill was run");

        // A failure is reported until a backup succeeds.
        fails(&cluster, "backup run --images vm", "No such file");
        assert!(cluster.ok(&["status"]).contains("the last backup of image vm failed"));
        let first_content = write(&disk, 20 * MB, b"first");
        let first = back_up(&cluster);
        assert!(!cluster.ok(&["status"]).contains("image vm"));
        cluster.ok(&["backup", "hold", &first]);
        let mut content = write(&disk, MB, b"second");
        let second = back_up(&cluster);
        assert_eq!(json(&cluster, &format!("backup show {second}"))["new_bytes"], 64 << 10);
        assert!(cluster.ok(&["backup", "list"]).contains(&second));
        assert!(restored(&cluster, "") == content);
        assert!(restored(&cluster, &format!("--backup {first}")) == first_content);
        let restore = format!("restore --images vm --target {}", disk.display());
        fails(&cluster, &restore, "already exists");
        fails(&cluster, &format!("{restore}.2 --to-time 2001-01-01T00:00:00Z"), "before the first");
        fails(&cluster, &format!("backup forget {first} --yes"), "under a hold");
        cluster.ok(&["backup", "forget", &second, "--yes"]);
        assert_eq!(ids(&cluster), [&*first]);
        cluster.ok(&["backup", "unforget", &second]);

        // A manual drill fails, and the scheduled one with the member's check clears the warning.
        let drill = format!("drill restore --images vm --target {} --check", disks.display());
        let compare = format!("cmp \"$SEMPRE_IMAGE\" {}", disk.display());
        cluster.ok(&[&words(&drill)[..], &[&compare]].concat());
        fails(&cluster, &format!("{drill} false"), "the check `false` failed");
        assert_eq!(fs::read_dir(&disks).unwrap().count(), 1, "the drills left nothing");
        assert!(cluster.ok(&["status"]).contains("the last drill of image vm failed"));
        cluster.ok(&["config", "set", "drill_interval_ms=1s"]);
        let check = cluster.until("a scheduled drill passes", |cluster| {
            Some(state(cluster)?["proved"]["Ok"]["checks"][0].as_str()?.to_owned())
        });
        assert!(check.starts_with("grep -q second"), "{check}");
        cluster.ok(&["config", "set", "drill_interval_ms=0", "backup_keep_last=1"]);

        // Scheduled backups apply retention, which spares the held backup.
        content = write(&disk, 2 * MB, b"third");
        cluster.ok(&words("backup images remove vm"));
        cluster.ok(&words(&format!("{add} --interval 1h")));
        cluster.until("a scheduled backup ends", |c| state(c)?["newest_unix_ms"].as_u64());
        let kept = ids(&cluster);
        assert!(kept.len() == 2 && kept[0] == first && kept[1] != second, "{kept:?}");
        cluster.ok(&["backup", "hold", &first, "--release"]);
        assert_eq!(json(&cluster, "backup prune --yes")["backups_of_images"][0], *first);
        assert_eq!(json(&cluster, "backup verify")["backups"], 1);
        assert_eq!(
            json(&cluster, "backup list")["repositories"][0]["backups"],
            Value::Array(vec![])
        );

        // An alarm stays in the status until it is accepted.
        let segment = repository.join(format!("images/vm/segments/{}/000000", kept[1]));
        fs::write(segment, "damaged").unwrap();
        fails(&cluster, "backup verify", &format!("affects backup {}", kept[1]));
        fails(&cluster, &format!("backup verify {}", kept[1]), "images/vm/segments");
        let alarmed = back_up(&cluster);
        assert!(cluster.ok(&["status"]).contains("in image vm has an anomaly"));
        cluster.ok(&["backup", "accept", &alarmed]);
        assert!(!cluster.ok(&["status"]).contains("anomaly"));

        // All hosts are lost. Only the repository and the rotated key remain.
        let key = cluster.folder.path().join("key");
        fs::write(&key, cluster.ok(&["backup", "key", "--rotate"])).unwrap();
        cluster.kill_members(&["m1", "w1"]);
        let options = format!("--dir {} --key-file {}", repository.display(), key.display());
        assert!(restored(&cluster, &options) == content);
    }
}
