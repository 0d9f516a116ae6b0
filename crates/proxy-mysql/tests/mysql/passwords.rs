//! Tests of authentication, and of which logins can be repeated on another server.

use crate::{
    common::{
        Routed, fail_over_to, stderr, stdout, table,
        tls::{served, trusting},
    },
    servers::*,
};
use mysql_async::{Conn, OptsBuilder, prelude::Queryable};
use sempre_proxy_mysql::{Account, Accounts, MySqlSettings};
use sempre_route::{ClientTls, Mode, ServerTls, Threads};
use std::sync::Arc;

/// Returns whether the server connection is encrypted.
const CIPHER: &str = "select variable_value <> '' from information_schema.session_status \
                      where variable_name = 'Ssl_cipher'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_password_gets_the_servers_error() {
    let old = MariaDb::new("old");
    for routed in [routed(&old), routed_with(MySqlSettings::default(), old.target())] {
        for user in ["app", "nobody", "signing"] {
            let user = format!("-u{user}");
            let arguments = [&user, "-pwrong", "-e", "select 1"];
            let out = program("mariadb", routed.address, &arguments).await;
            assert!(stderr(&out).contains("ERROR 1045 (28000): Access denied for user"), "{out:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_timeout_on_full_server_reports_connection_limit() {
    let server = tokio::task::spawn_blocking(|| MariaDb::new("full")).await.unwrap();
    let seen = routed_with(MySqlSettings::default(), server.target());
    let mut clients = vec![connect(seen.address).await];
    clients[0].query_drop("set global max_connections = 10").await.unwrap();
    // The server reserves one more connection for an administrator.
    while clients.len() < 11 {
        clients.extend(try_connect(([127, 0, 0, 1], server.port).into(), USER).await);
    }
    // The second router never gets a greeting, because the server sends the error instead.
    let unseen = routed_with(MySqlSettings::default(), server.target());
    for routed in [&seen, &unseen] {
        routed.change(|table| table.limits.hold_timeout_ms = 0);
        let arguments = ["-uapp", "-psecret", "-e", "select 1"];
        let output = stderr(&program("mariadb", routed.address, &arguments).await);
        let full = "ERROR 1040 (08004): the primary has reached its connection limit: Too many connections";
        assert!(output.contains(full), "{output}");
    }
}

/// The accounts of a lagging standby, with an outdated password.
struct Outdated;

#[async_trait::async_trait]
impl Accounts for Outdated {
    async fn accounts(&self, _user: &[u8]) -> Result<Vec<Account>, String> {
        let kept = format!("*{}", "0".repeat(40)).into_bytes();
        Ok(vec![Account { plugin: "mysql_native_password".into(), kept }])
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_password_works_while_account_lookup_is_stale() {
    let old = MariaDb::new("old");
    let settings = MySqlSettings { accounts: Some(Arc::new(Outdated)), ..MySqlSettings::default() };
    let routed = routed_with(settings, old.target());
    let mut client = connect(routed.address).await;
    assert_eq!(server_of(&mut client).await, "old");
    let out = program("mariadb", routed.address, &["-uapp", "-pwrong", "-e", "select 1"]).await;
    assert!(stderr(&out).contains("ERROR 1045 (28000): Access denied for user"), "{out:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_login_ends_with_its_server() {
    let pair = pair();
    // This router has no account lookup.
    let relaying = routed_with(MySqlSettings::default(), pair.old.target());
    let mut client = connect(relaying.address).await;
    assert_eq!(server_of(&mut client).await, "old");
    fail_over_to(&relaying, pair.new.target());
    let (code, state) =
        code(mysql_async::prelude::Queryable::query_drop(&mut client, "do 1").await);
    assert_eq!((code, &state[..]), (1053, "08S01"));
    // Only the client can sign the server's nonce.
    let routed = routed(&pair.old);
    let arguments = ["-usigning", "-psecret", "-N", "-e", "select current_user()"];
    let out = program("mariadb", routed.address, &arguments).await;
    assert_eq!(stdout(&out), "signing@%");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ed25519_session_migrates_with_ask_passwords() {
    let pair = pair();
    let trusted = trusting([&pair.old.certificate, &pair.new.certificate]);
    let settings = MySqlSettings {
        client_tls: Some(ClientTls { config: Arc::new(served().0), always: true, required: false }),
        server_tls: ServerTls::AsClient(Arc::new(trusted)),
        accounts: Some(Arc::new(accounts(&pair.old))),
        ask_passwords: true,
        writes_directly: false,
    };
    let routed = routed_with(settings, pair.old.target());
    let mut clients = Vec::new();
    // The cases: over TLS, RSA-encrypted, a fast proof of the cached password, and a native
    // password.
    for who in [
        &["--ssl", "-usigning", "-psecret"][..],
        &["--skip-ssl", "-usigning", "-psecret"],
        &["--skip-ssl", "-usigning", "-psecret"],
        &["--skip-ssl", "-uapp", "-psecret"],
    ] {
        let wrong = program("mariadb", routed.address, &[who, &["-pwrong"]].concat()).await;
        assert!(stderr(&wrong).contains("ERROR 1045 (28000): Access denied"), "{wrong:?}");
        let mut client = Client::new(routed.address, who);
        assert_eq!(client.ask("set @n = 5; select @@report_host"), "old", "{who:?}");
        clients.push(client);
    }
    fail_over_to(&routed, pair.new.target());
    for mut client in clients {
        assert_eq!(client.ask("select @@report_host, @n"), "new\t5");
        assert!(client.leaves());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_client_gets_tls_to_the_server() {
    let old = MariaDb::new("old");
    let tls = ClientTls { config: Arc::new(served().0), always: true, required: true };
    let settings = MySqlSettings {
        client_tls: Some(tls),
        server_tls: ServerTls::AsClient(Arc::new(trusting([&old.certificate]))),
        ..MySqlSettings::default()
    };
    let routed = routed_with(settings, old.target());
    for user in ["-uapp", "-usigning"] {
        let arguments = ["--ssl", user, "-psecret", "-N", "-e", CIPHER];
        assert_eq!(stdout(&program("mariadb", routed.address, &arguments).await), "1");
    }
    let out = program("mariadb", routed.address, &["--skip-ssl", "-uapp", "-psecret"]).await;
    assert!(stderr(&out).contains("ERROR 3159"), "{out:?}");
}

/// Only TCP clients must use TLS. A relayed password may be sent in cleartext on a Unix-domain
/// socket, and is forwarded over TLS.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unix_socket_clients_need_no_tls() {
    let pair = pair();
    let directory = tempfile::tempdir().unwrap();
    let trusted = trusting([&pair.old.certificate, &pair.new.certificate]);
    let settings = MySqlSettings {
        client_tls: Some(ClientTls { config: Arc::new(served().0), always: true, required: true }),
        server_tls: ServerTls::AsClient(Arc::new(trusted)),
        accounts: Some(Arc::new(accounts(&pair.old))),
        ..MySqlSettings::default()
    };
    let (threads, table) = (Threads::current(), table(1, Some(pair.old.target())));
    let routed =
        Routed::start_with(Some(directory.path()), &threads, settings, Mode::ReadWrite, table);
    let socket = directory.path().join(format!("sempre-{}.sock", routed.address.port()));
    let socket = socket.to_str().unwrap();
    for (user, encrypted) in [("-uapp", "0"), ("-usigning", "1")] {
        let by_socket = ["-hlocalhost", "--protocol=socket", &format!("--socket={socket}")];
        let asks = ["--skip-ssl", user, "-psecret", "-N", "-e", CIPHER];
        let out = program("mariadb", routed.address, &[&by_socket[..], &asks].concat()).await;
        assert_eq!(stdout(&out), encrypted, "{user}");
    }
    let options = OptsBuilder::default().socket(Some(socket)).user(Some(USER));
    let mut client = Conn::new(options.pass(Some(PASSWORD))).await.unwrap();
    assert_eq!(server_of(&mut client).await, "old");
    fail_over_to(&routed, pair.new.target());
    assert_eq!(server_of(&mut client).await, "new");
}

mod full {
    use super::*;

    /// Clients since 11.4 use TLS by default. If they do not trust the certificate, the server must
    /// bind it to the password hash.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs a MariaDB 11.4 client"]
    async fn new_mariadb_client_accepts_self_signed_certificate() {
        let client = std::env::var("SEMPRE_MARIADB").expect("SEMPRE_MARIADB names the client");
        let old = MariaDb::new("old");
        let tls = ClientTls { config: Arc::new(served().0), always: true, required: true };
        let settings = MySqlSettings {
            client_tls: Some(tls),
            server_tls: ServerTls::AsClient(Arc::new(trusting([&old.certificate]))),
            accounts: Some(Arc::new(accounts(&old))),
            ..MySqlSettings::default()
        };
        let routed = routed_with(settings, old.target());
        let arguments = ["-uapp", "-psecret", "-N", "-e", "select current_user()"];
        assert_eq!(stdout(&program(&client, routed.address, &arguments).await), "app@%");
    }
}
