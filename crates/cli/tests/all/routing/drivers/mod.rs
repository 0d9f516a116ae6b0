//! Third-party drivers on the routing port. Each runs its feature checks, and then all of them must
//! keep their sessions across a switchover.
//!
//! `scripts/drivers.sh` installs them; `scripts/setup.sh --test` calls it.

mod sqlx;

use crate::common::{
    cluster::{Cluster, data},
    demo::Demo,
    program, psql, succeeds, until,
};
use std::{
    env,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// A running driver test program; killed when dropped.
struct Driver {
    name: &'static str,
    child: Child,
    says: BufReader<std::process::ChildStdout>,
}

impl Driver {
    fn start(name: &'static str, interpreter: &Path, dsn: &str) -> Self {
        let drivers = drivers();
        let script =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/all/routing/drivers").join(name);
        let mut child = Command::new(interpreter)
            .arg(script)
            .arg(dsn)
            .env("NODE_PATH", drivers.join("node_modules"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| {
                panic!("{name}: {}: {error}; run scripts/drivers.sh", interpreter.display())
            });
        let says = BufReader::new(child.stdout.take().unwrap());
        Self { name, child, says }
    }

    /// Waits until the program prints this word.
    fn says(&mut self, word: &str) {
        let mut line = String::new();
        self.says.read_line(&mut line).unwrap();
        assert_eq!(line.trim(), word, "{} failed; it says why above", self.name);
    }

    fn go_on(&mut self) {
        self.child.stdin.take().unwrap().write_all(b"go\n").unwrap();
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Where scripts/drivers.sh installs them.
fn drivers() -> PathBuf {
    env::var_os("SEMPRE_DRIVERS").map_or_else(|| "/var/tmp/sempre-drivers".into(), PathBuf::from)
}

fn ask(dsn: &str, statement: &str) -> String {
    succeeds(psql().args([dsn, "-c", statement])).trim().to_owned()
}

/// Runs each driver's checks at `dsn`, and checks that its session survives the switchover.
fn drivers_work(dsn: &str, switchover: impl FnOnce()) {
    let python = drivers().join("bin").join("python");
    let mut all = [
        Driver::start("psycopg3.py", &python, dsn),
        Driver::start("asyncpg_driver.py", &python, dsn),
        Driver::start("node_postgres.js", Path::new("node"), dsn),
    ];
    let mut of_rust = sqlx::Client::start(dsn);
    for driver in &mut all {
        driver.says("ready");
    }
    switchover();
    for driver in &mut all {
        driver.go_on();
    }
    of_rust.goes_on();
    for driver in &mut all {
        driver.says("done");
    }
}

fn programs_work(dsn: &str, read_only: &str) {
    succeeds(Command::new(program("pgbench")).args(["-i", "-q", "-s", "1", dsn]));
    let folder = tempfile::tempdir().unwrap();
    let pipeline = folder.path().join("pipeline.sql");
    let lines = "select 1;\n".repeat(30);
    std::fs::write(&pipeline, format!("\\startpipeline\n{lines}\\endpipeline\n")).unwrap();
    for mode in ["simple", "extended", "prepared"] {
        let bench = || {
            let mut command = Command::new(program("pgbench"));
            command.args(["-n", "-M", mode, "-t", "50", "-c", "4"]);
            command
        };
        let out = succeeds(bench().arg(dsn));
        assert!(out.contains("number of transactions actually processed: 200/200"), "{out}");
        if mode != "simple" {
            succeeds(bench().arg("-f").arg(&pipeline).arg(dsn));
        }
    }
    // A dump, restored through the same port by several connections.
    let file = folder.path().join("dump");
    succeeds(
        Command::new(program("pg_dump"))
            .args(["-Fc", "-t", "pgbench_*", "-d", dsn, "-f"])
            .arg(&file),
    );
    let before = ask(dsn, "select count(*), sum(abalance) from pgbench_accounts");
    ask(dsn, "drop table pgbench_accounts, pgbench_branches, pgbench_history, pgbench_tellers");
    succeeds(Command::new(program("pg_restore")).args(["-j", "3", "-d", dsn]).arg(&file));
    assert_eq!(ask(dsn, "select count(*), sum(abalance) from pgbench_accounts"), before);
    // Features that psql implements on the client side.
    let file = folder.path().join("script.sql");
    std::fs::write(&file, "\\copy pgbench_tellers to '/dev/null'\n\\d pgbench_tellers\n").unwrap();
    succeeds(psql().arg(dsn).arg("-f").arg(&file));
    until("the standby has it all", || {
        let accounts = ask(read_only, "select count(*) from pgbench_accounts");
        (accounts == "100000").then_some(())
    });
}

#[test]
fn postgresql_client_tools_work_through_routing() {
    let demo = Demo::start("", &[]);
    programs_work(demo.text("read_write"), demo.text("read_only"));
}

/// No check is skipped: no driver depends on what transaction pooling changes (DEALLOCATE of one
/// name, `lastval()`). A session that uses LISTEN or changes settings keeps its connection from
/// then on.
#[test]
#[ignore = "needs client drivers"]
fn drivers_work_with_transaction_pooling() {
    let member = |name| data(name).route("[route.pool]\nmode = \"transaction\"");
    let cluster = Cluster::start(vec![member("m1"), member("m2")], &[]);
    let first = cluster.member("m1");
    // Omit URL parameters, which asyncpg treats as server settings.
    let dsn = |port: u16| format!("postgresql://postgres@{}:{port}/postgres", first.address);
    let read_write = dsn(first.port + 1);
    programs_work(&read_write, &dsn(first.port + 2));
    drivers_work(&read_write, || {
        cluster.switchover(&["--to", "m2"]);
    });
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs client drivers"]
    fn drivers_work_and_keep_their_sessions_across_a_switchover() {
        let demo = Demo::start("", &["--members", "2"]);
        drivers_work(demo.text("read_write"), || {
            let (code, _, err) = demo.sempre(&["switchover", "--to", "m2", "--yes"]);
            assert_eq!(code, 0, "{err}");
        });
    }
}
