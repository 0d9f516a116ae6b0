//! The whole visit of sempre on machines with systemd and Debian's packages: from the adoption of a
//! server that is in use to the purge of the package.

use crate::{
    common::until, first_use::machines::Machines, manual::machine::until_streaming,
    operations::package::container::Container,
};
use serde_json::Value;
use std::collections::BTreeSet;

/// The commands of a packaged server.
struct Package {
    engine: &'static str,
    install: &'static str,
    unit: &'static str,
    port: u16,
    /// Runs the statement that follows it as the administrator.
    sql: &'static str,
    /// Creates the application's account and tables, and changes a setting.
    prepare: &'static str,
    /// The application's statement, for `$host`, `$port` and `$id`.
    insert: &'static str,
    setup_options: &'static str,
    reinstall: &'static str,
    /// Lists `name=value` for every setting.
    settings: &'static str,
    /// Counts the accounts and the slots of sempre.
    leftovers: &'static str,
    /// A setting that is changed in the cluster, as `settings` shows it.
    change: &'static str,
}

const POSTGRESQL: Package = Package {
    engine: "postgresql",
    install: "true",
    unit: "postgresql@15-main",
    port: 5432,
    sql: "cd /; runuser -u postgres -- psql -qAt -c",
    prepare: "create user app password 'x'; create schema d authorization app;
        create table d.w (id int primary key); alter table d.w owner to app;
        create table d.t as select md5(i::text) v from generate_series(1, 500) i;
        alter user app set statement_timeout = '20s'",
    insert: "psql \"host=$host port=$port user=app password=x dbname=postgres connect_timeout=5\" -c \"insert into d.w values ($id)\"",
    setup_options: "--allow 10.0.0.0/24",
    reinstall: "DEBIAN_FRONTEND=noninteractive dpkg -i --force-confold /postgresql-upgrade/*.deb",
    settings: "select lower(name) || '=' || setting from pg_settings",
    leftovers: "select count(*) from (select rolname from pg_roles union all
        select slot_name from pg_replication_slots) all_names where rolname ~ 'sempre'",
    change: "work_mem=9000",
};

const MARIADB: Package = Package {
    engine: "mariadb",
    install: "systemctl disable --now postgresql; DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends /mariadb/*.deb",
    unit: "mariadb",
    port: 3306,
    sql: "mariadb -Ne",
    prepare: "CREATE DATABASE d; GRANT ALL ON d.* TO app@'%' IDENTIFIED BY 'x';
        CREATE TABLE d.w (id int PRIMARY KEY);
        CREATE TABLE d.t (v char(32) PRIMARY KEY) SELECT md5(seq) v FROM d.seq_1_to_500",
    insert: "mariadb --connect-timeout 5 -h $host -P $port -u app -px -e \"INSERT INTO d.w VALUES ($id)\"",
    setup_options: "",
    reinstall: "DEBIAN_FRONTEND=noninteractive dpkg -i /mariadb/mariadb-server*.deb",
    settings:
        "SELECT CONCAT(LOWER(VARIABLE_NAME), '=', IFNULL(VARIABLE_VALUE, ''))
        FROM information_schema.GLOBAL_VARIABLES WHERE VARIABLE_NAME NOT REGEXP 'GTID.*(POS|STATE)'",
    leftovers: "SELECT COUNT(*) FROM mysql.user WHERE User LIKE 'sempre%'",
    change: "net_retry_count=7",
};

impl Package {
    fn query(&self, machine: &Container, statement: &str) -> String {
        machine.ok(&format!("{} \"{statement}\"", self.sql))
    }

    fn lines(&self, machine: &Container, statement: &str) -> BTreeSet<String> {
        self.query(machine, statement).lines().map(str::to_owned).collect()
    }

    /// Starts an application that writes to every server that lets it.
    fn start_application(&self, machine: &Container) {
        let (port, insert) = (self.port, self.insert);
        let script = format!(
            "id=0; while sleep 1; do
                for server in 127.0.0.1:{port} 10.0.0.2:{port} 10.0.0.1:6432 10.0.0.2:6432; do
                    id=$((id + 1)) host=${{server%:*}} port=${{server#*:}}
                    {insert} >/dev/null 2>&1 && echo $id >>/root/acknowledged
                done
            done"
        );
        std::fs::write(machine.packages().join("application"), script).unwrap();
        machine.ok(
            "touch /root/acknowledged; systemd-run --unit application sh /packages/application",
        );
    }

    #[track_caller]
    fn assert_blocked(&self, machine: &Container) {
        let unit = self.unit;
        assert_ne!(machine.sh(&format!("systemctl start {unit}")).0, 0);
        let status = machine.sh(&format!("systemctl status --full {unit}")).1;
        assert!(status.contains("run 'sempre leave'") && !status.contains("(running)"), "{status}");
        if unit.contains('@') {
            let (code, _, error) = machine.sh("runuser -u postgres -- pg_ctlcluster 15 main start");
            assert!(code != 0 && error.contains("disabled"), "{error}");
        }
    }
}

fn primary(machine: &Container) -> Option<String> {
    let status: Value = serde_json::from_str(&machine.sh("sempre --json status").1).ok()?;
    status["primary"].as_str().filter(|_| status["writable"] == true).map(str::to_owned)
}

/// `last` is the index of the machine that keeps the database: the adopted one, or one that joined.
fn visit(package: &Package, last: usize) {
    let machines = Machines::boot();
    let all = &machines.0;
    let (first, third, survivor, other) = (&all[0], &all[2], &all[last], &all[1 - last]);
    all.iter().for_each(|machine| drop(machine.ok(package.install)));
    package.query(first, package.prepare);
    let (data, settings) =
        (package.lines(first, "SELECT v FROM d.t"), package.lines(first, package.settings));
    package.start_application(first);
    let goes_on = || {
        let count = || first.ok("wc -l </root/acknowledged");
        let before = count();
        until("the application writes", || (count() != before).then_some(()));
    };
    goes_on();

    // The adoption, and two more members.
    all.iter().for_each(|machine| drop(machine.ok("apt install /packages/sempre_*.deb")));
    let printed = first
        .ok(&format!("sempre setup --yes --engine {} {}", package.engine, package.setup_options));
    let joins = printed.lines().filter(|line| line.contains("sempre setup --join"));
    for (machine, join) in all[1..].iter().zip(joins) {
        machine.ok(&format!("{join} --yes"));
    }
    until_streaming(first, 2);
    first.ok(&format!("sempre config set parameters.{}", package.change));
    goes_on();

    // A failover. The old service must not start on the data of the former primary.
    first.ok("systemctl kill --signal KILL sempre; systemctl stop sempre");
    until("another member serves", || primary(third).filter(|name| name != "db1"));
    package.assert_blocked(first);
    goes_on();
    first.ok("systemctl start sempre");
    until_streaming(first, 2);

    // An earlier release has only masked the unit.
    third.ok(&format!(
        "rm -r /etc/systemd/system/{0}.service.d/zz-sempre.conf; sed -i '/by sempre/d' /etc/postgresql/*/main/start.conf
         systemctl mask {0}; systemctl restart sempre",
        package.unit
    ));
    package.assert_blocked(third);

    // A minor upgrade, whose scripts try to start the old service.
    for machine in all {
        machine.ok(package.reinstall);
        package.assert_blocked(machine);
    }
    until("a member serves", || primary(first));
    first.ok("sempre restart --rolling");
    until_streaming(first, 2);
    goes_on();

    // One machine loses the package without `leave`, and a standby leaves.
    let name = format!("db{}", last + 1);
    if primary(survivor).as_ref() != Some(&name) {
        survivor.ok(&format!("sempre switchover --to {name} --yes"));
        until_streaming(survivor, 2);
    }
    let (code, _, error) = survivor.sh("sempre leave --yes");
    assert!(code == 3 && error.contains("has other members"), "{code}: {error}");
    third.ok("dpkg --purge sempre");
    survivor.ok("sempre remove db3 --yes");
    package.assert_blocked(third);
    other.ok("sempre leave --yes");
    package.assert_blocked(other);
    other.ok("sempre leave --yes --start-copy");
    assert_eq!(package.lines(other, "SELECT v FROM d.t"), data);
    goes_on();

    // The last member leaves. Its service must not need the package, or anything that ran before.
    let report: Value = serde_json::from_str(&survivor.ok("sempre --json leave --yes")).unwrap();
    survivor.ok(&format!(
        "dpkg --purge sempre; rm -r /var/lib/sempre /etc/sempre; systemctl restart {0}; systemctl is-enabled {0}",
        package.unit
    ));
    goes_on();
    first.ok("systemctl stop application");

    assert_eq!(package.lines(survivor, "SELECT v FROM d.t"), data);
    let rows = package.lines(survivor, "SELECT id FROM d.w");
    let acknowledged = first.ok("cat /root/acknowledged");
    let lost: Vec<_> = acknowledged.lines().filter(|id| !rows.contains(*id)).collect();
    assert!(lost.is_empty(), "{lost:?}");
    assert_eq!(package.query(survivor, package.leftovers), "0");
    let now = package.lines(survivor, package.settings);
    assert!(now.contains(package.change));
    assert!(!report["settings"].to_string().contains("keepalive"), "{report}");
    let is_listed = |line: &&String| {
        let name = line.split('=').next();
        report["settings"].as_array().unwrap().iter().any(|it| it["name"].as_str() == name)
    };
    // The minor upgrade changes the version, and can add settings.
    let is_comparable = |line: &&String| {
        let name = line.split_inclusive('=').next().unwrap();
        !name.starts_with("server_version") && settings.iter().any(|it| it.starts_with(name))
    };
    let differences = now.symmetric_difference(&settings).filter(is_comparable);
    let unlisted: Vec<_> = differences.filter(|it| !is_listed(it)).collect();
    assert!(unlisted.is_empty(), "{unlisted:?} differ, and the report is {report}");
}

#[test]
#[ignore = "needs root and a container: scripts/container.sh makes it"]
fn packaged_postgresql_is_given_back_on_a_machine_that_joined() {
    visit(&POSTGRESQL, 1);
}

#[test]
#[ignore = "needs root and a container: scripts/container.sh makes it"]
fn packaged_mariadb_is_given_back_on_the_adopted_machine() {
    visit(&MARIADB, 0);
}
