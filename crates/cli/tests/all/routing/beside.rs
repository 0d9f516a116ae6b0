//! The standalone router (`sempre route run`).

use crate::{
    common::{
        base_port,
        cluster::{Cluster, data, dsn, query},
        http_get, psql, route, until,
        writer::Writer,
    },
    routing::measured::of_pool,
};
use std::{
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

#[test]
fn standalone_router_follows_the_primary() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let port = base_port();
    let (read_write, read_only) = (port, port + 1);
    // The router is given two members and discovers the third.
    let members = format!("{},{}", cluster.member("m1").rest(), cluster.member("m2").rest());
    let _beside = route(&members, "127.0.0.1", port, &[]);
    let (write, read) = (dsn("127.0.0.1", read_write), dsn("127.0.0.1", read_only));
    until("it leads to the primary", || query(&write, "select 1").ok());
    let led = |address: &str| query(address, "show port").unwrap();
    let port_of = |cluster: &Cluster, name: &str| cluster.member(name).port.to_string();
    assert_eq!(led(&write), port_of(&cluster, "m1"));
    assert_eq!(query(&read, "select pg_is_in_recovery()").unwrap(), "t");
    let writer = Writer::start(&write, 0);

    // Switch over to the discovered member.
    cluster.switchover(&["--to", "m3"]);
    writer.goes_on();
    assert_eq!(led(&write), port_of(&cluster, "m3"));
    cluster.until_healthy();

    // Fail over, then lose a member that the router was given.
    cluster.kill_members(&["m3"]);
    writer.goes_on();
    let primary = cluster.until_successor("m3");
    assert_eq!(led(&write), port_of(&cluster, &primary));
    cluster.run("m3");
    cluster.until_healthy();
    cluster.kill_database(&primary);
    cluster.kill_agent(&primary);
    writer.goes_on();
    cluster.run(&primary);
    cluster.until_healthy();
    until("readers are led to a standby", || {
        (query(&read, "select pg_is_in_recovery()").ok()? == "t").then_some(())
    });
    cluster.has_rows(&writer.stop());
}

mod smoke {
    use super::*;

    /// TLS on both sides of the router, pooling, and the admin database.
    #[test]
    fn standalone_router_supports_tls_and_pooling() {
        let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
        let first = cluster.member("m1");
        // A member's certificate and key are in one file, issued for its address.
        let file = |name: &str| first.dir.join("tls").join(name).to_str().unwrap().to_owned();
        let (pem, ca) = (file("member.pem"), file("ca.pem"));
        let port = base_port();
        let tls = ["--ca", &ca, "--cert", &pem, "--key", &pem, "--require-tls"];
        let pool = ["--pool-mode", "transaction", "--pool-size", "1", "--admin-user", "postgres"];
        let shown = format!("{}:{}", first.address, port + 2);
        let show = ["--metrics", &shown];
        let _beside = cluster.start_router(port, &[&tls[..], &pool[..], &show[..]].concat());
        let address = |database: &str, port: u16, mode: &str| {
            format!(
                "host={} port={port} user=postgres dbname={database} gssencmode=disable \
             connect_timeout=40 sslmode={mode} sslrootcert={ca}",
                first.address
            )
        };
        let write = address("postgres", port, "verify-full");
        until("it leads to the primary", || query(&write, "select 1").ok());

        let ssl = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
        assert_eq!(query(&write, ssl).unwrap(), "t", "and from there to the server");
        let read = address("postgres", port + 1, "verify-full");
        assert_eq!(query(&read, "select pg_is_in_recovery()").unwrap(), "t");
        let refused = query(&address("postgres", port, "disable"), "select 1").unwrap_err();
        assert!(refused.contains("encrypt"), "{refused}");

        // One client stays connected, and others use its server connection between its transactions.
        let own = "select pg_backend_pid()";
        let mut stays =
            psql().arg(&write).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut says = BufReader::new(stays.stdout.take().unwrap());
        let mut typed = stays.stdin.take().unwrap();
        let mut pid = String::new();
        writeln!(typed, "{own};").unwrap();
        says.read_line(&mut pid).unwrap();
        assert_eq!(query(&write, own).unwrap(), pid.trim());
        drop(typed);
        stays.wait().unwrap();

        // The pool statistics in the admin database.
        let pools = query(&address("sempre", port, "verify-full"), "show pools").unwrap();
        let line = pools.lines().find(|line| line.starts_with("postgres|postgres|")).unwrap();
        assert!(line.contains("|transaction"), "{pools}");
        let settings = query(&address("sempre", port, "verify-full"), "show config").unwrap();
        assert!(
            settings.lines().any(|line| line.starts_with("admin_users|postgres|")),
            "{settings}"
        );

        // The same statistics as metrics, with the names that a member uses.
        let page = http_get(&shown, "/metrics").unwrap();
        let of = |name: &str, port: &str| of_pool(&page, name, port).expect(&page);
        assert!(of("pgbouncer_stats_queries_pooled_total", "read_write") >= 3.0);
        assert!(of("pgbouncer_stats_queries_pooled_total", "read_only") >= 1.0);
        assert!(page.contains("\nsempre_route_accepted_total "), "{page}");
    }
}
