//! Adoption of existing PostgreSQL servers as members.

use crate::common::{
    cluster::{Cluster, data, query},
    plain_server::{done, home, postgres, start},
    told, until,
    writer::Writer,
};
use std::os::unix::fs::MetadataExt;

#[test]
fn running_standby_is_adopted_without_a_clone() {
    let mut cluster = Cluster::configure(vec![data("m1"), data("m2")]);
    let home = home(&cluster);
    let [old, standby] = ["data", "standby"].map(|name| home.join(name));
    done(postgres("initdb").arg("-D").arg(&old).args([
        "-U",
        "postgres",
        "-A",
        "trust",
        "--no-sync",
    ]));
    start(&old, cluster.members[0].port);
    let from = format!("postgresql://postgres@127.0.0.1:{}/postgres", cluster.members[0].port);
    query(&from, "create table kept as select 42 as i").unwrap();
    let copy = ["--write-recovery-conf", "--checkpoint=fast", "-d", &from];
    done(postgres("pg_basebackup").arg("-D").arg(&standby).args(copy));
    start(&standby, cluster.members[1].port);
    for (name, data_dir) in [("m1", &old), ("m2", &standby)] {
        let lines = format!("data_dir = \"{}\"", data_dir.display());
        cluster.member_mut(name).spec.postgres = lines;
        cluster.rewrite_config(name);
    }

    cluster.form(&[]);
    // A clone would have a different inode.
    let file = || std::fs::metadata(standby.join("PG_VERSION")).unwrap().ino();
    let before = file();
    cluster.join("m2");
    cluster.until_healthy();
    assert_eq!(file(), before);
    let second = cluster.member("m2").direct();
    assert_eq!(query(&second, "select i from kept").unwrap(), "42");
}

mod smoke {
    use super::*;

    #[test]
    fn a_running_server_becomes_the_first_member() {
        let mut cluster = Cluster::configure(vec![data("m1"), data("m2")]);
        let old = home(&cluster).join("data");
        let port = cluster.members[0].port;
        done(postgres("initdb").arg("-D").arg(&old).args([
            "-U",
            "postgres",
            "-A",
            "trust",
            "--no-sync",
        ]));
        let conf = old.join("postgresql.conf");
        let text = std::fs::read_to_string(&conf).unwrap();
        std::fs::write(&conf, format!("{text}\nwork_mem = '7MB'\nshared_buffers = '24MB'\n"))
            .unwrap();
        start(&old, port);
        let before = format!("postgresql://postgres@127.0.0.1:{port}/postgres");
        query(&before, "create role app login").unwrap();
        query(&before, "create database shop owner app").unwrap();
        let shop = |server: &str| server.replace("/postgres?", "/shop?");
        query(
            &format!("postgresql://postgres@127.0.0.1:{port}/shop"),
            "create table orders as select i from generate_series(1, 1000) i",
        )
        .unwrap();
        let identifier = "select system_identifier from pg_control_system()";
        let identifier = query(&before, identifier).unwrap();

        // The first member adopts the running server.
        let lines = format!("data_dir = \"{}\"", old.display());
        cluster.members[0].spec.postgres = lines;
        cluster.rewrite_config("m1");
        cluster.form(&[]);
        let orders = "select count(*), sum(i) from orders";
        let first = cluster.member("m1").direct();
        assert_eq!(query(&shop(&first), orders).unwrap(), "1000|500500");
        for (parameter, value) in [("work_mem", "7MB"), ("shared_buffers", "24MB")] {
            assert_eq!(query(&first, &format!("show {parameter}")).unwrap(), value);
        }
        let status = cluster.status().unwrap();
        assert_eq!(status["system_identifier"], identifier.as_str());

        // Add a second member and switch over to it.
        cluster.join("m2");
        cluster.until_healthy();
        let second = cluster.member("m2").direct();
        until("the standby has all of it", || {
            (query(&shop(&second), orders).ok()? == "1000|500500").then_some(())
        });
        let writer = Writer::start(&cluster.member("m2").read_write(), 0);
        cluster.switchover(&["--to", "m2"]);
        writer.goes_on();
        cluster.until_healthy();
        cluster.has_rows(&writer.stop());
        let app = shop(&second).replace("postgres@", "app@");
        assert_eq!(query(&app, "select current_user").unwrap(), "app");

        // A data directory of another cluster is refused and left unchanged.
        let (code, _, err) = told(
            crate::common::sempre()
                .args(["--config".as_ref(), cluster.member("m1").config.as_os_str()])
                .args(["init"])
                .output()
                .unwrap(),
        );
        assert!(code != 0 && err.contains("holds member m1"), "{err}");
    }
}
