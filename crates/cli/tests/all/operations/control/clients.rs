//! The server keeps a client that does not read, and gives up one that is unreachable.

use crate::common::{
    cluster::{Cluster, data},
    psql,
};
use socket2::{SockFilter, SockRef};
use std::{net::TcpStream, process::Stdio};

/// The filter instruction `ret #0`, which drops every packet.
const DROP_ALL: SockFilter = SockFilter::new(0x06, 0, 0, 0);

#[tokio::test(flavor = "multi_thread")]
async fn paused_export_outlasts_the_session_of_a_lost_client() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    let member = cluster.member("m1");
    let copy = "copy (select repeat('x', 999) from generate_series(1, 80000)) to stdout";
    let export =
        psql().args([&member.direct(), "-c", copy]).stdout(Stdio::piped()).spawn().unwrap();
    let paused_for = |seconds: u32| {
        let query = format!(
            "select count(*) from pg_stat_activity where wait_event = 'ClientWrite' and query_start < now() - interval '{seconds} s'"
        );
        cluster.until_sql("m1", &query, "1");
    };
    paused_for(0);

    let socket = TcpStream::connect((member.address.as_str(), member.port)).unwrap();
    socket.set_nonblocking(true).unwrap();
    let stream = tokio::net::TcpStream::from_std(socket.try_clone().unwrap()).unwrap();
    let config: tokio_postgres::Config = member.direct().parse().unwrap();
    let (client, connection) = config.connect_raw(stream, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    SockRef::from(&socket).attach_filter(&[DROP_ALL]).unwrap();
    tokio::spawn(async move { client.batch_execute("select pg_advisory_lock(1)").await });
    let locks = "select count(*) from pg_locks where locktype = 'advisory'";
    cluster.until_sql("m1", locks, "1");
    cluster.until_sql("m1", locks, "0");

    paused_for(25);
    assert_eq!(export.wait_with_output().unwrap().stdout.len(), 80_000_000);
}
