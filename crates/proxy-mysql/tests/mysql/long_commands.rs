//! Tests of long commands and of parameters sent as long data.

use crate::{
    common::{PATIENCE, fail_over_to},
    raw_client::{packet, raw, read_packet},
    servers::*,
};
use mysql_async::prelude::Queryable;
use sempre_wire::my::{
    Failure,
    code::{DEADLOCK, UNKNOWN_STATEMENT},
    command,
};
use std::net::SocketAddr;
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};

/// A client with a prepared statement whose only parameter is sent as long data.
struct LongDataClient {
    stream: TcpStream,
    statement: [u8; 4],
}

impl LongDataClient {
    async fn new(address: SocketAddr, sql: &str) -> Self {
        let mut stream = raw(address).await;
        let prepare = [&[command::PREPARE], sql.as_bytes()].concat();
        stream.write_all(&packet(0, &prepare)).await.unwrap();
        let prepared = read_packet(&mut stream).await;
        assert_eq!(prepared[0], 0);
        // The parameter's description.
        read_packet(&mut stream).await;
        Self { stream, statement: [1, 2, 3, 4].map(|at| prepared[at]) }
    }

    /// Sends a command and returns its error number, if it fails.
    async fn send(&mut self, command: &[u8]) -> Result<(), u16> {
        self.stream.write_all(&packet(0, command)).await.unwrap();
        let output = read_packet(&mut self.stream).await;
        Failure::decode(&output).map_or(Ok(()), |failure| Err(failure.code))
    }

    async fn query(&mut self, sql: &str) -> Result<(), u16> {
        self.send(&[&[command::QUERY], sql.as_bytes()].concat()).await
    }

    /// Sends a part. It has no response, so a ping confirms that it was forwarded.
    async fn part(&mut self, part: &str) {
        let parameter = [0_u8, 0];
        let output = [&[command::SEND_LONG_DATA], &self.statement[..], &parameter, part.as_bytes()];
        self.stream.write_all(&packet(0, &output.concat())).await.unwrap();
        assert_eq!(self.send(&[command::PING]).await, Ok(()));
    }

    async fn run(&mut self) -> Result<(), u16> {
        // No cursor, one iteration, not NULL, type BLOB.
        let how = [0_u8, 1, 0, 0, 0, 0, 1, 0xFC, 0];
        self.send(&[&[command::EXECUTE], &self.statement[..], &how].concat()).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_data_arrives_completely_or_fails() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut client =
        LongDataClient::new(routed.address, "insert into app.t (what) values (?)").await;
    for (begin, next) in [("do 1", &pair.new), ("begin", &pair.old)] {
        assert_eq!(client.query(begin).await, Ok(()));
        client.part("cut in ").await;
        fail_over_to(&routed, next.target());
        client.part("two").await;
        assert_eq!(client.run().await, Err(DEADLOCK), "{begin}");
        assert_eq!(client.query("begin").await, Ok(()));
        client.part("cut in ").await;
        client.part("two").await;
        assert_eq!(client.run().await, Ok(()));
        assert_eq!(client.query("commit").await, Ok(()));
    }
    for server in [&pair.old, &pair.new] {
        let mut direct = server.direct().await;
        let rows = "select group_concat(what) from t where what like 'cut%' or what like '%two'";
        assert_eq!(one(&mut direct, rows).await, "cut in two");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_switchover_waits_for_the_rest_of_a_parameter() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let mut client =
        LongDataClient::new(routed.address, "insert into app.t (what) values (?)").await;
    let mut idle = connect(routed.address).await;
    let connection = one(&mut idle, "select connection_id()").await;
    client.part("all in ").await;
    routed.change(|table| table.draining = true);
    old.until_left(&connection).await;
    client.part("one").await;
    assert_eq!(client.run().await, Ok(()));
    let mut direct = old.direct().await;
    assert_eq!(one(&mut direct, "select count(*) from t where what = 'all in one'").await, "1");
}

/// The router buffers only the beginning of the command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_command_is_not_run_again() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut client = connect(routed.address).await;
    // Nothing would be committed, so a short command would be replayed.
    client.query_drop("set autocommit = 0").await.unwrap();
    let begins = "select sleep(64), length('";
    let long = format!("{begins}{}')", "x".repeat(500_000));
    let runs = tokio::spawn(async move { (client.query_drop(long).await, client) });
    pair.old.until_running(begins).await;
    fail_over_to(&routed, pair.new.target());
    let (result, mut client) = timeout(PATIENCE, runs).await.expect("an answer").unwrap();
    assert_eq!(code(result).0, DEADLOCK);
    assert_eq!(server_of(&mut client).await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_text_is_not_prepared_again_in_part() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut client = connect(routed.address).await;
    let sum = format!("select 1{}+ 1", " ".repeat(300_000));
    let sum = client.prep(sum.as_str()).await.unwrap();
    let two: Option<u8> = client.exec_first(&sum, ()).await.unwrap();
    assert_eq!(two, Some(2));
    fail_over_to(&routed, pair.new.target());
    assert_eq!(code(client.exec_drop(&sum, ()).await).0, UNKNOWN_STATEMENT);
}
