//! A cluster on an S3 store that answers in 20 ms: its requests, credentials and Object Lock.

use crate::common::{
    bucket::Bucket,
    cluster::{Cluster, data, query},
    program,
    writer::Writer,
};
use sempre_test_support::s3::{Behaviour, Logged};
use std::{
    process::Command,
    time::{Duration, Instant},
};

fn count(log: &[Logged], kind: &str, path: &str) -> usize {
    log.iter().filter(|request| request.kind == kind && request.uri.contains(path)).count()
}

#[test]
fn wal_is_batched_unless_commits_wait_and_credentials_are_replaced() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);

    let latency = Duration::from_millis(20);
    let behaviour = Behaviour { latency, denies_deletes: true, ..Behaviour::default() };
    let bucket = Bucket::init_with(&cluster, behaviour.clone());
    let server = &bucket.server;
    cluster.ok(&["backup", "run"]);

    let direct = cluster.member("m1").direct();
    let writer = Writer::start(&direct, 0);
    writer.goes_on();
    server.take_log();
    let (began, first) = (Instant::now(), writer.count());
    cluster.until("rows are written", |_| {
        (began.elapsed().as_secs() >= 3 && writer.count() > first + 100).then_some(())
    });
    let puts = count(&server.take_log(), "PUT", "");
    assert!(puts as u64 <= began.elapsed().as_secs() + 2, "{puts} PUTs in {:?}", began.elapsed());
    writer.stop();

    // A commit that waits takes one PUT, and no other request.
    cluster.ok(&["config", "set", "archive_in_sync_set=true", "strict=true"]);
    cluster.until("commits wait for the repository", |_| {
        query(&direct, "show synchronous_standby_names")
            .ok()?
            .contains("archive-main")
            .then_some(())
    });
    query(&direct, "insert into w values (-1); select pg_switch_wal()").unwrap();
    query(&direct, "insert into w values (-2)").unwrap();
    server.take_log();
    for row in 3..13 {
        query(&direct, &format!("insert into w values (-{row})")).unwrap();
    }
    let log = server.take_log();
    assert!(count(&log, "PUT", "open-wal") >= 10 && count(&log, "LIST", "fences") <= 2, "{log:?}");

    // Wrong credentials change nothing. New ones restart the archiver, which reads the bucket's retention.
    server
        .behave(Behaviour { packs_retained_until: Some("2001-01-01T00:00:00.000Z"), ..behaviour });
    let file = cluster.folder.path().join("new-credentials");
    let replace = |secret: &str| {
        let lines = format!(
            "[next]\naws_access_key_id=me\naws_secret_access_key={secret}\naws_session_token=t"
        );
        std::fs::write(&file, lines).unwrap();
        let words = ["backup", "credentials", "--s3-profile", "next", "--s3-credentials"];
        cluster.at("m1", &[&words[..], &[file.to_str().unwrap()]].concat())
    };
    let (code, _, err) = replace("GUESSED");
    assert!(code == 1 && !err.contains("GUESSED"), "{err}");
    assert_eq!(replace("TOPSECRET").0, 0);
    // Renewal makes the packs the oldest objects that a backup needs.
    cluster.ok(&["backup", "run"]);
    let listed = cluster.ok(&["backup", "list"]);
    assert!(
        listed.contains("compliance mode, 30 days") && listed.contains("not protected"),
        "{listed}"
    );
    cluster.ok(&["config", "set", "archive_flush_interval_ms=500"]);
    cluster.until_condition(sempre_model::Condition::ObjectLockExpired, "Object Lock");
    server.take_log();
    query(&direct, "insert into w values (-20)").unwrap();
    cluster.until_wal_archived();
    assert!(server.take_log().iter().all(|request| request.session_token.is_some()));
    assert!(!cluster.member("m1").log().contains("could not delete"));
}

/// Prints the S3 figures of docs/benchmarks.md.
#[test]
#[ignore = "a measurement: run it with --nocapture"]
fn requests_and_commit_latency() {
    const SECONDS: f64 = 60.0;
    const MONTH: f64 = 30.0 * 86_400.0;
    let cluster = Cluster::formed(vec![data("m1")], &[]);

    let bucket = Bucket::init_with(
        &cluster,
        Behaviour { latency: Duration::from_millis(20), ..Behaviour::default() },
    );
    let server = &bucket.server;
    cluster.ok(&["backup", "run"]);
    let (direct, script) =
        (cluster.member("m1").direct(), cluster.folder.path().join("insert.sql"));
    query(&direct, "create table t (i int)").unwrap();
    let pgbench = |sql: &str, options: &str| {
        std::fs::write(&script, sql).unwrap();
        let mut pgbench = Command::new(program("pgbench"));
        let output = pgbench.args(options.split(' ')).arg("-nf").arg(&script).arg(&direct).output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        let lines =
            text.lines().filter(|line| line.starts_with("tps") || line.starts_with("latency av"));
        lines.collect::<Vec<_>>().join(", ")
    };
    // Autovacuum writes WAL in the first minute of a new database.
    std::thread::sleep(Duration::from_secs(90));
    for rate in [0, 10, 1000] {
        server.take_log();
        match rate {
            0 => std::thread::sleep(Duration::from_secs_f64(SECONDS)),
            _ => println!(
                "{}",
                pgbench("insert into t values (1)", &format!("-c4 -R{rate} -T{SECONDS}"))
            ),
        }
        let log = server.take_log();
        let monthly = |kind| count(&log, kind, "") as f64 / SECONDS * MONTH;
        println!(
            "{rate} commits/s, a month: {:?}",
            ["PUT", "LIST", "GET", "DELETE"].map(|k| (k, monthly(k)))
        );
    }
    cluster.ok(&["config", "set", "archive_in_sync_set=true", "strict=true"]);
    cluster.until("commits wait for the repository", |_| {
        query(&direct, "show synchronous_standby_names")
            .ok()?
            .contains("archive-main")
            .then_some(())
    });
    println!("commits that wait: {}", pgbench("insert into t values (1)", "-T10"));
    // With 40 kB each, every hundredth commit spans two segments.
    let large = "select pg_logical_emit_message(true, 'x', repeat('x', 40000))";
    let prefix = cluster.folder.path().join("latency");
    pgbench(large, &format!("-t600 -l --log-prefix={}", prefix.display()));
    let files =
        std::fs::read_dir(cluster.folder.path()).unwrap().map(|entry| entry.unwrap().path());
    let log = files.into_iter().find(|path| path.with_extension("") == prefix).unwrap();
    let log = std::fs::read_to_string(log).unwrap();
    let mut times: Vec<u64> =
        log.lines().map(|l| l.split(' ').nth(2).unwrap().parse().unwrap()).collect();
    times.sort_unstable();
    assert_eq!(times.len(), 600);
    println!(
        "over segment ends, in microseconds: median {}, slowest {:?}",
        times[300],
        &times[592..]
    );
}
