//! docs/guides/sites.md, with one member at each site.

use super::{orders, page::Page, shell::background};
use crate::{
    common::{
        base_port,
        cluster::{Cluster, Spec, data, dsn, query},
        plain_server::{done, home, postgres, start},
    },
    mariadb::{
        old::Old,
        rig::{EngineSetup, MARIADB, administer, mysql},
    },
};
use std::fs;

#[test]
#[ignore = "needs MySQL: the page migrates from a MySQL server"]
fn sites_guide_runs() {
    let mut page = Page::open("guides/sites.md");
    two_sites(&mut page);
    page.substitute("...", "secret");
    postgresql_source(&mut page);
    mysql_source(&mut page, &MARIADB, "");
    let gtids = "gtid_mode = ON\nenforce_gtid_consistency = ON\nsecure_file_priv = NULL";
    mysql_source(&mut page, &mysql(), gtids);
}

fn two_sites(page: &mut Page) {
    let mut east = Cluster::start(vec![data("a1")], &["durability=async"]);
    let mut west = Cluster::configure(vec![data("b1")]);
    let (repository, port) = (east.shared_dir("backups"), base_port());
    let (a1, b1) = (east.member("a1"), west.member("b1"));
    let listen = format!("--read-write 127.0.0.1:{port} --read-only 127.0.0.1:{}", port + 1);
    page.substitute("a1:8008,b1:8008", format!("{},{} {listen}", a1.rest(), b1.rest()));
    page.substitute("/mnt/backups", repository.display());
    let (a1, b1, routed) = (a1.direct(), b1.direct(), dsn("127.0.0.1", port));
    east.ok(&["backup", "init", "main", "--dir", repository.to_str().unwrap()]);
    east.ok(&["backup", "run"]);
    fs::write(west.folder.path().join("main.key"), east.ok(&["backup", "key"])).unwrap();
    orders::insert(&a1, 1);

    // Pairing.
    let token = east.sh("a1", &page.block("site token"));
    page.substitute("TOKEN", token);
    west.sh("b1", &page.block("--standby-of TOKEN"));
    west.until_following();
    orders::until_rows(&b1, "1");
    let [command, example @ ..] = page.lines::<5>("$ sempre site status");
    let status = west.sh("b1", command.trim_start_matches("$ "));
    for line in example {
        let line = line.replace("main:", "test:").replace("a2", "a1");
        let before_figures = line.split(['0', '3']).next().unwrap();
        assert!(status.contains(before_figures), "{status}");
    }
    west.sh("b1", &page.block("backup attach"));
    let _router = background(&east.member("a1").config, &page.block("route run"));
    orders::until_rows(&routed, "1");

    // The router and the archive follow a switchover.
    east.sh("a1", &page.block("site switchover"));
    west.primary_is("b1");
    orders::insert(&routed, 2);
    orders::until_rows(&a1, "1 2");
    west.until_wal_archived();
    assert_eq!(orders::in_repository(&west, &[]), "1 2");

    // A failover, the return of the old site, and its removal.
    west.kill_site();
    east.sh("a1", &page.block("sempre site failover"));
    orders::insert(&routed, 3);
    west.run_site();
    orders::until_rows(&b1, "1 2 3");
    west.stop("b1");
    east.sh("a1", &page.inline("sempre site remove"));
    assert_eq!(east.site(&["status"])["role"], "unpaired");
}

fn postgresql_source(page: &mut Page) {
    let mut site = Cluster::configure(vec![data("m1")]);
    let (old, port) = (home(&site).join("data"), base_port());
    page.substitute("old.example.com:5432", format!("127.0.0.1:{port}"));
    page.substitute("10.1.0.0/24", "127.0.0.0/8");
    done(postgres("initdb").arg("-D").arg(&old).args(["-U", "postgres", "--no-sync"]));
    let own = "local all postgres trust\nhost all postgres 127.0.0.0/8 scram-sha-256\n";
    fs::write(old.join("pg_hba.conf"), own.to_owned() + &page.block("host  replication")).unwrap();
    start(&old, port);
    let source = format!("host={} port={port} user=postgres", old.parent().unwrap().display());
    query(&source, "alter role postgres password 'secret'").unwrap();
    orders::insert(&source, 1);

    site.sh("m1", &page.block("postgresql://"));
    site.run("m1");
    site.until_following();
    orders::insert(&source, 2);
    orders::stop(&old);
    site.sh("m1", &page.inline("sempre site failover"));
    let server = site.member("m1").read_write() + "&password=secret";
    orders::insert(&server, 3);
    orders::until_rows(&server, "1 2 3");
}

fn mysql_source(page: &mut Page, engine: &EngineSetup, options: &str) {
    let mut site = Cluster::configure(vec![Spec { more: engine.config.clone(), ..data("m1") }]);
    let (home, port) = (site.folder.path().join("old"), base_port());
    let (mut old, file, dir) = (Old::make(&home, engine), home.join("my.cnf"), home.display());
    page.substitute("old.example.com:3306", format!("127.0.0.1:{port}"));
    page.substitute(
        "ssh old.example.com mariadb-backup",
        format!("mariadb-backup --no-defaults --user=root --socket={dir}/socket"),
    );
    let options = format!(
        "[mysqld]\nlog-bin = old-log\nserver-id = 70\nport = {port}\nbind-address = 127.0.0.1\n\
         tmpdir = {dir}\nskip-name-resolve\n{options}\n"
    );
    fs::write(&file, options).unwrap();
    old.start(&file);
    old.run(
        "CREATE USER admin IDENTIFIED BY 'secret'; GRANT ALL ON *.* TO admin WITH GRANT OPTION; \
         CREATE DATABASE shop; CREATE TABLE shop.orders (id INT PRIMARY KEY)",
    )
    .unwrap();

    let [from_mysql, backup, from_mariadb] = page.lines("mysql://");
    site.sh("m1", &if engine.name == "mysql" { from_mysql } else { backup + &from_mariadb });
    old.run("INSERT INTO shop.orders VALUES (1)").unwrap();
    site.run("m1");
    site.until_following();
    site.until("there is no lag", |site| (site.site_status()?["lag_seconds"] == 0.0).then_some(()));
    old.stop();
    site.sh("m1", &page.inline("sempre site failover"));
    let sql = "INSERT INTO shop.orders VALUES (2); SELECT id FROM shop.orders ORDER BY id";
    assert_eq!(administer(&site, "m1", sql), "1\n2\n");
}
