//! Routers ask the new primary's agent whether a replay may keep a generated key.

use crate::common::{
    base_port,
    cluster::{Cluster, data, dsn, query},
    route, until,
    writer::connect,
};

#[test]
fn every_kind_of_router_keeps_a_key_across_a_crash() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &["on_crash=failover"]);
    cluster.until_field("/survives/any_member", true);
    let [second, third] = ["m2", "m3"].map(|name| cluster.member(name));
    let port = base_port();
    let _router = route(&format!("{},{}", second.rest(), third.rest()), "127.0.0.1", port, &[]);
    let standalone = dsn("127.0.0.1", port);
    until("it leads to the primary", || query(&standalone, "select 1").ok());
    // This commit brings the sequence's reserved values to the standbys.
    cluster.sql("m1", "create table t (id serial primary key); insert into t default values");

    // One member's router will ask its own agent, and the other's will ask a peer.
    let (runtime, mut clients) = (tokio::runtime::Runtime::new().unwrap(), Vec::new());
    for address in [second.read_write(), third.read_write(), standalone] {
        clients.push(runtime.block_on(async {
            let client = connect(&address).await;
            client.batch_execute("begin").await.unwrap();
            client.query_one("insert into t default values returning id", &[]).await.unwrap();
            client
        }));
    }
    cluster.kill_database("m1");
    let primary = cluster.until_successor("m1");
    for client in &clients {
        runtime.block_on(client.batch_execute("commit")).unwrap();
    }
    assert_eq!(cluster.sql(&primary, "select array_agg(id order by id) from t"), "{1,2,3,4}");
}
