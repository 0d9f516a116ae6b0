//! Password and TLS logins: the client authenticates once, and the router logs in to every server.

use crate::common::*;
use sempre_proxy_postgres::{Credentials, ProxySettings, StoredPassword};
use sempre_route::{ClientTls, Mode, PoolSettings};
use sempre_wire::pg::{scram, write};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// The verifiers of a server, read from it.
struct FromServer(tokio_postgres::Client);

#[async_trait::async_trait]
impl Credentials for FromServer {
    async fn verifier(&self, user: &str) -> Result<Option<StoredPassword>, String> {
        let sql = "select rolpassword from pg_authid where rolname = $1";
        let row = self.0.query_opt(sql, &[&user]).await.map_err(|error| error.to_string())?;
        Ok(row.and_then(|row| {
            Some(StoredPassword { verifier: row.get::<_, Option<_>>(0)?, can_log_in: true })
        }))
    }
}

/// A primary and its standby, with users of every kind.
fn servers() -> (Server, Server) {
    let primary = Server::new("first");
    let users = "set password_encryption = 'scram-sha-256'; create role by_scram login password 'secret'; \
                 set password_encryption = 'md5'; create role by_md5 login password 'secret'; \
                 set password_encryption = 'scram-sha-256'; create role by_clear login password 'secret'; \
                 create role no_scram login password 'md5d8578edf8458ce06fbc5bb76a58c5ca4'";
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { direct(&primary).await.batch_execute(users).await.unwrap() });
    let hba = "host all postgres 127.0.0.1/32 trust\nhost replication all 127.0.0.1/32 trust\n\
               host all by_md5 127.0.0.1/32 md5\nhost all by_clear 127.0.0.1/32 password\n\
               host all all 127.0.0.1/32 scram-sha-256\n";
    primary.write("pg_hba.conf", hba);
    runtime.block_on(async {
        direct(&primary).await.batch_execute("select pg_reload_conf()").await.unwrap();
    });
    let standby = Server::standby("second", &primary);
    (primary, standby)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_authentication_logs_in_to_every_server() {
    let (primary, standby) = tokio::task::spawn_blocking(servers).await.unwrap();
    let client_tls = ClientTls { always: true, ..tls::offered().0 };
    let settings = ProxySettings {
        client_tls: Some(client_tls),
        credentials: Some(Arc::new(FromServer(direct(&primary).await))),
        ..ProxySettings::default()
    };
    let routed = Routed::start_in(settings, Mode::ReadWrite, table(1, Some(primary.target())));
    let dsn = |user: &str, password: &str, sslmode: &str| {
        dsn(routed.address, sslmode).replace("user=postgres", &format!("user={user}"))
            + &format!(" password={password}")
    };
    let mut sessions = Vec::new();
    for user in ["by_scram", "by_md5", "by_clear"] {
        for sslmode in ["disable", "require"] {
            let out = psql(&dsn(user, "secret", sslmode), "select current_user").await;
            assert_eq!(stdout(&out), user, "{sslmode}");
            let wrong = stderr(&psql(&dsn(user, "wrong", sslmode), "select 1").await);
            let said = format!("FATAL:  password authentication failed for user \"{user}\"");
            assert!(wrong.contains(&said), "{wrong}");
        }
        sessions.push((user, connect(&dsn(user, "secret", "disable")).await.unwrap().0));
    }
    // Channel binding to the router's certificate prevents a man-in-the-middle attack.
    for (required, password, said) in [
        ("require", "secret", "by_scram"),
        ("disable", "secret", "by_scram"),
        ("require", "wrong", ""),
    ] {
        let bound = dsn("by_scram", password, "require") + " channel_binding=" + required;
        let out = psql(&bound, "select current_user").await;
        match said {
            "" => assert!(stderr(&out).contains("password authentication failed"), "{out:?}"),
            said => assert_eq!(stdout(&out), said, "{required}"),
        }
    }
    // A nonexistent user gets the same error.
    for sslmode in ["disable", "require"] {
        let wrong = stderr(&psql(&dsn("nobody", "secret", sslmode), "select 1").await);
        assert!(wrong.contains("password authentication failed for user \"nobody\""), "{wrong}");
    }
    // The client sees the router's certificate, not that of PostgreSQL.
    let tls = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
    assert_eq!(stdout(&psql(&dsn("by_scram", "secret", "require"), tls).await), "f");
    // The router logs in to the next server without asking the clients again.
    direct(&standby).await.batch_execute("select pg_promote()").await.unwrap();
    until_answers(&direct(&standby).await, "select pg_is_in_recovery()", "f").await;
    moves_to(&routed, &standby);
    for (user, session) in &sessions {
        assert_eq!(server_of(session).await, "second");
        assert_eq!(simple(session, "select current_user").await, *user);
    }
}

/// A client that authenticates step by step, so that events can happen in between.
struct Slow {
    stream: TcpStream,
    scram: scram::Client,
}

impl Slow {
    async fn begin(address: SocketAddr, user: &str) -> Self {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let mut startup = Vec::new();
        let asks = [("user", user), ("database", "postgres")];
        write::startup(&mut startup, 0, asks.map(|(a, b)| (a.as_bytes(), b.as_bytes())));
        stream.write_all(&startup).await.unwrap();
        Self { stream, scram: scram::Client::new([7; 18], scram::ClientBinding::None) }
    }

    /// The next message, without its authentication request code.
    async fn hears(&mut self, tag: u8) -> Vec<u8> {
        let read = async {
            let mut head = [0; 5];
            self.stream.read_exact(&mut head).await.unwrap();
            let length = u32::from_be_bytes(head[1..].try_into().unwrap()) as usize;
            let mut body = vec![0; length - 4];
            self.stream.read_exact(&mut body).await.unwrap();
            assert_eq!(head[0], tag, "{}", String::from_utf8_lossy(&body));
            body.split_off(4.min(body.len()))
        };
        tokio::time::timeout(PATIENCE, read).await.expect("an answer")
    }

    async fn says(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut out = Vec::new();
        write(&mut out);
        self.stream.write_all(&out).await.unwrap();
    }

    async fn says_first(&mut self) {
        let (mechanism, first) = (self.scram.mechanism(), self.scram.first().to_vec());
        self.says(|out| write::sasl_initial_response(out, mechanism, &first)).await;
    }

    async fn proves(&mut self, password: &str) {
        let first = self.hears(b'R').await;
        let secret = scram::Secret::Password(password.as_bytes());
        let answer = self.scram.answer(&first, secret).unwrap();
        self.says(|out| write::sasl_response(out, &answer)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_lost_while_a_client_logs_in_is_not_noticed() {
    let (primary, standby) = tokio::task::spawn_blocking(servers).await.unwrap();
    let settings = ProxySettings {
        credentials: Some(Arc::new(FromServer(direct(&standby).await))),
        ..ProxySettings::default()
    };
    let style = settings;
    let routed = Routed::start_in(style, Mode::ReadWrite, table(1, Some(primary.target())));
    let moves_to = async |server: &Server| {
        routed.change(|table| {
            table.generation = table.generation.next();
            table.cut_below = table.generation;
            table.primary = Some(server.target());
        });
        let (other, _connection) = connect(&routed.plain()).await.unwrap();
        assert_eq!(server_of(&other).await, server.name);
    };
    for (said_before, to) in [(false, &standby), (true, &primary)] {
        let mut client = Slow::begin(routed.address, "by_scram").await;
        client.hears(b'R').await;
        if said_before {
            client.says_first().await;
            moves_to(to).await;
        } else {
            moves_to(to).await;
            client.says_first().await;
        }
        client.proves("secret").await;
        for _ in ["the server's proof", "welcome"] {
            client.hears(b'R').await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_client_times_out_during_login() {
    let (primary, _standby) = tokio::task::spawn_blocking(servers).await.unwrap();
    // The password `secret` with one iteration, so that a real client spends no time on hashing.
    let cheap = "alter role by_scram password 'SCRAM-SHA-256$1:c2FsdA==$\
                 wN56iZgRmJc8bLR+mwOwuVJuCvu3CIrVguKdgdp7J6s=:\
                 ywJYVz0nm/y3tcyI3qXB89hBjaX1PJEJLUzrN3+/5aM='";
    direct(&primary).await.batch_execute(cheap).await.unwrap();
    let settings = ProxySettings {
        credentials: Some(Arc::new(FromServer(direct(&primary).await))),
        password_timeout: Duration::from_secs(3),
        ..ProxySettings::default()
    };
    let style = settings;
    let routed = Routed::start_in(style, Mode::ReadWrite, table(1, Some(primary.target())));
    // The first login uses a server connection. The second uses the login cache.
    for _ in 0..2 {
        let falls_silent = async |says_first| {
            let mut client = Slow::begin(routed.address, "by_scram").await;
            client.hears(b'R').await;
            if says_first {
                client.says_first().await;
                client.hears(b'R').await;
            }
            assert_eq!(all(&mut client.stream).await, "");
        };
        tokio::join!(falls_silent(false), falls_silent(true));
        until("all gone", || routed.stats().open == 0).await;
        let dsn = routed.plain().replace("user=postgres", "user=by_scram password=secret");
        assert_eq!(simple(&connect(&dsn).await.unwrap().0, "select 1").await, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salt_does_not_reveal_which_users_exist() {
    let (primary, standby) = tokio::task::spawn_blocking(servers).await.unwrap();
    let settings = ProxySettings {
        credentials: Some(Arc::new(FromServer(direct(&standby).await))),
        ..ProxySettings::default()
    };
    let style = settings;
    let routed = Routed::start_in(style, Mode::ReadWrite, table(1, Some(primary.target())));
    // A user with another kind of password is indistinguishable too.
    for user in ["by_scram", "nobody", "somebody", "no_scram"] {
        let mut shown = Vec::new();
        let address = |server: &Server| SocketAddr::from(([127, 0, 0, 1], server.port));
        for address in [address(&primary), address(&standby), routed.address, routed.address] {
            let mut client = Slow::begin(address, user).await;
            let mechanisms = client.hears(b'R').await;
            client.says_first().await;
            let first = String::from_utf8(client.hears(b'R').await).unwrap();
            let (_nonce, salt) = first.split_once(',').unwrap();
            shown.push((mechanisms, salt.to_owned()));
        }
        assert!(shown.iter().all(|one| *one == shown[0]), "{user}: {shown:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_logins_use_few_server_connections() {
    let (primary, _standby) = tokio::task::spawn_blocking(servers).await.unwrap();
    direct(&primary).await.batch_execute("alter role by_scram connection limit 10").await.unwrap();
    let settings = ProxySettings {
        credentials: Some(Arc::new(FromServer(direct(&primary).await))),
        pool: PoolSettings { size: 2, ..PoolSettings::default() },
        ..ProxySettings::default()
    };
    let routed = Routed::start_in(settings, Mode::ReadWrite, table(1, Some(primary.target())));
    let dsn = routed.plain().replace("user=postgres", "user=by_scram password=secret");
    let crowd: Vec<_> = (0..60)
        .map(|_| {
            let dsn = dsn.clone();
            tokio::spawn(async move {
                let (client, _connection) = connect(&dsn).await.unwrap();
                simple(&client, "select 1").await
            })
        })
        .collect();
    for one in crowd {
        assert_eq!(one.await.unwrap(), "1");
    }
}
