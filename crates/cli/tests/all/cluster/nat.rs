//! A member that the others reach through a translated address.

use crate::{
    common::{
        cluster::{Cluster, HBA, Spec, data, dsn, query},
        doctor::Report,
        firewall::Firewall,
        text,
        writer::Writer,
    },
    mariadb::rig,
};

const PRIVATE: &str = "127.250.0.1";

fn behind_nat(name: &str) -> Spec {
    Spec { listen_address: Some(PRIVATE), ..data(name) }
}

#[test]
#[ignore = "needs root: makes network namespaces"]
fn member_behind_nat_serves_clones_and_takes_over() {
    let firewall = Firewall::isolate();
    let mut cluster = Cluster::configure(vec![behind_nat("m1"), data("m2"), data("m3")]);
    let (public, port) = (cluster.member("m1").address.clone(), cluster.member("m1").port);
    let served = cluster.shared_dir("served");
    cluster.member_mut("m1").spec.more = format!("[[repository]]\nfolder = {served:?}");
    cluster.rewrite_config("m1");

    // Nothing is translated yet, so the member must not use its public address to reach itself.
    cluster.init("m1", &["--cluster", "test"]);
    cluster.run("m1");
    cluster.primary_is("m1");
    cluster.add_hba(HBA);
    let routed = dsn(PRIVATE, port + 1);
    cluster.until("the router reaches its own database", |_| {
        query(&routed, "create table if not exists w (id bigint primary key)").ok()
    });
    let error = query(&cluster.member("m1").direct(), "select 1").unwrap_err();
    assert!(error.contains("Connection refused"), "{error}");
    cluster.ok(&["clients"]);
    cluster.ok(&["backup", "init", "main", "--on", "m1", "--dir", text(&served)]);
    cluster.ok(&["backup", "run"]);
    cluster.ok(&["drill", "restore"]);

    firewall.translate(&public, PRIVATE);
    cluster.join("m2");
    cluster.join("m3");
    cluster.until_healthy();
    assert_eq!(Report::at(&cluster, "m1", &[]).problems(), [""; 0]);
    let writer = Writer::start(&cluster.member("m3").read_write(), 1);
    for primary in ["m2", "m1"] {
        cluster.switchover(&["--to", primary]);
        cluster.until_healthy();
        writer.goes_on();
    }
    cluster.has_rows(&writer.stop());
}

#[test]
#[ignore = "needs root: makes network namespaces"]
fn mariadb_standby_behind_nat_takes_over() {
    let firewall = Firewall::isolate();
    let mut cluster = rig::cluster(&rig::MARIADB, &["m1", "m2"]);
    cluster.place(behind_nat("m3"));
    firewall.translate(&cluster.member("m3").address, PRIVATE);
    cluster.join("m3");
    cluster.until_healthy();
    let writer = rig::Writer::through(&cluster, "m3", 1);
    writer.until_written(5);
    cluster.switchover(&["--to", "m3"]);
    let trusted = rig::administer(&cluster, "m3", "SELECT @@proxy_protocol_networks");
    assert!(trusted.contains(PRIVATE), "{trusted}");
    cluster.until_healthy();
    writer.until_written(5);
    let written = writer.stop();
    rig::has_rows(&cluster, "m3", &written);
}

#[test]
#[ignore = "needs root: makes network namespaces"]
fn group_refuses_a_member_behind_nat() {
    let _firewall = Firewall::isolate();
    let mut cluster = rig::cluster_of(&rig::MARIADB, "group", &["m1"]);
    cluster.place(behind_nat("m2"));
    let words = "cannot be behind NAT";
    cluster.fails("m2", &["init", "--engine", "mariadb", "--topology", "group"], words);
    let token = cluster.ok(&["token"]);
    cluster.fails("m2", &["join", token.trim()], words);
}
