//! The rotation of secrets in a PostgreSQL cluster.

use crate::common::{
    cluster::{Cluster, data, query, witness},
    rotation::{accepts, read, secrets},
    writer::Writer,
};
use crate::{backup::served, common, routing::certificates::certificate};
use sempre_model::Condition;
use sempre_net::{Identity, Peers};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use std::{
    io::{BufRead, BufReader},
    process::Stdio,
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

/// Returns a check whether `m2` answers a peer call that is made with this certificate of `m1`. The
/// connection stays open between two checks.
fn peer_check(cluster: &Cluster, pem: &Path, ca: &Path) -> impl Fn() -> bool + use<> {
    let [pem, ca] = [pem, ca].map(|file| fs::read_to_string(file).unwrap());
    let identity = Arc::new(Identity::new(&pem, &pem, &ca).unwrap());
    let members: Vec<sempre_model::Member> =
        serde_json::from_str(&read(cluster, "m1", "members.json")).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let peers = runtime.block_on(async {
        let peers =
            Peers::new(members[0].name.clone(), members[0].paths.clone(), identity).unwrap();
        peers.set_members(&members);
        peers
    });
    move || {
        let call = peers.call(&members[1].name, "verify", "1".into(), Duration::from_secs(10));
        runtime.block_on(call).is_ok()
    }
}

#[test]
fn rotation_waits_for_a_lost_primary_and_older_backups_stay_restorable() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let folder = cluster.shared_dir("repository");
    cluster.ok(&["backup", "init", "main", "--folder", folder.to_str().unwrap()]);
    cluster.ok(&["backup", "run"]);
    let old = read(&cluster, "m1", "rest.token");
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    cluster.ok(&["rotate", "--prepare"]);
    cluster.kill_agent("m3");
    cluster.until_silent("m3");
    cluster.refused(&["rotate", "--yes", "--timeout", "1s"], "m3 is unreachable");
    cluster.run("m3");

    // A standby that does not replay keeps the rotation in its second phase.
    cluster.sql("m3", "select pg_wal_replay_pause()");
    cluster.until_condition_ends(Condition::MemberSilent);
    cluster.exits("m1", &["rotate", "--yes", "--timeout", "1s"], 5, "the rotation is not finished");
    cluster.until_condition(Condition::RotationUnfinished, "m3: its database has not replayed");
    cluster.refused(&["rotate", "--cancel"], "can only finish");
    cluster.kill_members(&["m1"]);
    cluster.try_sql("m3", "select pg_wal_replay_resume()").ok();
    cluster.until_successor("m1");
    writer.goes_on();
    cluster.until_condition(Condition::RotationUnfinished, "m1: it is unreachable");
    cluster.exits("m2", &["rotate", "--yes", "--timeout", "1s"], 5, "the rotation is not finished");
    cluster.run("m1");
    cluster.until_healthy();
    assert!(["m1", "m2", "m3"].iter().all(|member| !accepts(&cluster, member, &old)));
    cluster.has_rows(&writer.stop());
    let spare = cluster.shared_dir("spare").join("data");
    cluster.ok(&["drill", "restore", "--target", spare.to_str().unwrap()]);
    cluster.ok(&["backup", "run"]);
}

#[test]
fn rotation_survives_kills_a_join_and_a_removal() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    cluster.ok(&["rotate", "--prepare"]);
    cluster.place(data("m3"));
    cluster.join("m3");
    cluster.until_field("/raft/voters", 3);
    cluster.until_field("/members/2/state", "streaming");
    cluster.ok(&["rotate", "--yes"]);
    cluster.until_healthy();
    let (all, writer) = (["m1", "m2", "m3"], Writer::start(&cluster.member("m2").read_write(), 0));
    for phase in ["phase 1", "phase 2", "phase 3"] {
        let old = read(&cluster, "m1", "tls/ca.pem");
        let mut command = common::sempre();
        command.arg("--config").arg(&cluster.member("m1").config).args(["rotate", "--yes"]);
        let mut command = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(command.stderr.take().unwrap()).lines();
        // A short phase may pass between two polls. The kill then comes later.
        let _ = lines.find(|line| line.as_ref().unwrap().starts_with(phase));
        command.kill().unwrap();
        command.wait().unwrap();
        all.iter().for_each(|member| cluster.kill_agent(member));
        all.iter().for_each(|member| cluster.run(member));
        cluster.until("the old CA is dropped", |cluster| {
            all.iter().all(|m| !read(cluster, m, "tls/ca.pem").contains(&old)).then_some(())
        });
        cluster.until_healthy();
        writer.goes_on();
    }
    cluster.has_rows(&writer.stop());

    cluster.ok(&["rotate", "--prepare"]);
    let primary = cluster.last_change()["primary"].clone();
    let lost = all.into_iter().rfind(|member| primary != *member).unwrap();
    cluster.kill_members(&[lost]);
    cluster.until_silent(lost);
    cluster.until_quorum();
    cluster.ok(&["remove", lost, "--yes"]);
    assert!(cluster.ok(&["rotate", "--yes"]).contains("replaced token"));
}

#[test]
fn routers_delegation_and_repositories_follow_a_rotation() {
    let folder = tempfile::tempdir().unwrap();
    let apps = sempre_net::Authority::new("apps", "0123456789abcdef").unwrap();
    let clients = folder.path().join("clients.pem");
    fs::write(&clients, apps.cert_pem()).unwrap();
    let m1 = data("m1").route(&format!("client_ca_file = {clients:?}"));
    let (cluster, served) = served::serving(vec![m1, data("m2"), witness("w1")], "", &[]);
    let m1 = cluster.member("m1");
    cluster.ok(&["backup", "init", "main", "--on", "w1", "--dir", served.to_str().unwrap()]);
    query(&m1.direct(), "create role app login").unwrap();
    cluster.add_hba(r#""hostssl all app all cert""#);
    cluster.ok(&["backup", "run"]);
    query(&m1.direct(), "insert into w values (1)").unwrap();
    let now = r#"select to_char(clock_timestamp(), 'YYYY-MM-DD"T"HH24:MI:SS.MSOF:00')"#;
    let before = query(&m1.direct(), now).unwrap();
    query(&m1.direct(), "insert into w values (2)").unwrap();
    let shown = certificate(folder.path(), &apps, "app", "app");
    let delegated = format!(
        "host={} port={} user=app dbname=postgres sslmode=require {shown}",
        m1.address,
        m1.port + 1
    );
    cluster.until("the certificate is enough", |_| query(&delegated, "select 1").ok());
    let (ca, port) = (copy(&cluster, "tls/ca.pem", "router.pem"), common::base_port() + 90);
    let _router = cluster.start_router(port, &["--ca", ca.to_str().unwrap()]);
    let standalone = common::cluster::dsn(&m1.address, port);
    cluster.until("the router serves", |_| query(&standalone, "select 1").ok());

    cluster.ok(&["rotate", "--prepare"]);
    copy(&cluster, "tls/ca.pem", "router.pem");
    cluster.ok(&["rotate", "--yes"]);
    query(&delegated, "select 1").unwrap();
    query(&standalone, "insert into w values (3)").unwrap();
    served::archived(&cluster, "main");
    cluster.until_healthy();

    // The restored roles have the old passwords, and the router must verify a new primary.
    cluster.ok(&["restore", "--in-place", "--to-time", &before, "--yes"]);
    cluster.until_healthy();
    assert_eq!(query(&standalone, "select id from w").unwrap(), "1");
}

/// Rotates all secrets under clients. Also returns an earlier join token, and the acknowledged rows.
fn rotated() -> (Cluster, String, Vec<i64>) {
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
    let old_peer_is_answered = peer_check(&cluster, &old_pem, &both);
    assert!(old_peer_is_answered());
    let routed = cluster.member("w1").read_write();
    let pinned = |ca: &Path| format!("{routed}&sslmode=verify-full&sslrootcert={}", ca.display());
    query(&pinned(&old_ca), "select 1").unwrap();
    let (writer, stop) = (Writer::start(&routed, 0), AtomicBool::new(false));
    let (code, _, err) = std::thread::scope(|scope| {
        // Each statement opens a new connection.
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                query(&pinned(&both), "insert into w select least(min(id), 0) - 1 from w").unwrap();
                std::thread::sleep(Duration::from_millis(50));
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

    assert!(!old_peer_is_answered());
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
        let error = log_in(&cluster, user, new, &old_pem).unwrap_err();
        assert!(error.contains("SSL"), "{error}");
    }
    (cluster, join_token, rows)
}

#[test]
fn member_joins_and_failover_works_after_a_rotation() {
    let (mut cluster, join_token, rows) = rotated();

    cluster.place(data("m3"));
    cluster.fails("m3", &["join", join_token.trim()], "SEMPRE-0044");
    cluster.join("m3");
    cluster.until_healthy();
    cluster.kill_members(&["m1"]);
    Writer::start(&cluster.member("w1").read_write(), 1_000_000).stop();
    cluster.has_rows(&rows);
}

mod smoke {
    #[test]
    fn rotation_causes_no_client_error_and_old_secrets_are_refused() {
        super::rotated();
    }
}
