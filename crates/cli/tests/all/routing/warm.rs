//! Warm-up: sessions open their next server connection before a switchover closes the old one.

use crate::common::{
    base_port,
    cluster::{Cluster, data, dsn, query},
    until,
    writer::connect,
};
use tokio_postgres::Client;

/// Whether the session's backend is newer than the WAL writer, which starts only at promotion.
const SINCE_PROMOTION: &str = "select backend_start > (select backend_start from pg_stat_activity \
     where backend_type = 'walwriter') from pg_stat_activity where pid = pg_backend_pid()";
/// Sessions per router.
const SESSIONS: usize = 10;

async fn sessions(address: &str) -> Vec<Client> {
    let mut clients = Vec::new();
    for number in 0..SESSIONS {
        let client = connect(address).await;
        client.batch_execute(&format!("set work_mem = '{}MB'", 5 + number)).await.unwrap();
        clients.push(client);
    }
    clients
}

async fn asked(client: &Client, sql: &'static str) -> String {
    let rows = client.simple_query(sql).await.unwrap();
    let row = rows.iter().find_map(|message| match message {
        tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    row.unwrap().to_owned()
}

/// Covers a member's router, and a standalone router that learns of the switchover over HTTP.
#[test]
fn sessions_use_connections_opened_before_promotion() {
    // Allow enough time for the warm-up on a slow host.
    let patient = &["switchover_warm_up_ms=60s"];
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], patient);
    let port = base_port();
    let first = cluster.member("m1");
    let _beside = cluster.start_router(port, &[]);
    let beside = dsn(&first.address, port);
    until("it leads to the primary", || query(&beside, "select 1").ok());
    query(&beside, "create table t (a int)").unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let mut all = runtime.block_on(sessions(&beside));
    // A member that is neither the old primary nor the new one.
    all.extend(runtime.block_on(sessions(&cluster.member("m3").read_write())));

    cluster.switchover(&["--to", "m2"]);
    let fresh = runtime.block_on(async {
        let mut fresh = 0;
        for (number, client) in all.iter().enumerate() {
            client.batch_execute("insert into t values (1)").await.unwrap();
            let memory = format!("{}MB", 5 + number % SESSIONS);
            assert_eq!(asked(client, "show work_mem").await, memory);
            fresh += usize::from(asked(client, SINCE_PROMOTION).await == "t");
        }
        assert_eq!(asked(&all[0], "select count(*) from t").await, "20");
        fresh
    });
    assert_eq!(fresh, 0, "of {} sessions, so many logged in after the promotion", all.len());
    cluster.until_healthy();

    // The policy can disable the warm-up.
    cluster.ok(&["config", "set", "switchover_warm_up_ms=0"]);
    cluster.switchover(&["--to", "m1"]);
    let fresh = runtime.block_on(async {
        all[0].batch_execute("insert into t values (1)").await.unwrap();
        asked(&all[0], SINCE_PROMOTION).await
    });
    assert_eq!(fresh, "t");
}
