//! The router's use of the local database's Unix socket.

use crate::common::cluster::{Cluster, data, query};
use tokio_postgres::NoTls;

#[test]
fn router_uses_local_socket_when_access_rules_allow() {
    let mut cluster = Cluster::formed(vec![data("m1")], &[]);
    let (routed, direct) =
        (cluster.member("m1").read_write() + "&sslmode=disable", cluster.member("m1").direct());
    let way = "select coalesce(host(client_addr), 'socket') from pg_stat_activity \
               where pid = pg_backend_pid()";
    assert_eq!(query(&routed, way).unwrap(), "socket");
    assert_ne!(query(&direct, way).unwrap(), "socket");

    // A user that only the socket rejects still connects over TCP.
    cluster.add_hba(r#""local all ann reject""#);
    let loaded = "select pg_conf_load_time() > (pg_stat_file(current_setting('hba_file'))).modification \
                  and exists (select from pg_hba_file_rules where user_name = '{ann}')";
    cluster.until("the line counts", |_| (query(&direct, loaded).ok()? == "t").then_some(()));
    query(&direct, "create role ann login").unwrap();
    let ann = routed.replace("postgres@", "ann@");
    for _ in 0..2 {
        assert_ne!(query(&ann, way).unwrap(), "socket");
    }

    // When the member stops, connected clients receive the reason.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let connected = runtime.block_on(tokio_postgres::connect(&routed, NoTls));
    let (_client, connection) = connected.unwrap();
    let connection = runtime.spawn(connection);
    cluster.stop("m1");
    let error = runtime.block_on(connection).unwrap().unwrap_err();
    let said = error.as_db_error().unwrap_or_else(|| panic!("{error:?}"));
    assert!(said.message().contains("the router is shutting down"), "{said:?}");
}
