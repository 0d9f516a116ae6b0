//! TLS between clients and the proxy, and between the proxy and servers.

use crate::common::{
    PATIENCE, PostgresRouter, Routed, Server, connect, dsn, moves_to, pair, program, psql,
    server_of, startup, stderr, stdout, table,
    tls::{NAME, as_client, offered, trusting},
};
use sempre_proxy_postgres::{ALPN, ProxySettings};
use sempre_route::{ClientTls, Mode};
use std::sync::Arc;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;

const SSL: &str = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_tls_mode_applies_up_to_the_server() {
    let pair = pair();
    let settings = ProxySettings {
        client_tls: Some(offered().0),
        server_tls: as_client(),
        ..ProxySettings::default()
    };
    let routed = Routed::start_in(settings, Mode::ReadWrite, table(1, Some(pair.old.target())));
    // Alternate, to show that an encrypted connection is not reused for an unencrypted client.
    for _ in 0..2 {
        for (sslmode, ssl) in [("require", "t"), ("prefer", "t"), ("disable", "f")] {
            assert_eq!(stdout(&psql(&dsn(routed.address, sslmode), SSL).await), ssl, "{sslmode}");
        }
    }
    // Encrypted sessions are migrated like others.
    let carried = dsn(routed.address, "require");
    // A DO block is not replayed.
    let sql = "do 'begin perform pg_sleep(603); end'";
    let session = tokio::spawn(async move { psql(&carried, sql).await });
    crate::common::until_running(&pair.old, sql).await;
    moves_to(&routed, &pair.new);
    let said = session.await.unwrap();
    assert!(stderr(&said).contains("ERROR"), "the statement is lost: {said:?}");
    assert!(!stderr(&said).contains("connection"), "the session is not: {said:?}");

    // Replication works too: a command, and a base backup with streamed WAL.
    for (sslmode, words) in [("require", "true"), ("require", "database"), ("disable", "true")] {
        let dsn = format!("{} replication={words}", dsn(routed.address, sslmode));
        let identified = stdout(&psql(&dsn, "IDENTIFY_SYSTEM").await);
        assert_eq!(identified.split('|').count(), 4, "{sslmode} {words}: {identified}");
    }
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("copy");
    for (name, arguments) in [
        ("pg_basebackup", &["-d", &dsn(routed.address, "require"), "-c", "fast", "-D"][..]),
        ("pg_verifybackup", &[]),
    ] {
        let mut command = tokio::process::Command::new(program(name));
        let said = command.args(arguments).arg(&copy).output().await.unwrap();
        assert!(said.status.success(), "{said:?}");
    }

    // The client is told when TLS is not offered.
    routed.change(|table| table.limits.client_tls = false);
    let refused = stderr(&psql(&dsn(routed.address, "require"), SSL).await);
    assert!(refused.contains("server does not support SSL"), "{refused}");
    assert_eq!(stdout(&psql(&dsn(routed.address, "prefer"), SSL).await), "f");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_tls_passes_through() {
    let old = Server::new("old");
    for client_tls in [None, Some(offered().0)] {
        let settings = ProxySettings { client_tls, ..ProxySettings::default() };
        let mut table = table(1, Some(old.target()));
        table.limits.database_tls = true;
        let routed = Routed::start_in(settings, Mode::ReadWrite, table);
        for (sslmode, ssl) in [("require", "t"), ("prefer", "t"), ("disable", "f")] {
            assert_eq!(stdout(&psql(&dsn(routed.address, sslmode), SSL).await), ssl, "{sslmode}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_tls_requires_alpn() {
    let old = Server::new("old");
    let (offered, certificate) = offered();
    let client_tls = ClientTls { always: true, required: true, ..offered };
    let settings = ProxySettings { client_tls: Some(client_tls), ..ProxySettings::default() };
    let mut table = table(1, Some(old.target()));
    table.limits.client_tls = false;
    let routed = Routed::start_in(settings, Mode::ReadWrite, table);
    let mut startup = Vec::new();
    let parameters = [("user", "postgres"), ("database", "postgres")];
    sempre_wire::pg::write::startup(
        &mut startup,
        0,
        parameters.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())),
    );
    for named in [true, false] {
        let mut config = trusting([&certificate]);
        if named {
            config.alpn_protocols = vec![ALPN.to_vec()];
        }
        let tcp = TcpStream::connect(routed.address).await.unwrap();
        let name = NAME.try_into().unwrap();
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap();
        stream.write_all(&startup).await.unwrap();
        let mut answer = [0];
        match stream.read_exact(&mut answer).await {
            Ok(_) => assert!(named && answer[0] == b'R', "{answer:?}"),
            // Like PostgreSQL, the router closes a direct TLS connection without ALPN.
            Err(_) => assert!(!named),
        }
    }
    let refused = stderr(&psql(&dsn(routed.address, "disable"), SSL).await);
    assert!(refused.contains("FATAL"), "{refused}");
    // These bytes only begin like TLS.
    let mut tcp = TcpStream::connect(routed.address).await.unwrap();
    tcp.write_all(&[0x16, 3, 1, 0xff, 0xff, 1, 2, 3]).await.unwrap();
    tcp.shutdown().await.unwrap();
    let mut rest = Vec::new();
    let _ = tcp.read_to_end(&mut rest).await;
    assert!(routed.stats().malformed >= 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_in_place_of_a_handshake_ends_that_connection_only() {
    let old = Server::new("old");
    let settings = ProxySettings {
        client_tls: Some(offered().0),
        server_tls: as_client(),
        ..ProxySettings::default()
    };
    let table = table(1, Some(old.target()));
    let routed = Routed::start_in(settings, Mode::ReadWrite, table);
    let (other, _connection) = connect(&routed.plain()).await.unwrap();
    let mut asks = Vec::new();
    sempre_wire::pg::write::ssl_request(&mut asks);
    // The last client continues as if the response had been `N`.
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 64], &startup()] {
        let mut client = TcpStream::connect(routed.address).await.unwrap();
        client.write_all(&asks).await.unwrap();
        let answer = timeout(PATIENCE, client.read_u8()).await.expect("an answer");
        assert_eq!(answer.unwrap(), b'S');
        client.write_all(garbage).await.unwrap();
        // At most a TLS alert arrives. The connection may be reset, because input was left unread.
        let mut rest = Vec::new();
        let _ = timeout(PATIENCE, client.read_to_end(&mut rest)).await.expect("the end");
        assert!(!rest.contains(&b'R'), "{rest:?}");
    }
    crate::common::until("all are counted", || routed.stats().malformed == 3).await;
    assert_eq!(server_of(&other).await, "old");
    assert_eq!(stdout(&psql(&dsn(routed.address, "require"), SSL).await), "t");
}
