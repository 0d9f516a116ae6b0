//! Tests with MySQL servers. `SEMPRE_MYSQLD` must name a `mysqld` (8.4 or later). MySQL differs
//! from MariaDB in authentication and in session state reporting.

use crate::{
    common::{
        Routed, fail_over_to, stderr, stdout,
        tls::{served, trusting},
    },
    raw_client::read_packet,
    servers::{Client, one, program, routed_with, server_of, try_connect},
};
use sempre_proxy_mysql::MySqlSettings;
use sempre_route::{ClientTls, ServerTls};
use sempre_test_support::mysql::Server;
use sempre_wire::my::{Greeting, auth::CACHING_SHA2};
use std::{ops::Deref, sync::Arc};

/// Two servers.
pub async fn two() -> [MySql; 2] {
    let started = tokio::task::spawn_blocking(|| {
        let new = std::thread::spawn(|| MySql::new("new"));
        [MySql::new("old"), new.join().unwrap()]
    });
    started.await.unwrap()
}

/// A server. Stopped and removed when dropped.
pub struct MySql(Server);

impl Deref for MySql {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.0
    }
}

impl MySql {
    pub fn new(name: &'static str) -> Self {
        let options = [
            "--mysqlx=OFF",
            "--performance-schema=OFF",
            "--secure-file-priv=NULL",
            // As in a cluster.
            "--log-bin=binlog",
            "--gtid-mode=ON",
            "--enforce-gtid-consistency=ON",
        ];
        let server = Server::mysql(name, &options);
        let setup = "create user app@'%' identified by 'secret'; grant all on *.* to app@'%'; \
                     create user open@'%' identified by 'secret'; grant all on app.* to open@'%'; \
                     create database app";
        server.administer(setup);
        Self(server)
    }

    /// The file with the server's RSA public key.
    pub fn public_key(&self) -> String {
        self.path("data/public_key.pem").display().to_string()
    }
}

/// A router for the first server that trusts all of them. TLS clients also get TLS to the server.
pub fn before<const N: usize>(servers: [&MySql; N]) -> Routed {
    routed_with(encrypting(servers), servers[0].target())
}

fn encrypting<const N: usize>(servers: [&MySql; N]) -> MySqlSettings {
    let client_tls = ClientTls { config: Arc::new(served().0), always: true, required: false };
    let trusted = trusting(servers.map(|server| &server.certificate));
    MySqlSettings {
        client_tls: Some(client_tls),
        server_tls: ServerTls::AsClient(Arc::new(trusted)),
        ..MySqlSettings::default()
    }
}

const ENCRYPTED: [&str; 3] = ["--ssl", "-uapp", "-psecret"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
async fn session_with_caching_sha2_password_migrates() {
    let [old, new] = two().await;
    let client_tls = ClientTls { config: Arc::new(served().0), always: true, required: false };
    // A password received over TLS is not forwarded unencrypted.
    let open = MySqlSettings { client_tls: Some(client_tls), ..MySqlSettings::default() };
    let open = routed_with(open, old.target());
    let out = program("mariadb", open.address, &["--ssl", "-uapp", "-psecret"]).await;
    assert!(stderr(&out).contains("needs an encrypted connection"), "{out:?}");
    let routed = before([&old, &new]);
    let wrong = ["--ssl", "-uapp", "-pwrong", "-e", "select 1"];
    let out = program("mariadb", routed.address, &wrong).await;
    assert!(stderr(&out).contains("ERROR 1045"), "{out:?}");
    // The second time, the server has cached the password and uses fast authentication.
    for _ in 0..2 {
        let arguments = ["--ssl", "-uapp", "-psecret", "-N", "-e", "select @@report_host"];
        assert_eq!(stdout(&program("mariadb", routed.address, &arguments).await), "old");
    }
    let mut client = Client::new(routed.address, &ENCRYPTED);
    let sets = "set @n = 5, @t = 'text', time_zone = '+03:00'; select @@report_host";
    assert_eq!(client.ask(sets), "old");
    // Without TLS, the first client encrypts its password although the server would accept a proof.
    // The second sends only a proof.
    drop(try_connect(old.address(), "open").await.unwrap());
    let mut plain = Vec::new();
    for _ in 0..2 {
        let out = program("mariadb", routed.address, &["--skip-ssl", "-uopen", "-pwrong"]).await;
        assert!(!out.status.success(), "{out:?}");
        plain.push(try_connect(routed.address, "open").await.unwrap());
    }
    fail_over_to(&routed, new.target());
    for client in &mut plain {
        assert_eq!(server_of(client).await, "new");
    }
    let asks = "select @@report_host, @n + 1, @t, @@time_zone";
    assert_eq!(client.ask(asks), "new\t6\ttext\t+03:00");
    assert!(client.leaves());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
async fn a_client_that_encrypts_is_encrypted_up_to_mysql() {
    let server = MySql::new("only");
    let routed = before([&server]);
    server.administer("create user strict@'%' identified by 'secret' require ssl");
    let arguments = ["--ssl", "-ustrict", "-psecret", "-N", "-e", "select user()"];
    assert_eq!(stdout(&program("mariadb", routed.address, &arguments).await), "strict@127.0.0.1");
    let mut plain = try_connect(routed.address, "app").await.unwrap();
    assert_eq!(one(&mut plain, "select user()").await, "app@127.0.0.1");
    let refused = try_connect(routed.address, "strict").await.unwrap_err();
    assert!(refused.to_string().contains("1045"), "{refused}");

    // Threads of MariaDB's client library sometimes fail if they must load this plugin during a
    // login.
    let mut client = tokio::net::TcpStream::connect(routed.address).await.unwrap();
    assert_eq!(Greeting::decode(&read_packet(&mut client).await).unwrap().plugin, CACHING_SHA2);
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MySQL"]
    async fn mysql_transaction_begins_on_server_of_first_statement() {
        let servers = two().await;
        let routed = before(servers.each_ref());
        let [old, new] = servers.each_ref().map(|server| server.target());
        let mut client = Client::new(routed.address, &ENCRYPTED);
        assert_eq!(client.ask("select @@report_host"), "old");
        fail_over_to(&routed, new.clone());
        assert_eq!(client.ask("create table app.b (a int); select @@report_host"), "new");
        fail_over_to(&routed, old);
        assert_eq!(client.ask("select @@report_host; begin"), "old");
        fail_over_to(&routed, new);
        let rolls_back = "insert into app.b values (1); rollback; select count(*) from app.b";
        assert_eq!(client.ask(rolls_back), "0");
        assert_eq!(client.ask("select @@report_host"), "new");
        assert!(client.leaves());
    }
}
