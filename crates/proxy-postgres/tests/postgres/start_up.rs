//! Session startup: the client gets the server's own responses, and its startup parameters apply on
//! every server.

use crate::common::*;
use sempre_wire::pg::write;
use std::net::SocketAddr;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// Reads messages as text, each prefixed with its type.
async fn hear(client: &mut TcpStream) -> Vec<String> {
    let mut heard = Vec::new();
    let read = async {
        let mut head = [0; 5];
        while client.read_exact(&mut head).await.is_ok() {
            let mut body = vec![0; u32::from_be_bytes(head[1..].try_into().unwrap()) as usize - 4];
            client.read_exact(&mut body).await.unwrap();
            let text = String::from_utf8_lossy(&body).replace('\0', "|");
            heard.push(format!("{}{text}", char::from(head[0])));
            if head[0] == b'Z' {
                break;
            }
        }
    };
    timeout(PATIENCE, read).await.expect("an answer");
    heard
}

/// The responses to a startup message with these parameters.
async fn begin(address: SocketAddr, asks: &[(&str, &str)]) -> (TcpStream, Vec<String>) {
    let mut client = TcpStream::connect(address).await.unwrap();
    let heard = begin_on(&mut client, 0, asks).await;
    (client, heard)
}

/// Like [`begin`], on an open connection and with protocol 3.`minor`.
async fn begin_on(client: &mut TcpStream, minor: u16, asks: &[(&str, &str)]) -> Vec<String> {
    let mut startup = Vec::new();
    let parameters = asks.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    write::startup(&mut startup, minor, parameters);
    client.write_all(&startup).await.unwrap();
    hear(client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_parameters_apply_on_the_next_primary() {
    let pair = pair();
    let server = SocketAddr::from(([127, 0, 0, 1], pair.old.port));
    let asks = [
        ("user", "postgres"),
        ("client_encoding", "LATIN1"),
        ("datestyle", "German, DMY"),
        ("timezone", "Asia/Tokyo"),
        ("search_path", "pg_catalog"),
        ("application_name", "by name"),
        ("options", "-c work_mem=3MB --lock-timeout=7s"),
    ];
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let told = |heard: Vec<String>| -> Vec<String> {
        // The cancel key differs per connection.
        heard.into_iter().filter(|message| !message.starts_with('K')).collect()
    };
    let want = told(begin(server, &asks).await.1);
    assert!(want.contains(&"SDateStyle|German, DMY|".into()), "{want:?}");
    // The second client logs in without a server.
    let (mut first, heard) = begin(routed.address, &asks).await;
    assert_eq!(told(heard), want);
    let (mut second, heard) = begin(routed.address, &asks).await;
    assert_eq!(told(heard), want);

    let sql = "select string_agg(name || '=' || setting, ' ' order by name) from pg_settings where name in \
               ('client_encoding', 'DateStyle', 'TimeZone', 'search_path', 'application_name', 'work_mem', 'lock_timeout')";
    let all = "DateStyle=German, DMY TimeZone=Asia/Tokyo application_name=by name \
               client_encoding=LATIN1 lock_timeout=7000 search_path=pg_catalog work_mem=3072";
    for client in [&mut first, &mut second] {
        client.write_all(&query(sql)).await.unwrap();
        assert!(hear(client).await[1].ends_with(all));
    }
    moves_to(&routed, &pair.new);
    for client in [&mut first, &mut second] {
        client.write_all(&query("show cluster_name")).await.unwrap();
        assert!(hear(client).await[1].ends_with("new"));
        // RESET also returns to the startup parameters.
        for before in ["select 1", "set work_mem = '9MB'; set datestyle = 'ISO'; reset all"] {
            client.write_all(&query(before)).await.unwrap();
            hear(client).await;
            client.write_all(&query(sql)).await.unwrap();
            let heard = hear(client).await;
            assert!(heard[1].ends_with(all), "{before}: {heard:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_client_gets_the_servers_error() {
    let old = Server::new("old");
    let server = SocketAddr::from(([127, 0, 0, 1], old.port));
    for sql in [
        "create role may_not nologin",
        "create role none_of_it login connection limit 0",
        "create database closed allow_connections false",
    ] {
        direct(&old).await.batch_execute(sql).await.unwrap();
    }
    let routed = Routed::proxy(table(1, Some(old.target())));
    // The source location of the error may be omitted.
    let words = |heard: Vec<String>| -> Vec<String> {
        let last = heard.last().cloned().unwrap_or_default();
        last.split('|')
            .filter(|field| !field.starts_with(['F', 'L', 'R']))
            .map(Into::into)
            .collect()
    };
    let postgres = ("user", "postgres");
    for asks in [
        &[("user", "nobody")][..],
        &[postgres, ("database", "none")],
        &[postgres, ("database", "closed")],
        &[("user", "may_not"), ("database", "postgres")],
        &[("user", "none_of_it"), ("database", "postgres")],
        &[postgres, ("nonsense", "1")],
        &[postgres, ("work_mem", "much")],
        &[postgres, ("client_encoding", "none")],
        &[postgres, ("role", "nobody")],
        &[postgres, ("options", "-c nonsense=1")],
        &[postgres, ("options", "-x")],
        &[postgres, ("replication", "maybe")],
        &[("user", "none_of_it"), ("replication", "true")],
        &[("database", "postgres")],
    ] {
        let want = words(begin(server, asks).await.1);
        assert!(want.contains(&"VFATAL".into()), "{asks:?}: {want:?}");
        assert_eq!(words(begin(routed.address, asks).await.1), want, "{asks:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_protocol_is_negotiated_down() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let (user, option) = (("user", "postgres"), ("_pq_.news", "1"));
    // The response has the version, and the number and names of the unknown options.
    for (minor, asks, told) in [
        (1, &[user][..], "v|\x03||||||"),
        (9999, &[user], "v|\x03|\x02||||"),
        (0, &[user, option], "v|\x03|||||\x01_pq_.news|"),
        (2, &[option, user], "v|\x03|\x02|||\x01_pq_.news|"),
    ] {
        let mut client = TcpStream::connect(routed.address).await.unwrap();
        let heard = begin_on(&mut client, minor, asks).await;
        assert_eq!(heard[0], told, "3.{minor} {asks:?}");
        client.write_all(&query("show cluster_name")).await.unwrap();
        let heard = hear(&mut client).await;
        assert!(heard[1].ends_with("old"), "3.{minor} {asks:?}: {heard:?}");
    }
}

/// Logs in with protocol 3.`minor`, which must be accepted. Returns the process id and the secret.
async fn cancel_key(client: &mut TcpStream, minor: u16) -> (u32, Vec<u8>) {
    let mut startup = Vec::new();
    write::startup(&mut startup, minor, [(&b"user"[..], &b"postgres"[..])]);
    client.write_all(&startup).await.unwrap();
    loop {
        let tag = client.read_u8().await.unwrap();
        let mut body = vec![0; client.read_u32().await.unwrap() as usize - 4];
        client.read_exact(&mut body).await.unwrap();
        assert_ne!(tag, b'v', "protocol 3.{minor} was not accepted");
        if tag == b'K' {
            assert_eq!(hear(client).await, ["ZI"]);
            return (u32::from_be_bytes(body[..4].try_into().unwrap()), body[4..].to_vec());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protocol_3_2_is_accepted_and_only_its_whole_key_cancels() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let admin = direct(&old).await;
    let sleeping = "select count(*)::text from pg_stat_activity \
                    where wait_event = 'PgSleep' and query = 'select pg_sleep(632)'";
    for (minor, length) in [(0, 4), (2, 32)] {
        let mut client = TcpStream::connect(routed.address).await.unwrap();
        let (process, secret) = timeout(PATIENCE, cancel_key(&mut client, minor)).await.unwrap();
        assert_eq!(secret.len(), length);
        client.write_all(&query("select pg_sleep(632)")).await.unwrap();
        // The first key is a prefix of the long secret, or the short secret with padding.
        let mut wrong = secret.clone();
        wrong.resize(if minor == 0 { 32 } else { 4 }, 0);
        until_answers(&admin, sleeping, "1").await;
        for key in [wrong, secret] {
            assert_eq!(simple(&admin, sleeping).await, "1");
            let mut request = Vec::new();
            write::cancel_request(&mut request, process, &key);
            let mut canceller = TcpStream::connect(routed.address).await.unwrap();
            canceller.write_all(&request).await.unwrap();
            // The router closes the connection after it has acted.
            assert_eq!(hear(&mut canceller).await, [""; 0]);
        }
        let heard = hear(&mut client).await;
        assert!(heard.iter().any(|message| message.contains("C57014")), "{heard:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gssapi_encryption_is_declined() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let mut client = TcpStream::connect(routed.address).await.unwrap();
    // GSSENCRequest.
    client.write_all(&[0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30]).await.unwrap();
    let answer = timeout(PATIENCE, client.read_u8()).await.expect("an answer");
    assert_eq!(answer.unwrap(), b'N');
    let heard = begin_on(&mut client, 0, &[("user", "postgres")]).await;
    assert_eq!(heard.last().unwrap(), "ZI", "{heard:?}");
}
