//! The rotation of secrets in a PostgreSQL cluster.

use crate::common::{
    cluster::{Cluster, data, query, witness},
    rotation::{accepts, read, secrets},
    writer::Writer,
};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

/// A copy of a file of `m1`, as a client would keep it.
fn copy(cluster: &Cluster, file: &str, name: &str) -> PathBuf {
    let path = cluster.folder.path().join(name);
    fs::write(&path, read(cluster, "m1", file)).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

/// Logs in to the database of `m1` as a member does.
fn log_in(cluster: &Cluster, user: &str, password: &str, pem: &Path) -> Result<String, String> {
    let (m1, pem) = (cluster.member("m1"), pem.display());
    let dsn = format!(
        "host={} port={} dbname=postgres user={user} password={password} sslmode=require \
         sslcert={pem} sslkey={pem}",
        m1.address, m1.port
    );
    query(&dsn, "select 1")
}

#[test]
fn rotation_causes_no_client_error_and_old_secrets_are_refused() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
    let old = secrets(&mut cluster, "w1");
    let (old_ca, old_pem) =
        (copy(&cluster, "tls/ca.pem", "ca0"), copy(&cluster, "tls/member.pem", "pem0"));
    log_in(&cluster, "sempre", &old.admin, &old_pem).unwrap();
    let join_token = cluster.ok(&["token"]);
    assert_eq!(cluster.at("m1", &["rotate"]).0, 2);
    assert_eq!(cluster.at("m1", &["rotate", "tokn", "--yes"]).0, 2);
    cluster.refused(&["rotate", "--cancel"], "no rotation is in progress");

    cluster.ok(&["rotate", "token", "--prepare"]);
    let discarded = read(&cluster, "m1", "rest.token.next");
    cluster.refused(&["rotate", "ca", "--yes"], "is not finished");
    cluster.ok(&["rotate", "--cancel"]);
    assert!(accepts(&cluster, "m2", &old.rest) && !accepts(&cluster, "m2", &discarded));

    cluster.ok(&["rotate", "--prepare"]);
    let (both, token) =
        (copy(&cluster, "tls/ca.pem", "ca1"), read(&cluster, "m1", "rest.token.next"));
    assert!(accepts(&cluster, "m2", &old.rest) && accepts(&cluster, "m2", &token));
    let routed = cluster.member("w1").read_write();
    let pinned = |ca: &Path| format!("{routed}&sslmode=verify-full&sslrootcert={}", ca.display());
    query(&pinned(&old_ca), "select 1").unwrap();
    let (writer, stop) = (Writer::start(&routed, 0), AtomicBool::new(false));
    let (code, _, err) = std::thread::scope(|scope| {
        // Each statement opens a new connection.
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                query(&pinned(&both), "insert into w select least(min(id), 0) - 1 from w").unwrap();
            }
        });
        let result = cluster.at("m1", &["rotate", "--yes"]);
        stop.store(true, Ordering::Relaxed);
        result
    });
    assert_eq!(code, 0, "{err}");
    writer.goes_on();
    let rows = writer.stop();
    assert_eq!(rows, (1..=rows.len() as i64).collect::<Vec<_>>(), "a write failed");

    for member in ["m1", "m2", "w1"] {
        assert!(!accepts(&cluster, member, &old.rest) && accepts(&cluster, member, &token));
    }
    assert!(query(&pinned(&old_ca), "select 1").unwrap_err().contains("certificate verify failed"));
    let (new, pem) = (secrets(&mut cluster, "w1"), copy(&cluster, "tls/member.pem", "pem1"));
    for (user, old, new) in [
        ("sempre", &old.admin, &new.admin),
        ("sempre_replication", &old.replication, &new.replication),
    ] {
        log_in(&cluster, user, new, &pem).unwrap();
        let error = log_in(&cluster, user, old, &pem).unwrap_err();
        assert!(error.contains("password authentication failed"), "{error}");
        log_in(&cluster, user, new, &old_pem).unwrap_err();
    }

    cluster.place(data("m3"));
    assert_ne!(cluster.at("m3", &["join", join_token.trim()]).0, 0);
    cluster.join("m3");
    cluster.until_healthy();
    cluster.kill_members(&["m1"]);
    Writer::start(&routed, 1_000_000).stop();
    cluster.has_rows(&rows);
}

#[test]
fn rotation_waits_for_a_lost_primary_and_older_backups_stay_restorable() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let folder = crate::served::folder(&cluster, "repository");
    cluster.ok(&["backup", "init", "main", "--folder", folder.to_str().unwrap()]);
    cluster.ok(&["backup", "run"]);
    let old = read(&cluster, "m1", "rest.token");
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    cluster.ok(&["rotate", "--prepare"]);
    cluster.kill_agent("m3");
    cluster.until("m3 is missed", |c| {
        c.status()?["oddities"].to_string().contains("m3").then_some(())
    });
    cluster.refused(&["rotate", "--yes"], "m3 is unreachable");
    cluster.run("m3");

    // A standby that does not replay keeps the rotation in its second phase.
    query(&cluster.member("m3").direct(), "select pg_wal_replay_pause()").unwrap();
    cluster.until("the rotation waits for m3", |cluster| {
        let (code, _, err) = cluster.at("m2", &["rotate", "--yes", "--timeout", "1s"]);
        (code == 5 && err.contains("m3: its database has not replayed")).then_some(())
    });
    cluster.refused(&["rotate", "--cancel"], "can only finish");
    cluster.kill_members(&["m1"]);
    query(&cluster.member("m3").direct(), "select pg_wal_replay_resume()").ok();
    cluster.until("another member serves", |c| {
        c.status().filter(|s| s["primary"] != "m1" && s["writable"] == true)
    });
    writer.goes_on();
    cluster.until("the rotation waits for m1", |cluster| {
        let (code, _, err) = cluster.at("m2", &["rotate", "--yes", "--timeout", "1s"]);
        (code == 5 && err.contains("m1: it is unreachable")).then_some(())
    });
    cluster.run("m1");
    cluster.until_healthy();
    assert!(["m1", "m2", "m3"].iter().all(|member| !accepts(&cluster, member, &old)));
    cluster.has_rows(&writer.stop());
    let spare = crate::served::folder(&cluster, "spare").join("data");
    cluster.ok(&["drill", "restore", "--target", spare.to_str().unwrap()]);
    cluster.ok(&["backup", "run"]);
}
