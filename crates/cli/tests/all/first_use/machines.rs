//! Three machines with systemd, their own addresses, and Debian's packages with their defaults.

use crate::{
    common::{plain_server::done, until},
    manual::{machine::until_streaming, page::Page},
    operations::package::{container::Container, pack},
};
use std::process::Command;

/// The machines `db1` to `db3` at 10.0.0.1 to 10.0.0.3. They reach only each other.
pub struct Machines(pub Vec<Container>);

fn namespace(number: usize) -> String {
    format!("sempre-{}-{number}", std::process::id())
}

fn shell(script: &str) {
    done(Command::new("sh").args(["-ec", script]));
}

impl Machines {
    pub fn boot() -> Self {
        let (mut all, hub) = (Self(Vec::new()), namespace(0));
        shell(&format!("ip netns add {hub}; ip -n {hub} link add hub up type bridge"));
        for n in 1..=3 {
            let (mut machine, own) = (Container::new(), namespace(n));
            shell(&format!(
                "ip netns add {own}; ip -n {hub} link add v{n} up master hub type veth peer eth0 netns {own}
                 ip -n {own} address add 10.0.0.{n}/24 dev eth0; ip -n {own} link set eth0 up; ip -n {own} link set lo up"
            ));
            match all.0.first() {
                Some(first) => {
                    done(Command::new("cp").arg("-al").args([first.packages(), machine.packages()]))
                }
                None => drop(pack(&machine.packages(), "1")),
            }
            machine.network = Some(own);
            machine.boot();
            machine.ok(&format!(
                "hostname db{n}; printf '127.0.0.1 localhost\\n127.0.1.1 db{n}\\n' >/etc/hosts"
            ));
            all.0.push(machine);
        }
        all
    }

    /// Runs the six commands, and returns the connection string.
    fn set_up(&self, install: &str, setup: &str) -> String {
        self.0.iter().for_each(|machine| drop(machine.ok(&format!("cd /packages; {install}"))));
        let printed = self.0[0].ok(setup);
        let joins: Vec<_> =
            printed.lines().filter(|line| line.contains("sempre setup --join")).collect();
        for (machine, join) in self.0[1..].iter().zip(&joins) {
            machine.ok(&format!("{join} --yes"));
        }
        until_streaming(&self.0[0], 2);
        let state = "cat /etc/sempre/*; systemctl show -p MainPID sempre; sempre config show";
        for (machine, command) in
            [(&self.0[0], setup), (&self.0[1], &format!("{} --yes", joins[0]))]
        {
            let before = machine.ok(state);
            assert!(machine.ok(command).contains("10.0.0.1:6432,10.0.0.2:6432,10.0.0.3:6432/"));
            assert_eq!(machine.ok(state), before, "a second run changed something");
        }
        printed.lines().last().unwrap().trim().to_owned()
    }

    /// Runs a drill, and reboots two machines. `check` must pass on every machine afterwards.
    fn drill_and_reboot(&mut self, check: &str) {
        let report = self.0[2].ok("sempre drill failover --yes --to db2");
        assert!(report.contains("sessions ended:    0 of"), "{report}");
        for index in [0, 1] {
            until_streaming(&self.0[2], 2);
            self.0[index].reboot();
            until_streaming(&self.0[index], 2);
        }
        for machine in &self.0 {
            assert_eq!(machine.ok(check), "7");
            until("the doctor finds no problem", || {
                (machine.sh("sempre doctor").0 == 0).then_some(())
            });
        }
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        self.0.clear();
        (0..=3).for_each(|n| {
            drop(Command::new("ip").args(["netns", "delete", &namespace(n)]).output())
        });
    }
}

#[test]
#[ignore = "needs root and a container: scripts/container.sh makes it"]
fn packaged_postgresql_becomes_a_cluster_in_six_commands() {
    let (mut machines, mut page) =
        (Machines::boot(), Page::before("guides/install.md", "Installing by hand"));
    let psql = "cd /; runuser -u postgres -- psql -At";
    for machine in &machines.0 {
        machine.ok("make-ssl-cert generate-default-snakeoil --force-overwrite; systemctl restart postgresql@*");
    }
    machines.0[0]
        .ok(&format!("{psql} -c \"create table t as select 7; create user old password 'x'\""));
    page.substitute("install postgresql", "install");
    let url = machines.set_up(&page.block("apt install"), &page.block("sempre setup --yes"));
    let first = &machines.0[0];
    let verified = "host=db1 hostaddr=127.0.0.1 user=old password=x dbname=postgres sslmode=verify-full \
         sslrootcert=/etc/ssl/certs/ssl-cert-snakeoil.pem";
    first.ok(&format!(
        "for port in 5432 6432; do psql \"{verified} port=$port\" -c 'select 1'; done"
    ));
    assert!(first.sh("runuser -u nobody -- sempre status").2.contains("SEMPRE-0001"));
    let seen = first.ok(&format!(
        "psql {url} -c 'create temp table a ()' -c '\\! sempre clients; for n in $(seq 100); do \
         sempre doctor | grep \"end 1 session\" && break; sleep 0.2; done'"
    ));
    assert!(
        seen.contains("a switchover ends it") && seen.contains("would end 1 session on db1"),
        "{seen}"
    );
    machines.drill_and_reboot(&format!(
        "psql -q {url} -c 'create temp table a ()'; {psql} -c 'table t'"
    ));
    // A standby that reconnects loads the new library for replication.
    let reconnect = format!(
        "{psql} -c 'select pg_terminate_backend(pid) from pg_stat_replication'
         psql {url} -c \"create table t$(date +%s%N) ()\""
    );
    super::package_upgrade::upgrade(&machines.0, "/postgresql-upgrade/*.deb", &reconnect);
}

#[test]
#[ignore = "needs root and a container: scripts/container.sh makes it"]
fn packaged_mariadb_becomes_a_cluster_in_six_commands() {
    let mut machines = Machines::boot();
    for machine in &machines.0 {
        machine.ok(
            "systemctl disable --now postgresql; DEBIAN_FRONTEND=noninteractive apt-get install -y \
             --no-install-recommends /mariadb/*.deb",
        );
    }
    machines.0[0].ok(
        "mariadb -e \"CREATE DATABASE d; CREATE TABLE d.t (id int PRIMARY KEY) SELECT 7 id; GRANT \
         ALL ON d.* TO old@localhost IDENTIFIED BY 'x'\"",
    );
    let url = machines
        .set_up("apt install ./sempre_*.deb", "sempre setup --yes --engine mariadb --app-user app");
    machines.0[0].ok("mariadb -u old -px -e 'CREATE FUNCTION d.f() RETURNS int RETURN 1'");
    let password = url.split([':', '@']).nth(2).unwrap();
    machines.drill_and_reboot(&format!(
        "mariadb -h 10.0.0.3 -P 6432 -u app -p{password} app -e 'DO 1'; mariadb -h 127.0.0.1 -u old -px -e 'DO 1'
         runuser -u nobody -- mariadb -u old -px -Ne 'SELECT * FROM d.t'"
    ));
    let write = format!(
        "mariadb -h 10.0.0.3 -P 6432 -u app -p{password} app -e \"CREATE TABLE t$(date +%s%N) (id int PRIMARY KEY)\""
    );
    super::package_upgrade::upgrade(&machines.0, "/mariadb/mariadb-server*.deb", &write);
}
