//! Unsafe or currently invalid commands are refused and change nothing.

use crate::{
    bad_input::rig::Member,
    common::{cluster::data, until},
};
use serde_json::Value;

/// m1 is the primary, m2 is a standby, and m3 may never be promoted.
fn three() -> [Member; 3] {
    let first = Member::new("m1").serving(&[]);
    let others = [Member::new("m2"), Member::with(data("m3").tags("never_primary = true"))];
    let [second, third] = others.map(|mut member| {
        let token = first.sempre(&["token"]).ok().out.clone();
        member.sempre(&["join", token.trim()]).ok();
        member.start();
        member
    });
    first.until("both stream", |status| {
        let members = status["members"].as_array().unwrap();
        members.iter().filter(|member| member["state"] == "streaming").count() == 2
            && status["raft"]["voters"] == 3
            && status["sync"]["record"]["members"].as_array().is_some_and(|s| !s.is_empty())
    });
    [first, second, third]
}

fn serving(status: &Value) -> bool {
    status["phase"] == "serving" && status["writable"] == true && status["primary"] == "m1"
}

#[test]
fn unsafe_commands_are_refused() {
    let [first, second, mut third] = three();
    first.open();
    first.sql("create table kept (i int); insert into kept values (42)");
    let generation = first.status().unwrap()["generation"].clone();
    let order = |words: &str| second.sempre(&words.split(' ').collect::<Vec<_>>());

    // The target is unknown, is already the primary, or may never be promoted.
    order("switchover --to m9 --yes").refused(3, "SEMPRE-0020", &["m1, m2, m3"]);
    order("switchover --to m1 --yes").refused(3, "SEMPRE-0022", &["m1 is the primary"]);
    order("switchover --to m3 --yes").refused(3, "SEMPRE-0021", &["m3"]);
    order("failover --to m9 --yes").refused(3, "SEMPRE-0020", &["m9"]);
    order("failover --to m3 --yes").refused(3, "SEMPRE-0021", &["m3"]);
    order("failover --to m1 --yes").refused(3, "SEMPRE-0022", &[]);
    order("restart m9").refused(3, "SEMPRE-0020", &[]);
    order("reinit m9 --yes").refused(3, "SEMPRE-0020", &[]);
    order("reinit m1 --yes").refused(3, "SEMPRE-0028", &["m1 is the primary", "switchover"]);
    order("remove m9 --yes").refused(3, "SEMPRE-0020", &[]);
    order("remove m1 --yes").refused(3, "SEMPRE-0028", &["m1 is the primary", "switchover"]);
    order("switchover --cancel --yes").refused(3, "SEMPRE-0025", &[]);
    // There is no terminal for the confirmation.
    order("switchover").refused(2, "", &["--yes"]);
    order("remove m2").refused(2, "", &["--yes"]);
    // Invalid times and times without a zone. A past time means now, so it is refused as above.
    order("switchover --at noon --yes").refused(2, "", &["2026-01-31T03:00:00Z"]);
    order("switchover --at 2026-01-31T03:00:00 --yes").refused(2, "", &["no time zone"]);
    // A wrong REST token.
    std::fs::rename(second.dir.join("rest.token"), second.dir.join("aside")).unwrap();
    order("pause").refused(3, "SEMPRE-0001", &["--config"]);
    std::fs::rename(second.dir.join("aside"), second.dir.join("rest.token")).unwrap();

    // The target lags, because its WAL receiver is stopped while the primary writes.
    let standby_pid: i32 = {
        let status = first.status().unwrap();
        let members = status["members"].as_array().unwrap();
        let member = members.iter().find(|member| member["name"] == "m2").unwrap();
        i32::try_from(member["database"]["pid"].as_i64().unwrap()).unwrap()
    };
    order("config set switchover_max_lag_bytes=1MB durability=async").ok();
    until("nobody is waited for", || {
        first.try_sql("show synchronous_standby_names").ok().filter(String::is_empty)
    });
    let receiver = walreceiver_below(standby_pid);
    signal(receiver, nix::sys::signal::Signal::SIGSTOP);
    first.sql("create table big as select repeat('x', 500) from generate_series(1, 20000)");
    // Check the status on the member that receives the command, too.
    for asked in [&first, &second] {
        asked.until("the lag is seen", |status| {
            let members = status["members"].as_array().unwrap();
            let lag = |member: &Value| member["database"]["receive_lag_bytes"].as_u64();
            members.iter().any(|m| m["name"] == "m2" && lag(m).is_some_and(|lag| lag > 2 << 20))
        });
    }
    let said = order("switchover --to m2 --yes");
    signal(receiver, nix::sys::signal::Signal::SIGCONT);
    said.refused(3, "SEMPRE-0023", &["m2", "switchover_max_lag_bytes"]);

    // While m3 is down, the quorum needs m2.
    third.stop();
    for asked in [&first, &second] {
        asked.until_warning(&["m3 is silent"]);
    }
    order("remove m2 --yes").refused(3, "SEMPRE-0029", &["--force"]);

    let status = first.until("nothing changed", serving);
    assert_eq!(status["generation"], generation);
    assert_eq!(status["members"].as_array().unwrap().len(), 3);
    assert_eq!(first.sql("select i from kept"), "42");
    // With --force, the removal succeeds.
    order("remove m3 --force --yes").ok();
    first.until("m3 is out", |status| status["members"].as_array().unwrap().len() == 2);
}

/// The WAL receiver process of this server.
fn walreceiver_below(postmaster: i32) -> i32 {
    let children = until("a walreceiver", || {
        let file = format!("/proc/{postmaster}/task/{postmaster}/children");
        let children = std::fs::read_to_string(file).ok()?;
        children
            .split_whitespace()
            .find(|pid| {
                let title = std::fs::read_to_string(format!("/proc/{pid}/cmdline"));
                title.is_ok_and(|title| title.contains("walreceiver"))
            })
            .map(str::to_owned)
    });
    children.parse().unwrap()
}

fn signal(pid: i32, signal: nix::sys::signal::Signal) {
    sempre_test_support::process::signal(pid, signal).unwrap();
}

/// With two of three members down, commands fail for lack of quorum. The cluster serves again when
/// they return.
fn two_of_three_gone([first, mut second, mut third]: [Member; 3]) {
    second.stop();
    third.stop();
    // A command sent before the loss is detected has an unknown outcome and may be applied later.
    first.until_warning(&["has no Raft quorum", "m2, m3"]);
    first.sempre(&["pause"]).refused(4, "SEMPRE-0011", &["sempre recover"]);
    // `recover` is refused while the daemon is running.
    first.sempre(&["recover", "--yes"]).refused(3, "SEMPRE-0013", &["the daemon of m1 is running"]);
    // The primary's lease expires before the others return.
    first.until_logged("its lease ended");
    second.start();
    third.start();
    first.until("it serves again", |status| {
        status["phase"] == "serving" && status["writable"] == true
    });
}

#[test]
fn without_a_majority_nothing_changes() {
    two_of_three_gone(three());
}

/// No standby is promoted while the cluster is paused, so the same primary must resume.
#[test]
fn primary_resumes_after_lease_expiry_while_paused() {
    let members = three();
    members[0].sempre(&["pause"]).ok();
    two_of_three_gone(members);
}
