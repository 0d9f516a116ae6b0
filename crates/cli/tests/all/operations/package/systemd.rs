//! The life of the .deb under a real systemd. One member and a router run in the container, and two
//! members outside of it.

use super::{container::Container, pack};
use crate::common::{
    cluster::{Cluster, data, dsn, query},
    doctor::Report,
    until,
    writer::Writer,
};
use std::fs;

#[test]
#[ignore = "needs root and a container: scripts/container.sh makes it"]
fn package_is_installed_upgraded_rebooted_and_removed() {
    let mut cluster = Cluster::configure(vec![data("m1"), data("m2"), data("packaged")]);
    let mut container = Container::new();
    pack(&container.packages(), "1");
    pack(&container.packages(), "2");
    let member = cluster.member("packaged");
    let (address, port) = (member.address.clone(), member.port + 5);
    let config = fs::read_to_string(&member.config).unwrap();
    let config = config.replace(member.dir.to_str().unwrap(), "/var/lib/sempre");
    let router = format!(
        "ROUTER_OPTIONS=--members {} --read-write {address}:{port} --read-only {address}:{}\n",
        member.rest(),
        port + 1
    );
    fs::write(container.packages().join("sempre.toml"), config).unwrap();
    fs::write(container.packages().join("router.env"), router).unwrap();

    // Installation.
    container.boot();
    container.ok("dpkg -i /packages/*-1_*.deb; cp /packages/*.toml /packages/*.env /etc/sempre");
    assert_eq!(
        container.ok("systemd-analyze verify sempre.service sempre-router.service 2>&1"),
        ""
    );
    let doctor = |container: &Container| Report::of(container.sh("sempre --json doctor"));
    doctor(&container).has("services", "warning", "disable --now postgresql.service");
    container.ok("systemctl disable --now postgresql");
    assert!(doctor(&container).has("services", "ok", "").problems().is_empty());
    container.ok("sempre init; systemctl enable --now sempre sempre-router");
    for name in ["m1", "m2"] {
        cluster.ok_at(name, &["join", &container.token()]);
        cluster.run(name);
    }
    cluster.until_healthy();
    cluster.add_hba(r#""host all all 127.0.0.0/8 trust""#);
    let routed = dsn(&address, port);
    until("clients may log in", || query(&routed, "create table if not exists w (id bigint)").ok());
    container.ok("systemctl reload sempre");

    // An upgrade restarts the primary's agent, but not its database or the router.
    let pids =
        "systemctl show --value -p MainPID sempre-router; head -1 /var/lib/sempre/data/*.pid";
    let agent = "systemctl show --value -p MainPID sempre";
    let before = (container.ok(pids), container.ok(agent), cluster.primary_is("packaged"));
    let writer = Writer::start(&routed, 0);
    container.ok("dpkg -i /packages/*-2_*.deb");
    assert_eq!(cluster.until_healthy()["generation"], before.2["generation"]);
    writer.goes_on();
    let mut rows = writer.stop();
    assert!(rows.iter().copied().eq(1..=rows.len() as i64), "an insert failed: {rows:?}");
    assert_eq!(container.ok(pids), before.0);
    assert_ne!(container.ok(agent), before.1);

    // A reboot causes a switchover, and the member returns by itself.
    let writer = Writer::start(&cluster.member("m1").read_write(), 1_000_000);
    container.reboot();
    cluster.until_healthy();
    assert_eq!(cluster.last_change()["cause"], "switchover");
    until("the router is back", || query(&routed, "select 1").ok());
    until("the doctor finds no problem", || doctor(&container).problems().is_empty().then_some(()));

    // A removal switches over, stops every process, and leaves the data.
    cluster.switchover(&["--to", "packaged"]);
    cluster.until_healthy();
    let identity = "cat /etc/sempre/sempre.toml /var/lib/sempre/member.json";
    let before = container.ok(identity);
    container.ok("dpkg --purge sempre; test ! -e /usr/bin/sempre");
    assert_eq!(cluster.last_change()["cause"], "switchover");
    assert_ne!(cluster.last_change()["primary"], "packaged");
    until("no process of the member is left", || {
        container.sh("grep -sxE 'sempre|postgres' /proc/*/comm").1.is_empty().then_some(())
    });
    assert_eq!(container.ok(identity), before);
    let control = container.ok("/usr/lib/postgresql/*/bin/pg_controldata /var/lib/sempre/data");
    assert!(control.contains("shut down"), "{control}");
    writer.goes_on();

    // The member continues with its data after a new installation.
    container.ok("touch /var/lib/sempre/data/not-cloned; dpkg -i /packages/*-2_*.deb");
    container.ok("systemctl start sempre");
    cluster.until_healthy();
    container.ok("test -e /var/lib/sempre/data/not-cloned");
    rows.extend(writer.stop());
    cluster.has_rows(&rows);
}
