//! The power fails while the last member leaves.

use super::{Standalone, leave};
use crate::common::{
    cluster::{Cluster, data, query},
    until, words,
};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    os::unix::process::CommandExt,
    process::Stdio,
};

#[test]
fn killed_leave_is_finished_on_a_crashed_database() {
    let mut cluster = Cluster::formed(vec![data("m1")], &[]);
    let dir = cluster.member("m1").dir.clone();
    // The command waits for this lock after it has written its marker.
    let lock = File::open(&dir).unwrap();
    lock.lock().unwrap();
    let mut command = cluster.member("m1").command();
    command.args(words("leave --yes")).stdin(Stdio::null()).process_group(0);
    let mut first = command.spawn().unwrap();
    until("the member has begun to leave", || dir.join("left").exists().then_some(()));
    cluster.sql("m1", "insert into w values (1)");
    killpg(Pid::from_raw(first.id() as i32), Signal::SIGKILL).unwrap();
    first.wait().unwrap();
    cluster.kill_members(&["m1"]);
    drop(lock);
    // The agent may have started a crashed server as a standby.
    fs::write(cluster.data_dir("m1").join("standby.signal"), "").unwrap();
    cluster.fails("m1", &["run"], "has left");
    cluster.fails("m1", &["init"], "has left");

    let report = leave(&cluster, "m1");
    let _server = Standalone::start(&report, &["--unix_socket_directories="]);
    let direct = cluster.member("m1").direct();
    let rows = until("the server runs", || query(&direct, "select count(*) from w").ok());
    assert_eq!(rows, "1");
    query(&direct, "insert into w values (2)").unwrap();
}
