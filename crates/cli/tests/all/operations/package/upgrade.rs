//! Upgrades from the .deb of a release, under a real systemd.

use super::{container::Container, pack};
use crate::{
    common::{
        cluster::{Cluster, data, query},
        succeeds,
        timers::patient_options,
        until,
        writer::Writer,
    },
    manual::machine::until_streaming,
    upgrade::released::{CURRENT_LEVEL, PROGRAM_0_3_0, PROGRAM_0_4_0, Program},
};
use serde_json::Value;
use std::{fs, path::Path, process::Command};

/// Prints the process of the database.
const DATABASE: &str = "head -1 /var/lib/sempre/data/postmaster.pid";

/// Packs the released binary with the scripts and units of its own commit, as `old.deb`.
fn pack_release(program: Program, dir: &Path) {
    let script = r#"git -C "$0/../.." archive "$1" | tar -x
        scripts/package.sh "$2" out
        mv out/*.deb old.deb"#;
    let arguments = ["-ec", script, env!("CARGO_MANIFEST_DIR"), program.commit];
    succeeds(Command::new("sh").current_dir(dir).args(arguments).arg(program.binary()));
}

/// Forms the cluster from the release's package. Each machine also has `/packages/new.deb`.
fn install_release(program: Program, cluster: &Cluster) -> Vec<Container> {
    let dir = tempfile::tempdir().unwrap();
    pack_release(program, dir.path());
    let [new, _] = pack(dir.path(), "2");
    let machines = Vec::from_iter(cluster.members.iter().map(|member| {
        let mut machine = Container::new();
        let config = fs::read_to_string(&member.config).unwrap();
        let config = config.replace(member.dir.to_str().unwrap(), "/var/lib/sempre");
        fs::create_dir(machine.packages()).unwrap();
        fs::write(machine.packages().join("sempre.toml"), config).unwrap();
        fs::copy(dir.path().join("old.deb"), machine.packages().join("old.deb")).unwrap();
        fs::copy(&new, machine.packages().join("new.deb")).unwrap();
        machine.boot();
        machine.ok("systemctl disable --now postgresql; dpkg -i /packages/old.deb; cp /packages/sempre.toml /etc/sempre");
        machine
    }));
    let first = &machines[0];
    first.ok(&format!(
        "sempre init {}; systemctl enable --now sempre",
        patient_options(&[]).join(" ")
    ));
    for machine in &machines[1..] {
        machine.ok(&format!("sempre join {}; systemctl enable --now sempre", first.token()));
    }
    until_streaming(first, machines.len() - 1);
    first.ok(
        r#"EDITOR="sed -i 's|^hba = .|&\"host all all 127.0.0.0/8 trust\",|'" sempre config edit"#,
    );
    until("clients may log in", || {
        query(&cluster.members[0].read_write(), "create table if not exists w (id bigint)").ok()
    });
    machines
}

fn status(machine: &Container) -> Value {
    serde_json::from_str(&machine.ok("sempre --json status")).unwrap()
}

fn until_level(machines: &[Container], level: u16) {
    for machine in machines {
        until("the feature level rises", || {
            (status(machine)["feature_level"] == level).then_some(())
        });
    }
}

#[test]
#[ignore = "needs root, a container and release 0.4.0"]
fn package_upgrades_a_cluster_of_0_4_0_without_a_restart_of_its_databases() {
    let names = ["m1", "m2", "m3"];
    let cluster = Cluster::configure(names.map(data).into());
    let machines = install_release(PROGRAM_0_4_0, &cluster);
    until_level(&machines, 4);
    let (first, routed) = (&machines[0], names.map(|name| cluster.member(name).read_write()));

    let (generation, mut count) = (status(first)["generation"].take(), 0);
    for (index, machine) in machines.iter().enumerate().rev() {
        let (before, writer) =
            (machine.ok(DATABASE), Writer::start(&routed[(index + 1) % 3], count));
        writer.goes_on();
        machine.ok("dpkg -i /packages/new.deb");
        machine.ok("test /proc/$(systemctl show --property MainPID --value sempre)/exe -ef /usr/bin/sempre");
        until_streaming(machine, 2);
        writer.goes_on();
        for row in writer.stop() {
            count += 1;
            assert_eq!(row, count, "an insert failed");
        }
        assert_eq!(machine.ok(DATABASE), before);
    }
    until_level(&machines, CURRENT_LEVEL);
    assert_eq!(status(first)["generation"], generation);
    first.ok("sempre switchover --to m2 --yes");
    assert_eq!(query(&routed[0], "select count(*) from w").unwrap(), count.to_string());
}

#[test]
#[ignore = "needs root, a container and release 0.3.0"]
fn package_refuses_a_running_agent_of_0_3_0_until_its_advice_is_followed() {
    let cluster = Cluster::configure(vec![data("m1"), data("m2")]);
    let machines = install_release(PROGRAM_0_3_0, &cluster);
    until_level(&machines, 3);
    let (first, writer) = (&machines[0], Writer::start(&cluster.member("m1").direct(), 0));
    let on_all = |script: &str| Vec::from_iter(machines.iter().map(|machine| machine.ok(script)));
    let installed =
        "dpkg --verify sempre; dpkg-query --show --showformat '${Status} ${Version}' sempre
        systemctl show --property MainPID sempre; sempre --version";
    let (databases, before) = (on_all(DATABASE), on_all(installed));

    for machine in &machines {
        let (code, _, error) = machine.sh("dpkg -i /packages/new.deb");
        assert_eq!(code, 1, "{error}");
        for words in ["has feature level 3", "to 0.4.0 first", "stop all agents once"] {
            assert!(error.contains(words), "{error}");
        }
    }
    assert_eq!(on_all(installed), before);
    writer.goes_on();

    first.ok("sempre maintenance on");
    on_all("systemctl stop sempre");
    writer.goes_on();
    on_all("dpkg -i /packages/new.deb; systemctl start sempre");
    until_level(&machines, CURRENT_LEVEL);
    first.ok("sempre maintenance off");
    until_streaming(first, 1);
    writer.goes_on();
    assert_eq!(on_all(DATABASE), databases);
    let rows = Vec::from_iter(writer.stop().iter().map(i64::to_string));
    let stored = cluster.sql("m1", "select id from w order by id");
    assert_eq!(Vec::from_iter(stored.lines()), rows);
}
