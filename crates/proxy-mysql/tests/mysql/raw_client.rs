//! Tests with misbehaving and unusual clients.

use crate::{common::PATIENCE, servers::*};
use mysql_async::prelude::Queryable;
use sempre_wire::my::{
    First, Greeting, Head, Login, ResponseKind,
    auth::{NATIVE, NativeKey},
    capability, command, packet,
};
use std::net::SocketAddr;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// One packet's payload.
pub async fn read_packet(stream: &mut TcpStream) -> Vec<u8> {
    let mut head = [0; packet::HEAD];
    timeout(PATIENCE, stream.read_exact(&mut head)).await.expect("an answer").unwrap();
    let mut payload = vec![0; Head::read(&head).unwrap().length];
    stream.read_exact(&mut payload).await.unwrap();
    payload
}

pub fn packet(mut sequence: u8, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    packet::write(&mut out, &mut sequence, payload);
    out
}

/// Logs in through the router with hand-built packets.
pub async fn raw(address: SocketAddr) -> TcpStream {
    let (stream, offered) = raw_with(address, 0).await;
    assert_eq!(offered & (capability::COMPRESS | capability::SSL), 0);
    stream
}

/// Like `raw`, with `more` capabilities and any address. Also returns the offered capabilities.
pub async fn raw_with(address: SocketAddr, more: u64) -> (TcpStream, u64) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let greeting = Greeting::decode(&read_packet(&mut stream).await).unwrap();
    let login = Login {
        capabilities: capability::MYSQL
            | capability::PROTOCOL_41
            | capability::SECURE_CONNECTION
            | capability::PLUGIN_AUTH
            | capability::DEPRECATE_EOF
            | more,
        payload_max: 1 << 24,
        charset: 45,
        user: USER.into(),
        proof: NativeKey::of(PASSWORD.as_bytes()).proof(&greeting.scramble),
        plugin: NATIVE.to_vec(),
        ..Login::default()
    };
    assert!(matches!(First::decode(&login.encode()), Ok(First::Login(_))));
    stream.write_all(&packet(1, &login.encode())).await.unwrap();
    assert_eq!(read_packet(&mut stream).await[0], 0);
    (stream, greeting.capabilities)
}

/// The rows of a result of one column.
pub async fn rows(stream: &mut TcpStream) -> Vec<Vec<u8>> {
    assert_eq!(read_packet(stream).await, [1]);
    read_packet(stream).await;
    let mut rows = Vec::new();
    loop {
        match read_packet(stream).await {
            end if end[0] == 0xFE => return rows,
            row => rows.push(row),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_commands_are_answered_in_order() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let mut client = raw(routed.address).await;
    let query = |text: &str| packet(0, &[&[command::QUERY], text.as_bytes()].concat());
    let prepare = |text: &str| packet(0, &[&[command::PREPARE], text.as_bytes()].concat());
    // The special ID of the most recently prepared statement.
    let execute = packet(0, &[command::EXECUTE, 255, 255, 255, 255, 0, 1, 0, 0, 0]);
    let all = [query("select 'one'"), prepare("select 'two'"), execute.clone(), query("do 1")];
    client.write_all(&all.concat()).await.unwrap();
    assert_eq!(rows(&mut client).await, [b"\x03one"]);
    assert_eq!(read_packet(&mut client).await[0], 0);
    read_packet(&mut client).await;
    assert_eq!(rows(&mut client).await, [b"\0\0\x03two"]);
    assert_eq!(read_packet(&mut client).await[0], 0);
    // After a failed prepare, that ID does not refer to an earlier statement.
    client.write_all(&[prepare("select nothing"), execute].concat()).await.unwrap();
    for _ in 0..2 {
        assert_eq!(read_packet(&mut client).await[0], 0xFF);
    }
    // An unsupported command is refused, and the session continues.
    let dump = 0x12;
    assert_eq!(ResponseKind::of(dump), None);
    client.write_all(&packet(0, &[dump, 4, 0, 0, 0])).await.unwrap();
    assert_eq!(read_packet(&mut client).await[0], 0xFF);
    client.write_all(&query("select 'still there'")).await.unwrap();
    assert_eq!(rows(&mut client).await, [b"\x0bstill there"]);
}

/// The pipelined execute must not run the statement that was prepared earlier.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_prepare_does_not_execute_earlier_statement() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let (mut reads, mut drops, mut kills) = tokio::join!(old.direct(), old.direct(), old.direct());
    reads.query_drop("create table late (a int)").await.unwrap();
    reads.query_drop("begin").await.unwrap();
    reads.query_drop("select a from late").await.unwrap();
    let drop_it = "drop table late";
    let dropped = tokio::spawn(async move { drops.query_drop(drop_it).await });
    old.until_blocked(drop_it).await;

    let mut client = raw(routed.address).await;
    let prepare = |text: &str| packet(0, &[&[command::PREPARE], text.as_bytes()].concat());
    let execute = packet(0, &[command::EXECUTE, 255, 255, 255, 255, 0, 1, 0, 0, 0]);
    client.write_all(&prepare("do 1")).await.unwrap();
    assert_eq!(read_packet(&mut client).await[0], 0);
    let late = "select a from app.late";
    client.write_all(&[prepare(late), execute].concat()).await.unwrap();
    old.until_blocked(late).await;
    let whose = "select id from information_schema.processlist where locate";
    let connection = one(&mut kills, &format!("{whose}('{late}', info) = 1")).await;
    kills.query_drop(format!("kill query {connection}")).await.unwrap();
    for _ in 0..2 {
        assert_eq!(read_packet(&mut client).await[0], 0xFF);
    }
    reads.query_drop("rollback").await.unwrap();
    dropped.await.unwrap().unwrap();
}

/// Command-line clients use these commands for column name completion and for `status`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn field_list_and_statistics_are_forwarded() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let mut client = raw(routed.address).await;
    client.write_all(&packet(0, &[&[command::INIT_DB], &b"app"[..]].concat())).await.unwrap();
    assert_eq!(read_packet(&mut client).await[0], 0);
    let (columns, statistics) = (4_u8, 9_u8);
    client.write_all(&packet(0, &[&[columns], &b"t\0"[..]].concat())).await.unwrap();
    for name in ["id", "what"] {
        let column = read_packet(&mut client).await;
        assert!(String::from_utf8_lossy(&column).contains(name), "{column:?}");
    }
    assert_eq!(read_packet(&mut client).await[0], 0xFE);
    client.write_all(&packet(0, &[statistics])).await.unwrap();
    assert!(read_packet(&mut client).await.starts_with(b"Uptime: "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protocol_violations_close_the_connection() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    for output in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 64], &[255; 64], &packet(1, &[7; 40]), b""]
    {
        let mut client = TcpStream::connect(routed.address).await.unwrap();
        read_packet(&mut client).await;
        client.write_all(output).await.unwrap();
        client.shutdown().await.unwrap();
        let mut rest = Vec::new();
        // The connection may be reset instead.
        let _ = timeout(PATIENCE, client.read_to_end(&mut rest)).await.expect("it ends");
    }
    // A client that disconnects in the middle of a command leaves nothing on the server.
    let mut client = raw(routed.address).await;
    let half =
        packet(0, &[&b"\x03insert into app.t (what) values ('"[..], &[b'x'; 900_000]].concat());
    client.write_all(&half[..half.len() - 10]).await.unwrap();
    drop(client);
    let mut other = connect(routed.address).await;
    assert_eq!(server_of(&mut other).await, "old");
    drop(other);
    crate::common::until("they are all gone", || routed.stats().open == 0).await;
}
