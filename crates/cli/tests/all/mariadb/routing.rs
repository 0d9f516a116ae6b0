//! Tests of routing in MariaDB and MySQL clusters.

use crate::mariadb::{
    operations::wait_for_value,
    rig::{EngineSetup, MARIADB, Writer, administer, cluster, connect, has_rows, routed, trust},
};
use sempre_mysql::{Error, Session};
use std::net::IpAddr;
use tokio::net::TcpSocket;

/// MariaDB refuses an unknown account like a random other one, which may have no password.
#[track_caller]
fn is_denied<T>(login: Result<T, Error>) {
    let error = login.err();
    assert!(matches!(error, Some(Error::Server { code: 1045 | 1698, .. })), "{error:?}");
}

#[test]
fn sessions_outlive_their_primary() {
    carried(&MARIADB);
}

#[test]
fn sessions_move_although_the_routing_member_has_outdated_accounts() {
    let cluster = cluster(&MARIADB, &["a", "b", "c"]);
    let unlogged =
        |member, text| administer(&cluster, member, &format!("SET sql_log_bin = 0; {text}"));
    for member in ["a", "c"] {
        unlogged(member, "CREATE USER created IDENTIFIED BY 'x', altered IDENTIFIED BY 'x'");
    }
    unlogged("b", "CREATE USER altered IDENTIFIED BY 'old'");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let log_in = |user, password| {
        runtime.block_on(async {
            let stream = tokio::net::TcpStream::connect(routed(&cluster, "b")).await.unwrap();
            Session::over(stream, None, user, password).await
        })
    };
    is_denied(log_in("altered", "old"));
    is_denied(log_in("created", "wrong"));
    let sessions = ["created", "altered"].map(|user| log_in(user, "x").unwrap());
    cluster.switchover(&["--to", "c"]);
    for mut session in sessions {
        runtime.block_on(session.run(["DO 1"])).unwrap();
    }
}

#[test]
fn switchover_resumes_clients_and_events_and_waits_for_a_transaction_that_outlasts_its_pause() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    cluster.ok(&["config", "set", "drain_timeout_ms=15s", "switchover_wait_ms=60s"]);
    // The transaction of a monitor delays nothing until it writes.
    let monitor = "CREATE USER m IDENTIFIED BY 'x'; GRANT PROCESS ON *.* TO m; \
        GRANT ALL ON t.* TO m; SET GLOBAL event_scheduler = ON";
    administer(&cluster, "a", monitor);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut session = runtime.block_on(async {
        let stream = tokio::net::TcpStream::connect(routed(&cluster, "a")).await.unwrap();
        Session::over(stream, None, "m", "x").await.unwrap()
    });
    runtime.block_on(session.run(["BEGIN"])).unwrap();
    runtime.block_on(session.query("SELECT COUNT(*) FROM t.w")).unwrap();
    let until_scheduler_is =
        |value| wait_for_value(&cluster, "a", "SELECT @@event_scheduler", value);
    std::thread::scope(|scope| {
        let change = scope.spawn(|| cluster.switchover(&["--to", "b"]));
        until_scheduler_is("OFF");
        runtime.block_on(session.run(["INSERT INTO t.w VALUES (7)"])).unwrap();
        cluster.until_event("switchover postponed");
        until_scheduler_is("ON");
        let mut other =
            runtime.block_on(connect(&routed(&cluster, "b"), &trust(&cluster))).unwrap();
        runtime.block_on(other.run(["INSERT INTO t.w VALUES (8)"])).unwrap();
        runtime.block_on(session.run(["COMMIT"])).unwrap();
        assert!(change.join().unwrap().contains("transactions interrupted: 0"));
    });
    assert_eq!(administer(&cluster, "b", "SELECT id FROM t.w WHERE id IN (7, 8)"), "7\n8\n");
}

/// The agent lists the members as proxies.
#[test]
fn the_account_is_chosen_by_the_clients_address() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    administer(
        &cluster,
        "a",
        "CREATE USER ann@'127.0.0.77' IDENTIFIED BY 'x'; \
         CREATE USER bob@localhost IDENTIFIED BY 'x', bob@'127.0.0.1' IDENTIFIED BY 'x'",
    );
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let account = |user: &'static str| {
        let (host, port) = routed(&cluster, "a");
        runtime.block_on(async move {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 77], 0).into()).unwrap();
            let stream = socket.connect((host.parse::<IpAddr>().unwrap(), port).into()).await;
            let mut session = Session::over(stream.unwrap(), None, user, "x").await?;
            Ok::<_, Error>(session.query("SELECT CURRENT_USER()").await?.value().to_owned())
        })
    };
    assert_eq!(account("ann").unwrap(), "ann@127.0.0.77");
    is_denied(account("bob"));
    is_denied(account("root"));
    let networks = "SELECT @@proxy_protocol_networks";
    let listed = administer(&cluster, "a", networks);
    administer(&cluster, "a", "SET GLOBAL proxy_protocol_networks = ''");
    wait_for_value(&cluster, "a", networks, listed.trim_end());
    let plugin =
        "SELECT COUNT(*) FROM information_schema.PLUGINS WHERE PLUGIN_NAME = 'METADATA_LOCK_INFO'";
    assert_eq!(administer(&cluster, "a", plugin).trim_end(), "0");
    cluster.until_healthy();
}

/// One session on one address survives a switchover without errors, and a crash.
pub fn carried(make: &EngineSetup) {
    let mut cluster = cluster(make, &["a", "b", "c"]);
    let address = routed(&cluster, "b");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut idle = runtime.block_on(async {
        let mut session = connect(&address, &trust(&cluster)).await.unwrap();
        session.run(["SET @who = 'ann'", "USE t"]).await.unwrap();
        session
    });
    let writer = Writer::through(&cluster, "b", 0);
    writer.until_written(50);
    let repairs: Vec<_> = cluster.events().into_iter().map(|e| e["text"].to_string()).collect();
    let repairs: Vec<_> = repairs.iter().filter(|text| text.contains("been restored")).collect();
    assert!(repairs.is_empty(), "a member that joins needs no repair: {repairs:?}");
    cluster.switchover(&["--to", "c"]);
    writer.until_written(50);
    let written = writer.stop_without_errors();

    let writer = Writer::through(&cluster, "b", 1_000_000);
    writer.until_written(50);
    cluster.kill_members(&["c"]);
    writer.until_written(50);
    let after = writer.stop();
    let found = runtime.block_on(idle.query("SELECT @who, DATABASE()")).unwrap();
    let values: Vec<_> = found.rows[0].iter().flatten().map(String::as_str).collect();
    assert_eq!(values, ["ann", "t"]);
    let primary = cluster.last_change()["primary"].as_str().unwrap().to_owned();
    assert_ne!(primary, "c");
    for written in [&written, &after] {
        has_rows(&cluster, &primary, written);
    }
}
