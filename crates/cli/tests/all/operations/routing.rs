//! Routed clients are treated as the server would treat them: access rules, pooling and TLS.

use crate::common::{
    Background, base_port,
    cluster::{Cluster, data, query},
    route, until,
};
use tokio::{io::AsyncWriteExt, net::TcpSocket, runtime::Runtime};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

/// The address of the listed load balancer.
const BALANCER: [u8; 4] = [127, 0, 9, 1];
const FROM_BALANCER: &str = "proxy_protocol_from = ['127.0.9.1']";

/// Where a client comes from.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// A loopback address.
    Local([u8; 4]),
    /// An address that the load balancer states.
    Stated(&'static str),
    /// Like `Stated`, from an address that is not listed.
    Forged(&'static str),
}

/// Logs in. An error is the SQLSTATE and message, or the driver's own text.
fn log_in(
    runtime: &Runtime,
    to: (&str, u16),
    source: Source,
    login: &str,
) -> Result<Client, String> {
    let config: Config = format!("dbname=postgres {login}").parse().unwrap();
    runtime.block_on(async {
        let (local, stated) = match source {
            Source::Local(address) => (address, None),
            Source::Stated(address) => (BALANCER, Some(address)),
            Source::Forged(address) => ([127, 0, 9, 2], Some(address)),
        };
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((local, 0).into()).unwrap();
        let server = format!("{}:{}", to.0, to.1).parse().unwrap();
        let mut stream = socket.connect(server).await.map_err(|error| error.to_string())?;
        if let Some(address) = stated {
            let header = format!("PROXY TCP4 {address} 192.0.2.1 40000 6432\r\n");
            stream.write_all(header.as_bytes()).await.unwrap();
        }
        let (client, connection) = config.connect_raw(stream, NoTls).await.map_err(describe)?;
        tokio::spawn(connection);
        Ok(client)
    })
}

fn describe(error: tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{} {}", error.code().code(), error.message()),
        None => format!("{error:?}"),
    }
}

fn value(runtime: &Runtime, client: &Client, sql: &str) -> Result<String, String> {
    let messages = runtime.block_on(client.simple_query(sql)).map_err(describe)?;
    let first = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    Ok(first.unwrap_or_default().to_owned())
}

fn routed<'a>(cluster: &'a Cluster, member: &str) -> (&'a str, u16) {
    let member = cluster.member(member);
    (&member.address, member.port + 1)
}

fn standalone(cluster: &Cluster, port: u16, more: &[&str]) -> Background {
    let more = [&["--proxy-protocol-from", "127.0.9.1"], more].concat();
    let router = route(&cluster.member("m1").rest(), "127.0.0.1", port, &more);
    let dsn = crate::common::cluster::dsn("127.0.0.1", port);
    until("the router serves", || query(&dsn, "select 1").ok());
    router
}

#[test]
fn access_rules_see_the_client_and_not_the_router() {
    let specs = ["m1", "m2"].map(|name| data(name).route(FROM_BALANCER));
    let cluster = Cluster::start(specs.into(), &[]);
    let admin = cluster.member("m1").direct();
    let roles = "create role near login; create role office login; create role staff; \
        create role ann login password 'pw' in role staff; create role bob login password 'pw'; \
        create role locked password 'pw'; create role secure login";
    query(&admin, roles).unwrap();
    cluster.add_hba(
        r#""host all near 127.0.0.1/32 trust",
        "host all office 127.0.9.0/24 trust", "host all office 192.0.2.0/24 trust",
        "host all +staff 192.0.2.0/24 scram-sha-256", "hostssl all secure all trust",
        "host all near,office,+staff,secure all reject",
        "host all bob 127.0.0.1/32 trust", "host all bob,locked all scram-sha-256""#
            .replace('\n', "")
            .as_str(),
    );
    let runtime = Runtime::new().unwrap();
    let user =
        |to, source, login| value(&runtime, &log_in(&runtime, to, source, login)?, "select user");
    let local = Source::Local([127, 0, 9, 9]);
    let direct = (&*cluster.member("m1").address, cluster.member("m1").port);
    cluster.until("the rules are loaded", |_| user(direct, local, "user=near").err());
    let (inside, outside) = (Source::Stated("192.0.2.7"), Source::Stated("198.51.100.7"));
    let port = base_port();
    let file = cluster.folder.path().join("password");
    std::fs::write(&file, "unused").unwrap();
    let reader = ["--auth-user", "postgres", "--auth-password-file", file.to_str().unwrap()];
    let _routers = [
        standalone(&cluster, port, &reader),
        standalone(&cluster, port + 2, &[]),
        standalone(&cluster, port + 4, &["--style", "pass"]),
    ];
    let members = [routed(&cluster, "m1"), routed(&cluster, "m2")];
    let others = [port, port + 2, port + 4].map(|port| ("127.0.0.1", port));
    for to in members.into_iter().chain(others) {
        for login in [
            "user=near",
            "user=office",
            "user=secure",
            "user=ann password=pw",
            "user=bob",
            "user=bob password=wrong",
            "user=bob password=pw",
            "user=locked password=pw",
        ] {
            assert_eq!(user(to, local, login), user(direct, local, login), "{to:?}: {login}");
        }
        let rejected = user(to, outside, "user=near").unwrap_err();
        assert!(
            rejected.starts_with("28000 pg_hba.conf rejects connection for host \"198.51.100.7\"")
        );
        assert!(user(to, outside, "user=ann password=pw").unwrap_err().starts_with("28000"));
        // The router's own address needs no password for this user.
        for login in ["user=bob", "user=bob password=wrong"] {
            let error = user(to, outside, login).unwrap_err();
            let is_refusal = error.starts_with("28") || error.contains("password missing");
            assert!(is_refusal, "{to:?}: {login}: {error}");
        }
        assert!(user(to, Source::Forged("192.0.2.7"), "user=office").is_err());
    }
    assert_eq!(user(others[0], outside, "user=bob password=pw").unwrap(), "bob");
    // Only a member can get a client in where the router's address is rejected.
    assert!(user(others[0], inside, "user=office").unwrap_err().contains("routing cannot enforce"));
    let mut sessions = Vec::new();
    for to in members {
        assert!(user(to, inside, "user=ann password=wrong").unwrap_err().starts_with("28P01"));
        for login in ["user=office", "user=ann password=pw", "user=bob password=pw"] {
            let client = log_in(&runtime, to, inside, login).unwrap();
            value(&runtime, &client, "set work_mem = '7MB'").unwrap();
            sessions.push(client);
        }
    }
    // The address of delegated logins admits no client that lacks a certificate.
    let delegated = user(direct, Source::Local([127, 115, 101, 109]), "user=postgres");
    assert!(delegated.unwrap_err().starts_with("28000 pg_hba.conf rejects connection"));

    let pid = value(&runtime, &sessions[4], "select pg_backend_pid()").unwrap();
    let listed = cluster.json(&["clients"]);
    let of_m2 = listed["routers"][1]["clients"].as_array().unwrap();
    let pid: u64 = pid.parse().unwrap();
    let ann = of_m2.iter().find(|client| client["backend_id"] == pid).unwrap();
    let fields = ["user", "address", "backend_member"].map(|name| ann[name].as_str().unwrap());
    assert_eq!(fields, ["ann", "192.0.2.7:40000", "m1"]);
    assert!(cluster.ok(&["clients"]).contains("192.0.2.7:40000"));

    for (host, port) in [members[0], members[1], others[0]] {
        let dsn = format!("host={host} port={port} user=secure dbname=postgres sslmode=require");
        let ssl = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
        assert_eq!(query(&dsn, ssl).unwrap(), "t");
    }

    cluster.switchover(&[]);
    for client in &sessions {
        assert_eq!(value(&runtime, client, "show work_mem").unwrap(), "7MB");
    }
}

#[test]
fn pools_follow_changes_of_roles_defaults_and_rules() {
    let pools = "pool.mode = 'transaction'\npool.read_only.mode = 'session'";
    let cluster = Cluster::formed(vec![data("m1").route(pools)], &[]);
    let admin = cluster.member("m1").direct();
    let sql = |statement: &str| query(&admin, statement).unwrap();
    let runtime = Runtime::new().unwrap();
    let (host, read_write) = routed(&cluster, "m1");
    let local = Source::Local([127, 0, 0, 1]);
    for (port, name) in [(read_write, "app"), (read_write + 1, "reader")] {
        sql(&format!("create role {name} login; create table of_{name} as select 42 a"));
        sql(&format!("grant select on of_{name} to {name}"));
        let connect =
            |more: &str| log_in(&runtime, (host, port), local, &format!("user={name} {more}"));
        let ask = |statement: &str| value(&runtime, &connect("")?, statement);
        until("a connection is used again", || {
            let pid = ask("select pg_backend_pid()").unwrap();
            (ask("select pg_backend_pid()").unwrap() == pid).then_some(())
        });
        let stays = connect("").unwrap();

        sql(&format!("alter role {name} set timezone = 'Europe/Lisbon'"));
        assert_eq!(ask("show timezone").unwrap(), "Europe/Lisbon");
        sql(&format!("alter role {name} set work_mem = '9MB'"));
        until("a connected client gets a new backend", || {
            (value(&runtime, &stays, "show work_mem").unwrap() == "9MB" || port != read_write)
                .then_some(())
        });
        drop(stays);

        assert_eq!(ask(&format!("table of_{name}")).unwrap(), "42");
        sql(&format!("alter role {name} rename to old_{name}; create role {name} login"));
        assert!(ask(&format!("table of_{name}")).unwrap_err().starts_with("42501"));

        for command in
            ["create database copy template scratch", "drop database copy", "drop database scratch"]
        {
            if command.starts_with("create") {
                sql("create database scratch");
            }
            let used = if command.ends_with("copy") { "dbname=copy" } else { "dbname=scratch" };
            value(&runtime, &connect(used).unwrap(), "select 1").unwrap();
            sql(command);
        }

        ask("select 1").unwrap();
        sql(&format!("alter role {name} nologin"));
        assert!(connect("").err().unwrap().contains("not permitted to log in"));
        sql(&format!("alter role {name} login"));
        ask("select 1").unwrap();
        cluster.add_hba(&format!(r#""host all {name} all reject""#));
        assert!(connect("").err().unwrap().contains("pg_hba.conf rejects"));
    }
}
