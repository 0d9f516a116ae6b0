//! Full disks, a corrupt cluster state, and unusable member directories.

use crate::{
    bad_input::{
        data_dir::{is_whole, with_a_row_in},
        rig::{self, Member},
    },
    common::{cluster::witness, until},
};
use sempre_model::Engine;
use sempre_test_support::file_system::FileSystem;
use std::{
    fs::{self, OpenOptions},
    io::{Read, Seek, SeekFrom, Write},
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Command,
};

/// A small, separate file system; unmounted when dropped.
struct Small(PathBuf, u64);

impl Small {
    fn mount(at: &Path, mib: u32) -> Self {
        fs::create_dir(at).unwrap();
        let size = format!("size={mib}m,mode=700");
        let done =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at).status();
        assert!(done.unwrap().success());
        let (uid, gid) = rig::member_ids();
        chown(at, Some(uid), Some(gid)).unwrap();
        Self(at.to_owned(), u64::from(mib) << 20)
    }

    /// Uses up all free space.
    fn fill(&self) -> PathBuf {
        FileSystem::in_memory(&self.0, self.1).unwrap().fill("filler").unwrap();
        self.0.join("filler")
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn full_disk_is_reported_without_data_loss() {
    fills_up(Engine::Postgresql, 200);
}

/// The data volume, of `mib` MiB, fills up while the database is serving.
pub fn fills_up(engine: Engine, mib: u32) {
    let folder = rig::folder();
    let small = Small::mount(&folder.path().join("small"), mib);
    let data = small.0.join("data");
    let member = Member::with_data_dir("m1", engine, &data).serving(&[]);
    member.open_in(&data);
    member.sql("create table kept (i int); insert into kept values (42)");
    let filler = small.fill();
    member.until_warning(&["the disk of m1", "full", "SEMPRE-0055"]);
    fs::remove_file(filler).unwrap();
    member.until("there is room again", |status| {
        !status["oddities"].to_string().contains("the disk of")
    });
    is_whole(&member);
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn reserve_file_makes_room_on_a_full_disk_and_returns() {
    let folder = rig::folder();
    let small = Small::mount(&folder.path().join("small"), 200);
    let data = small.0.join("data");
    let member = Member::with_data_dir("m1", Engine::Postgresql, &data).serving(&[]);
    let reserve = data.join("base").join(sempre_fs_util::TEMPORARY_RESERVE);
    let is_allocated = || fs::metadata(&reserve).ok().filter(|found| found.len() == 10 << 20);
    until("the reserve file exists", is_allocated);
    let filler = small.fill();
    member.until_warning(&[
        "(data, log)",
        "m1 stays the primary",
        sempre_fs_util::TEMPORARY_RESERVE,
    ]);
    fs::remove_file(&reserve).unwrap();
    member.until("it has room to work", |status| status["writable"] == true);
    fs::remove_file(filler).unwrap();
    until("the reserve file exists again", is_allocated);
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn mount_point_data_directory_can_be_cloned() {
    // The old data is kept until the new clone is complete.
    is_a_volume(Engine::Postgresql, 2_000);
}

/// The data directory is the mount point of a file system of `mib` MiB, so it cannot be renamed or
/// replaced.
pub fn is_a_volume(engine: Engine, mib: u32) {
    let folder = rig::folder();
    let first = with_a_row_in(engine, "m1");
    let small = Small::mount(&folder.path().join("small"), mib);
    // A new ext4 file system has this directory.
    let own = small.0.join("lost+found");
    fs::create_dir(&own).unwrap();
    fs::set_permissions(&own, fs::Permissions::from_mode(0o700)).unwrap();
    let mut second = Member::with_data_dir("m2", engine, &small.0);
    let token = first.sempre(&["token"]).ok().out.clone();
    second.sempre(&["join", token.trim()]).ok();
    second.start();
    let has_row = || second.try_sql("select i from kept").ok().filter(|i| i == "42");
    until("it has a copy", has_row);
    let old = small.0.join("of-the-old-data");
    fs::write(&old, "").unwrap();
    second.sempre(&["reinit", "m2", "--yes"]).ok();
    until("the old data are gone", || (!old.exists()).then_some(()));
    until("it has a fresh copy", has_row);
    let names = fs::read_dir(&small.0).unwrap().map(|entry| entry.unwrap().file_name());
    let left: Vec<_> = names.filter(|name| name.to_string_lossy().starts_with(".sempre")).collect();
    assert!(left.is_empty() && !own.exists(), "{left:?}");
}

/// Flips bytes in the middle of a file.
fn damage(path: &Path) {
    let mut file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    let length = file.metadata().unwrap().len();
    for at in (0..length).step_by(512) {
        let mut byte = [0];
        file.seek(SeekFrom::Start(at)).unwrap();
        file.read_exact(&mut byte).unwrap();
        file.seek(SeekFrom::Start(at)).unwrap();
        file.write_all(&[!byte[0]]).unwrap();
    }
}

fn record_file(member: &Member) -> PathBuf {
    member.dir.join("record/record.redb")
}

/// A single member cannot repair its cluster state. It reports the file and leaves it unchanged.
#[test]
fn corrupt_state_of_single_member_is_reported() {
    let mut member = Member::new("m1").serving(&[]);
    member.stop();
    let file = record_file(&member);
    let good = fs::read(&file).unwrap();
    damage(&file);
    let bad = fs::read(&file).unwrap();
    let said = member.run_until_exit();
    said.refused(1, "SEMPRE-0056", &[file.to_str().unwrap(), "sempre recover"]);
    assert!(fs::read(&file).unwrap() == bad, "it is left as it is");
    member.sempre(&["recover", "--yes"]).refused(1, "SEMPRE-0056", &[file.to_str().unwrap()]);
    fs::write(&file, good).unwrap();
    member.start();
    member.until("it serves again", |status| status["writable"] == true);
}

/// A member repairs its cluster state from the other members, and keeps the corrupt file.
#[test]
fn corrupt_state_is_repaired_from_peers() {
    let first = Member::new("m1").serving(&[]);
    let mut others = ["m2", "m3"].map(|name| {
        let mut member = Member::with(witness(name));
        let token = first.sempre(&["token"]).ok().out.clone();
        member.sempre(&["join", token.trim()]).ok();
        member.start();
        member
    });
    let all_vote = |status: &serde_json::Value| {
        status["raft"]["voters"] == 3 && status["raft"]["quorum"] == true
    };
    first.until("all vote", all_vote);
    let broken = &mut others[0];
    broken.stop();
    damage(&record_file(broken));
    broken.start();
    broken.until_logged("the cluster state is damaged");
    broken.until_logged("was set aside");
    broken.until("it votes again", all_vote);
    first.until("all vote again", all_vote);
    let kept = broken.dir.join("record/record.redb.corrupt-1");
    assert!(kept.exists(), "the damaged record is kept beside the new one");
}

/// Corruption of the other files in the member directory.
#[test]
fn corrupt_member_files_are_reported() {
    let mut member = Member::new("m1").serving(&[]);
    member.stop();
    for name in ["member.json", "tls/member.pem", "tls/ca.pem"] {
        let file = member.dir.join(name);
        let good = fs::read(&file).unwrap();
        for bad in [&b""[..], b"\0\0\0", &good[..good.len() / 2]] {
            fs::write(&file, bad).unwrap();
            let said = member.run_until_exit();
            let named = file.parent().filter(|dir| dir.ends_with("tls")).unwrap_or(&file);
            said.refused(1, "", &[named.to_str().unwrap(), "sempre remove"]);
        }
        fs::write(&file, good).unwrap();
    }
    // These two files are recreated.
    for name in ["applied.json", "members.json"] {
        fs::write(member.dir.join(name), "{").unwrap();
    }
    member.start();
    member.until("it serves again", |status| status["writable"] == true);
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs root: mounts a small file system"]
    fn initially_full_disk_is_reported() {
        let folder = rig::folder();
        let small = Small::mount(&folder.path().join("small"), 20);
        small.fill();
        let member = Member::new("m0");
        let text = fs::read_to_string(&member.config).unwrap();
        let inside = small.0.join("m0");
        let text = text.replace(member.dir.to_str().unwrap(), inside.to_str().unwrap());
        fs::write(&member.config, text).unwrap();
        member.sempre(&["init"]).refused(1, "SEMPRE-0055", &["No space left on device"]);
    }

    /// An uninitialised directory, one of another member, and one that cannot be created.
    #[test]
    fn unusable_member_directories_are_reported() {
        let folder = rig::folder();
        let member = Member::new("m1");
        member.run_until_exit().refused(4, "SEMPRE-0010", &["sempre init", "sempre join"]);
        member.sempre(&["init"]).ok();
        let text = fs::read_to_string(&member.config).unwrap();
        fs::write(&member.config, text.replace("name = \"m1\"", "name = \"m2\"")).unwrap();
        member.run_until_exit().refused(2, "SEMPRE-0057", &["m1", "m2"]);
        fs::write(&member.config, &text).unwrap();

        fs::write(folder.path().join("file"), "").unwrap();
        let below = folder.path().join("file/dir");
        let inside = text.replace(member.dir.to_str().unwrap(), below.to_str().unwrap());
        fs::write(&member.config, inside).unwrap();
        member.sempre(&["init"]).refused(1, "", &["file/dir"]);
    }

    #[test]
    #[ignore = "needs root: makes a folder of another user"]
    fn member_directory_of_another_user_is_refused() {
        let member = Member::new("m1");
        fs::create_dir(&member.dir).unwrap();
        fs::write(member.dir.join("mine"), "x").unwrap();
        fs::set_permissions(&member.dir, fs::Permissions::from_mode(0o700)).unwrap();
        member.sempre(&["init"]).refused(1, "SEMPRE-0053", &["belongs to user id 0", "`postgres`"]);
        assert_eq!(fs::read_dir(&member.dir).unwrap().count(), 1);
    }
}
