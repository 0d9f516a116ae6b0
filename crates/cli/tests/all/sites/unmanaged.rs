//! A standby site of a server that sempre does not manage, as a way to migrate.

use crate::common::{
    base_port,
    cluster::{Cluster, data, dsn, query},
    plain_server::{done, home, postgres, start},
    writer::Writer,
};

#[test]
fn unmanaged_server_is_migrated_without_loss() {
    let mut site = Cluster::configure(vec![data("m1"), data("m2")]);
    let (old, port) = (home(&site).join("data"), base_port());
    done(postgres("initdb").arg("-D").arg(&old).args(["-U", "postgres", "-A", "trust"]));
    let append = |file: &str, lines: &str| {
        let text = std::fs::read_to_string(old.join(file)).unwrap();
        std::fs::write(old.join(file), format!("{text}\n{lines}\n")).unwrap();
    };
    append("postgresql.conf", "work_mem = '7MB'\nmax_connections = 150");
    append("pg_hba.conf", "host all,replication all 127.0.0.0/8 trust");
    start(&old, port);
    let source = dsn("127.0.0.1", port);
    query(&source, "create table w (id bigint primary key); create role app login").unwrap();

    let uri = |user: &str, port: u16| format!("postgresql://{user}:secret@127.0.0.1:{port}");
    for (uri, text) in [
        (uri("app", port), "not a superuser"),
        (uri("postgres", port + 1), "port"),
        ("postgresql://127.0.0.1".into(), "must name a user"),
        ("redis://127.0.0.1".into(), "is not the scheme"),
    ] {
        let (code, _, error) = site.at("m1", &["init", "--standby-of", &uri]);
        assert!(code != 0 && error.contains(text) && !error.contains("secret"), "{error}");
    }
    let roles = "select count(*) from pg_roles where rolname like 'sempre%'";
    assert_eq!(query(&source, roles).unwrap(), "0");

    let writer = Writer::start(&source, 0);
    site.init("m1", &["--standby-of", &uri("postgres", port)]);
    site.run("m1");
    site.join("m2");
    let status = site.until_following();
    assert_eq!(status["site"]["other"]["writable"], true);
    assert_eq!(site.sql("m2", "show work_mem"), "7MB");
    site.refused(&["site", "switchover", "--yes"], "Shut the source down");
    site.refused(&["site", "failover", "--yes"], "Shut the source down");

    writer.goes_on();
    done(postgres("pg_ctl").arg("-D").arg(&old).args(["stop", "-w", "-s", "-m", "fast"]));
    site.site(&["failover", "--yes"]);
    site.until_healthy();
    assert_eq!(site.site(&["status"])["role"], "unpaired");
    site.has_rows(&writer.stop());
    site.has_rows(&Writer::start(&site.member("m2").read_write(), 1_000_000).stop());
}
