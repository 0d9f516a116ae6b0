//! Connection ids, KILL and idle timeouts have the same effect as on a direct connection.

use crate::{
    common::{Routed, fail_over_to, until},
    mysql_server::MySql,
    plain::{CLOSED, Plain},
    servers::{MariaDb, routed, routed_with},
};
use sempre_proxy_mysql::MySqlSettings;
use sempre_wire::my::ResponseKind;
use std::net::SocketAddr;

const SETUP: &str = "create user tester@'%'; grant all on app.* to tester@'%'; \
    create table app.ended (v int)";
const SLEEP: &str = "select sleep(60) from (select 1) t";

/// A statement of the session, then one of an administrator, in which `?` is the session's id.
const ENDINGS: [(&str, &str); 8] = [
    ("do 1", "kill ?"),
    ("begin; insert into app.ended values (1)", "kill connection ? + 0"),
    (SLEEP, "kill ?"),
    ("insert into app.ended select sleep(60)", "kill ?"),
    ("kill connection_id()", ""),
    ("commit release", ""),
    ("set wait_timeout = 1", ""),
    ("set wait_timeout = 1; insert into app.ended values (2)", ""),
];

/// The answers of a session until its connection is closed.
async fn ending(to: SocketAddr, admin: SocketAddr, (own, kill): (&str, &str)) -> Vec<String> {
    let mut session = Plain::connect(to, "tester").await;
    let mut admin = Plain::connect(admin, "tester").await;
    let id = session.id;
    assert_eq!(session.value("connection_id()").await, id.to_string());
    let kill = kill.replace('?', &id.to_string());
    let mut answers = Vec::new();
    if own.contains("sleep") {
        let kills = async {
            let list = "select 1 from information_schema.processlist";
            admin.until(&format!("exists ({list} where id = {id} and state = 'User sleep')")).await;
            admin.run(&kill).await;
        };
        answers.push(tokio::join!(session.query(own), kills).0);
    } else {
        answers.push(session.query(own).await);
        if !kill.is_empty() {
            admin.run(&kill).await;
        }
    }
    while answers.last().unwrap() != CLOSED {
        answers.push(session.answer(ResponseKind::Results).await);
    }
    answers
}

async fn compare(routed: &Routed, direct: SocketAddr, endings: &[(&str, &str)]) {
    let each = endings.iter().map(async |&case| {
        let (expected, directly, through_routing) = tokio::join!(
            ending(direct, direct, case),
            ending(routed.address, direct, case),
            ending(routed.address, routed.address, case),
        );
        for answers in [directly, through_routing] {
            // Whether a killed statement still gets an error is a race inside the server.
            if case.0.contains("sleep") {
                assert!(!answers.concat().contains("ERROR 1213"), "{case:?}: {answers:?}");
                assert!(!answers.concat().contains("ERROR 1180"), "{case:?}: {answers:?}");
            } else {
                assert_eq!(answers, expected, "{case:?}");
            }
        }
    });
    futures_util::future::join_all(each).await;
    until("all sessions have ended", || routed.stats().open == 0).await;
    assert_eq!(routed.stats().server_gone, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_ends_a_routed_session_like_a_direct_one() {
    let [server] = MariaDb::own(["only"]).await;
    server.administer(SETUP);
    let routed = routed(&server);
    let in_transaction = ("set idle_transaction_timeout = 1; begin", "");
    compare(&routed, server.address(), &[&ENDINGS[..], &[in_transaction]].concat()).await;

    // A session without a server connection times out, too.
    let mut session = Plain::connect(routed.address, "tester").await;
    session.run("set wait_timeout = 2").await;
    routed.change(|table| table.draining = true);
    assert_eq!(session.answer(ResponseKind::Results).await, CLOSED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_after_a_migration_hits_the_intended_session() {
    let [old, new] = MariaDb::own(["old", "new"]).await;
    for server in [&old, &new] {
        server.administer(SETUP);
    }
    let routed = routed(&old);
    let mut admin = Plain::connect(new.address(), "tester").await;
    // Make the old server's connection IDs higher than the new one's.
    while Plain::connect(old.address(), "tester").await.id < admin.id + 10 {}
    let mut moved = Plain::connect(routed.address, "tester").await;
    let id = moved.id;
    fail_over_to(&routed, new.target());
    let real = moved.value("connection_id()").await;
    let backend = routed.router.clients().remove(0).backend.unwrap();
    assert_eq!((backend.member.as_str(), backend.id.unwrap().to_string()), ("new", real.clone()));
    let mut killer = Plain::connect(routed.address, "tester").await;
    let list = "select 1 from information_schema.processlist";
    let sleeps = format!("exists ({list} where id = {real} and state = 'User sleep')");
    let cancel = format!("kill query {id}");

    // The driver's id is translated while the server has no connection with it.
    let cancels = async {
        admin.until(&sleeps).await;
        killer.run(&cancel).await;
    };
    assert!(tokio::join!(moved.query(SLEEP), cancels).0.contains("ERROR 1317"));

    let mut namesake = Plain::connect(new.address(), "tester").await;
    while namesake.id < id {
        namesake = Plain::connect(new.address(), "tester").await;
    }
    let is_refused = async {
        admin.until(&sleeps).await;
        assert!(killer.query(&cancel).await.contains("is ambiguous"));
        killer.run(&format!("kill query {real}")).await;
    };
    assert!(tokio::join!(moved.query(SLEEP), is_refused).0.contains("ERROR 1317"));
    moved.run("do 1").await;
    killer.run(&format!("kill {id}")).await;
    assert_eq!(namesake.answer(ResponseKind::Results).await, CLOSED);
    moved.run("do 1").await;
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MySQL"]
    async fn mysql_ends_a_routed_session_like_a_direct_one() {
        let server = tokio::task::spawn_blocking(|| MySql::new("only")).await.unwrap();
        server.administer(SETUP);
        let routed = routed_with(MySqlSettings::default(), server.target());
        compare(&routed, server.address(), &ENDINGS).await;
    }
}
