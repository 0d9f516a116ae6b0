//! Tests of the cleanup of abandoned server connections after a network failure.

use crate::{
    common::{start_silent_relay, until},
    servers::*,
};
use mysql_async::prelude::Queryable;

/// Held and awaited locks are released as soon as the clients continue or disconnect. The user has
/// no special privileges.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_transaction_is_killed_after_network_failure() {
    let old = MariaDb::new("old");
    start_silent_relay(old.port).await;
    let routed = routed(&old);
    let mut way = old.target();
    way.hosts = vec!["127.0.0.2".into()];
    routed.change(|table| table.primary = Some(way));
    let mut admin = old.direct().await;
    let rows =
        "create table held (id int primary key, a int); insert into held values (1, 0), (2, 0)";
    admin.query_drop(rows).await.unwrap();
    let connect = async || try_connect(routed.address, "plain").await.unwrap();
    let (mut stays, mut leaves, mut waits) = (connect().await, connect().await, connect().await);
    for client in [&mut stays, &mut leaves, &mut waits] {
        client.query_drop("begin").await.unwrap();
        // The server sees the transaction only now.
        client.query_drop("do 1").await.unwrap();
    }
    // The last of several responses has an info text.
    stays.query_drop("do 1; update held set a = 1 where id = 1").await.unwrap();
    assert_eq!(stays.info(), "Rows matched: 1  Changed: 1  Warnings: 0");
    leaves.query_drop("update held set a = 1 where id = 2").await.unwrap();
    let update = "update held set a = 2 where id = 1";
    let waiting = tokio::spawn(async move { (waits.query_drop(update).await, waits) });
    old.until_running(update).await;

    routed.change(|table| {
        table.primary = Some(old.target());
        table.dead_hosts = vec!["127.0.0.2".into()];
    });
    until("all are cut", || routed.stats().cut == 3).await;
    let (result, mut waits) = waiting.await.unwrap();
    assert_eq!(code(result).0, 1213);
    waits.query_drop("rollback").await.unwrap();
    assert_eq!(code(stays.query_drop("commit").await).0, 1213);
    stays.query_drop("update held set a = a + 10 where id = 1").await.unwrap();
    drop(leaves);
    admin.query_drop("update held set a = a + 10 where id = 2").await.unwrap();
    assert_eq!(one(&mut admin, "select group_concat(a order by id) from held").await, "10,10");
}
