//! Hooks and webhooks.

use crate::common::{
    base_port,
    cluster::{Cluster, Spec, data},
    until,
};
use sempre_model::Condition;
use serde_json::Value;
use std::{
    fs::{self, Permissions},
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    os::unix::fs::PermissionsExt,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// An HTTP server that stores the bodies that it accepts.
#[derive(Default)]
pub struct Receiver {
    is_broken: bool,
    /// The statuses of the next responses, last first.
    script: Vec<u16>,
    requested: Vec<Instant>,
    pub accepted: Vec<Value>,
}

pub fn receive(port: u16) -> Arc<Mutex<Receiver>> {
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let shared = Arc::<Mutex<Receiver>>::default();
    let receiver = shared.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            let head = (&mut reader).lines().map_while(Result::ok).take_while(|l| !l.is_empty());
            let length =
                head.filter_map(|l| l.strip_prefix("content-length: ")?.parse::<usize>().ok());
            let mut body = vec![0; length.sum()];
            if body.is_empty() || reader.read_exact(&mut body).is_err() {
                continue;
            }
            let mut receiver = receiver.lock().unwrap();
            receiver.requested.push(Instant::now());
            let code = receiver.script.pop().unwrap_or(if receiver.is_broken { 503 } else { 200 });
            if code == 200 {
                receiver.accepted.push(serde_json::from_slice(&body).unwrap());
            }
            let delay = if code == 429 { "retry-after: 3\r\n" } else { "" };
            let _ = write!(&stream, "HTTP/1.1 {code} X\r\n{delay}content-length: 0\r\n\r\n");
        }
    });
    shared
}

#[test]
fn hooks_get_patroni_arguments_and_delay_no_failover() {
    let dir = tempfile::Builder::new().prefix("sw").tempdir_in("/tmp").unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
    let path = |name: &str| dir.path().join(name);
    let script = r#"cd "$(dirname "$0")"; echo "$1|$2 $3 $4" >>"$SEMPRE_MEMBER"
        while [ -e block ]; do sleep 0.1; done
        if [ -e fail ]; then echo "<b>no route</b>"; exit 7; fi"#;
    fs::write(path("hook"), script).unwrap();
    let table = |program: &str| {
        let command = format!("['{program}', '{}', '$(x); y']", path("hook").display());
        format!(
            "[hooks]\ntimeout_ms = 600000\non_start = {command}\non_stop = {command}\non_role_change = {command}"
        )
    };
    let spec = |name: &str| Spec { more: table("/bin/sh"), ..data(name) };
    let calls = |name: &str, expected: &[&str]| {
        let expected: String =
            expected.iter().map(|call| format!("$(x); y|{call} test\n")).collect();
        let found = || fs::read_to_string(path(name)).ok().filter(|t| t.len() >= expected.len());
        assert_eq!(until("the hooks have run", found), expected, "{name}");
    };

    let missing = Cluster::configure(vec![Spec { more: table("/no/such"), ..data("m1") }]);
    missing.exits("m1", &["init"], 2, "`on_start` (/no/such) cannot run");

    let never = spec("m3").tags("never_primary = true");
    let mut cluster = Cluster::start(vec![spec("m1"), spec("m2"), never], &[]);
    calls("m1", &["on_start primary"]);
    calls("m2", &["on_start replica"]);
    calls("m3", &["on_start replica"]);

    // The failover completes while the hooks of both members hang.
    fs::write(path("block"), "").unwrap();
    cluster.kill_database("m1");
    cluster.primary_is("m2");
    calls("m2", &["on_start replica", "on_role_change primary"]);
    calls("m1", &["on_start primary", "on_stop primary"]);
    fs::remove_file(path("block")).unwrap();
    cluster.until_healthy();
    calls(
        "m1",
        &["on_start primary", "on_stop primary", "on_start replica", "on_role_change replica"],
    );

    // A restart of the agent alone is not an event.
    cluster.stop_agent("m3");
    cluster.run("m3");
    cluster.until_healthy();
    fs::write(path("fail"), "").unwrap();
    cluster.ok(&["restart", "m3"]);
    let status = cluster.until_condition(Condition::HookFailed, "the hook on_start failed on m3");
    assert!(
        status.to_string().contains("status: 7; its output ends with: <b>no route</b>"),
        "{status}"
    );
    fs::remove_file(path("fail")).unwrap();

    cluster.member_mut("m3").spec.more = table("/etc/passwd");
    cluster.rewrite_config("m3");
    assert!(cluster.at("m3", &["reload"]).2.contains("no execute permission"));
    cluster.member_mut("m3").spec.more = table("/bin/sh");
    cluster.rewrite_config("m3");
    cluster.ok_at("m3", &["reload"]);
    cluster.until_healthy();

    cluster.stop("m3");
    calls("m3", &["on_start replica", "on_stop replica", "on_start replica", "on_stop replica"]);
}

mod full {
    use super::*;

    #[test]
    fn webhook_gets_later_notifications_after_a_refusal_and_sets_the_delay() {
        let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
        let port = base_port();
        let receiver = receive(port);
        receiver.lock().unwrap().script = vec![400, 429];
        cluster.ok(&["webhook", "add", "ops", &format!("http://127.0.0.1:{port}/")]);
        cluster.switchover(&["--to", "m2"]);
        cluster.until_condition(
            Condition::WebhookFailing,
            "400 Bad Request, so a notification was dropped",
        );
        assert!(cluster.ok(&["events"]).contains("was dropped for webhook ops"));
        // That warning is a later notification.
        let next = until("a notification", || receiver.lock().unwrap().accepted.first().cloned());
        assert_eq!(next["event"], "warning", "{next}");
        cluster.until_healthy();
        let requested = receiver.lock().unwrap().requested.clone();
        assert!(requested[1] - requested[0] >= Duration::from_secs(3), "{requested:?}");
    }
}

#[test]
fn webhook_is_told_once_per_cluster() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let port = base_port();
    let receiver = receive(port);
    let received = |event: &str, text: &str| -> Vec<Value> {
        let matches =
            |body: &&Value| body["event"] == event && body["text"].as_str().unwrap().contains(text);
        receiver.lock().unwrap().accepted.iter().filter(matches).cloned().collect()
    };
    let wait = |event: &str, text: &str| until(event, || received(event, text).pop());

    let url = format!("http://127.0.0.1:{port}/s3cret");

    cluster.ok(&["webhook", "add", "ops", &url]);

    // The queue outlasts an outage of the receiver and the loss of the Raft leader.
    receiver.lock().unwrap().is_broken = true;
    assert!(cluster.at("m1", &["webhook", "test", "ops"]).2.contains("503"));
    let status = cluster.status().unwrap();
    let leader = status["raft"]["leader"].as_str().unwrap();
    if status["primary"] != leader {
        cluster.switchover(&["--to", leader]);
        cluster.until_healthy();
    }
    cluster.kill_members(&[leader]);
    cluster.until_condition(Condition::WebhookFailing, "webhook ops does not accept");
    let shown = cluster.ok(&["webhook", "list"]) + &cluster.ok(&["status"]);
    assert!(shown.contains("503") && !shown.contains("s3cret"), "{shown}");
    receiver.lock().unwrap().is_broken = false;
    let failover = wait("failover", &format!("from {leader} to"));
    assert_eq!(failover["details"]["generation"], cluster.last_change()["generation"]);
    wait("warning", leader);

    // A member without a quorum reports that itself.
    let others: Vec<_> = ["m1", "m2", "m3"].into_iter().filter(|name| *name != leader).collect();
    cluster.kill_members(&[others[0]]);
    wait("warning", &format!("{} has no Raft quorum", others[1]));
    cluster.run(leader);
    cluster.run(others[0]);
    wait("warning_cleared", "has no Raft quorum");
    cluster.until_healthy();

    let folder = cluster.add_repository();
    fs::rename(&folder, folder.with_extension("moved")).unwrap();
    fs::write(&folder, "").unwrap();
    cluster.fails("m1", &["backup", "run"], "SEMPRE-0073");
    wait("backup_failed", "to main failed");

    wait("warning_cleared", leader);
    assert_eq!(received("failover", &format!("from {leader} to")).len(), 1);
    assert_eq!(received("warning", "has no Raft quorum").len(), 1);
    assert!(cluster.members.iter().all(|member| !member.log().contains("s3cret")));
}

mod smoke {
    use super::*;

    #[test]
    fn webhook_is_checked_tested_and_told_of_a_failed_backup() {
        let (cluster, port) = (Cluster::formed(vec![data("m1")], &[]), base_port());
        let receiver = receive(port);
        let count = |event: &str| {
            receiver.lock().unwrap().accepted.iter().filter(|it| it["event"] == event).count()
        };
        let url = format!("http://127.0.0.1:{port}/s3cret");
        for (name, url) in
            [("ops", "example.invalid/s3cret"), ("ops", "file:///s3cret"), (&url, "ops")]
        {
            let (code, _, error) = cluster.at("m1", &["webhook", "add", name, url]);
            assert!(code == 2 && !error.contains("s3cret"), "{code}: {error}");
        }
        cluster.ok(&["webhook", "add", "ops", &url]);
        cluster.ok(&["webhook", "test", "ops"]);
        assert_eq!(count("test"), 1);
        assert!(
            receiver
                .lock()
                .unwrap()
                .accepted
                .iter()
                .any(|it| it["text"].to_string().contains("[test]"))
        );

        let folder = cluster.add_repository();
        fs::rename(&folder, folder.with_extension("moved")).unwrap();
        fs::write(&folder, "").unwrap();
        cluster.fails("m1", &["backup", "run"], "SEMPRE-0073");
        until("the receiver is told", || (count("backup_failed") > 0).then_some(()));
        assert!(!cluster.member("m1").log().contains("s3cret"));
    }
}
