//! python-mysql-replication, pt-online-schema-change, `mysqldump` and mysqld_exporter.

use super::{CHANGES, Event, Exporter, Results, Tool, installed};
use crate::{
    common::{
        cluster::{Cluster, Spec, data, witness},
        succeeds, told, until,
    },
    mariadb::{
        old::{Old, place},
        rig::{EngineSetup, MARIADB, mysql},
    },
    scenario::database::found,
};
use std::{
    fs,
    ops::RangeInclusive,
    process::{Command, Stdio},
};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/neighbors");

#[test]
#[ignore = "needs neighboring tools"]
fn mariadb_tools_work_after_adoption_switchover_and_crash() {
    tools_work(&MARIADB);
}

#[test]
#[ignore = "needs MySQL and neighboring tools"]
fn mysql_tools_work_after_adoption_switchover_and_crash() {
    tools_work(&mysql());
}

fn tools_work(make: &EngineSetup) {
    let mut cluster = Cluster::configure(Vec::new());
    let mut old = Old::make(&place(&mut cluster, make, "a"), make);
    cluster.place(Spec { more: make.config.clone(), ..data("b") });
    cluster.place(witness("w"));
    let position = start_plain_server(&cluster, make, &mut old);

    // Both tools use the database ports, and keep running through the adoption.
    let [a, b] = ["a", "b"].map(|name| cluster.member(name));
    let [a, b] = [a, b].map(|member| format!("{}:{}", member.address, member.port));
    let mut reader = Command::new(installed("python/bin/python"));
    reader.arg(format!("{FILES}/binlog_reader.py")).args([make.name, position.trim(), &a, &b]);
    let mut exporter = Command::new(installed("usr/bin/prometheus-mysqld-exporter"));
    exporter.args(["--config.my-cnf=/dev/null", "--mysqld.username=tools"]);
    exporter.arg(format!("--mysqld.address={a}")).env("MYSQLD_EXPORTER_PASSWORD", "x");
    let mut tools = Tools {
        make,
        reader: Tool::start(&mut reader, &cluster, "binlog_reader"),
        changes_read: 0,
        exporter: Exporter::start(&mut exporter),
    };
    let plain = tools.round(&mut cluster, Event::Nothing);
    assert!(plain.data.contains("(110,110,7)"), "{}", plain.data);

    found(&mut cluster, &["--engine", make.name]);
    cluster.primary_is("a");
    assert!(old.has_ended());
    cluster.join("b");
    cluster.join("w");
    cluster.until_healthy();
    for event in [Event::Switchover, Event::Crash] {
        tools.round(&mut cluster, event).assert_same_as(&plain, event);
    }
}

/// Starts the server with the settings and the account that the tools need. Returns its GTID set.
fn start_plain_server(cluster: &Cluster, make: &EngineSetup, old: &mut Old) -> String {
    let (settings, monitor, position) = match make.name {
        "mysql" => (
            "gtid_mode = ON\nenforce_gtid_consistency = ON\nsecure_file_priv = NULL",
            "",
            "SELECT @@gtid_executed",
        ),
        _ => ("", ", SLAVE MONITOR", "SELECT @@gtid_binlog_pos"),
    };
    let (member, file) = (cluster.member("a"), old.home.join("my.cnf"));
    let text = format!(
        "[mysqld]\n{settings}\nlog_bin = old-bin\nbinlog_format = ROW\nbinlog_row_metadata = FULL\n\
         log_bin_trust_function_creators = 1\nserver_id = 7\nskip_name_resolve\n\
         port = {}\nbind_address = {}\nsocket = {}/socket\n",
        member.port,
        member.address,
        old.home.display()
    );
    fs::write(&file, text).unwrap();
    old.start(&file);
    let account = format!(
        "CREATE DATABASE shop CHARACTER SET utf8mb4; CREATE USER tools@'%' IDENTIFIED BY 'x'; \
         GRANT ALL ON shop.* TO tools@'%'; \
         GRANT SELECT, PROCESS, REPLICATION SLAVE, REPLICATION CLIENT{monitor} ON *.* TO tools@'%'"
    );
    old.run(&account).unwrap();
    old.run(position).unwrap()
}

struct Tools<'a> {
    make: &'a EngineSetup,
    reader: Tool,
    /// The number of the reader's changes that belong to earlier rounds.
    changes_read: usize,
    exporter: Exporter,
}

impl Tools<'_> {
    fn round(&mut self, cluster: &mut Cluster, event: Event) -> Results {
        let (host, port) = (cluster.member("a").address.clone(), event.write_port(cluster));
        let sql = |statements: &str| {
            let mut client = Command::new("mariadb");
            succeeds(log_in(&mut client, &host, port).args(["-e", statements, "shop"]))
        };
        sql("DROP TABLE IF EXISTS orders; CREATE TABLE orders (id INT PRIMARY KEY, total INT)");
        sql(&insert(1..=100));
        // Without statistics, pt-online-schema-change copies the table in one chunk.
        sql("ANALYZE TABLE orders");

        // The event happens between two chunks, while the triggers copy the clients' changes.
        let mut alter = Tool::start(&mut schema_change(&host, port), cluster, "schema_change");
        alter.until("a chunk is copied", |output| output.find("A chunk is copied."));
        sql("UPDATE orders SET total = 0 WHERE id <= 10");
        event.cause(cluster);
        sql("DELETE FROM orders WHERE id > 90");
        // `wait` closes the tool's input.
        let exit = alter.process.0.wait().unwrap();
        assert!(exit.success(), "{event:?}: {}", fs::read_to_string(&alter.output).unwrap());
        sql(&insert(101..=110));

        let earlier = self.changes_read;
        let changes = self.reader.until("python-mysql-replication has all changes", |output| {
            let lines = output.lines().filter(|line| line.starts_with("shop.orders "));
            let changes: Vec<_> = lines.skip(earlier).map(str::to_owned).collect();
            (changes.len() >= CHANGES).then_some(changes)
        });
        self.changes_read += changes.len();

        let data = succeeds(&mut self.dump(&host, port));
        if event != Event::Nothing {
            until("the read-only port gives the same dump", || {
                let (code, dump, _) = told(self.dump(&host, port + 1).output().unwrap());
                (code == 0 && dump == data).then_some(())
            });
        }
        let role = format!("mysql_global_variables_read_only {}", event.standby_metric());
        Results { changes, data, metrics: self.exporter.until_samples(&["mysql_up 1", &role]) }
    }

    /// The engine's own `mysqldump`.
    fn dump(&self, host: &str, port: u16) -> Command {
        let of_mysql = self.make.programs.as_ref().map(|dir| dir.join("../bin/mysqldump"));
        let mut command = Command::new(of_mysql.unwrap_or_else(|| "mariadb-dump".into()));
        log_in(&mut command, host, port);
        command.args((self.make.name == "mysql").then_some("--set-gtid-purged=OFF"));
        command.args(["--single-transaction", "--skip-comments", "--routines", "--events", "shop"]);
        command
    }
}

fn log_in<'a>(client: &'a mut Command, host: &str, port: u16) -> &'a mut Command {
    client.args(["--no-defaults", "-utools", "-px"]);
    client.args([format!("--host={host}"), format!("--port={port}")])
}

fn insert(ids: RangeInclusive<u32>) -> String {
    let rows: Vec<_> = ids.map(|id| format!("({id}, {id})")).collect();
    format!("INSERT INTO orders (id, total) VALUES {}", rows.join(", "))
}

/// pt-online-schema-change, which waits after its first chunk until its input is closed.
fn schema_change(host: &str, port: u16) -> Command {
    let mut command = Command::new("perl");
    command.arg(installed("usr/bin/pt-online-schema-change")).env("PERL5LIB", installed("perl"));
    // The version check would contact Percona's server.
    command.args(["--no-version-check", "--recursion-method=none", "--chunk-size=10"]);
    command.args(["--execute", "--alter=ADD note INT DEFAULT 7"]);
    command.arg(format!("--plugin={FILES}/pause.pl")).stdin(Stdio::piped());
    command.arg(format!("h={host},P={port},u=tools,p=x,D=shop,t=orders"));
    command
}
