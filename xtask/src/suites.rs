//! `cargo xtask test`: all suites, whatever becomes of the earlier ones.
//!
//! Those with real servers wait most of the time: for a database to start, for a fault to be noticed.
//! Meanwhile the others compute, on whatever the processors have left.

use crate::{
    project::{self, cargo},
    sim,
    tally::{Dialect, Tally},
    watch::{Count, Output, watch},
};
use anyhow::{Result, anyhow};
use comfy_table::{Table, presets};
use std::{
    env,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// For so many simulated clusters one record is simulated: it takes several times as long.
const RECORD_SHARE: u64 = 8;
/// Random tests take the same cases in each run, unless another number is in the environment: what
/// one run finds, the next one finds too.
const CASES: (&str, &str) = ("PROPTEST_RNG_SEED", "1");

/// Clusters of MySQL take their time. So it is a few of them, unless `SEMPRE_MYSQLD` names a server: one that is killed, a
/// group that lives through everything, and sessions that do; beside the tests of MySQL's own crate and of routing.
const FEW_OF_MYSQL: &str = "not test(/_mysql/) or package(sempre-mysql) or package(sempre-route) \
    or test(/a_killed_mysql_|sessions_outlive_their_mysql|a_group_of_mysql_loses_/)";

/// Where `scripts/setup.sh` puts one of 11.4 or later.
const NEW_MARIADB_CLIENT: &str = "/var/tmp/sempre-mariadb/usr/bin/mariadb";

#[derive(clap::Args)]
pub struct Arguments {
    /// Only suites whose name contains this; several times if wished
    #[arg(long)]
    only: Vec<String>,
    /// How many simulated clusters
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
    /// How many times each fault of the lab
    #[arg(long, default_value_t = 1)]
    runs: usize,
}

struct Suite {
    name: &'static str,
    /// Run one after the other, all of them.
    commands: Vec<Command>,
    count: Count,
    /// Why it cannot be run here, if so: it counts as one skipped test.
    missing: Option<&'static str>,
}

struct Suites {
    /// They have real servers.
    servers: Vec<Suite>,
    /// They only compute.
    computing: Vec<Suite>,
}

impl Suite {
    fn new(name: &'static str, count: Count, commands: impl IntoIterator<Item = Command>) -> Self {
        Self { name, commands: commands.into_iter().collect(), count, missing: None }
    }
}

fn command(words: &str) -> Command {
    let mut command = cargo();
    command.args(words.split_whitespace());
    command
}

/// `words` for the simulation's own workspace. All say `--release`, so that macros and build scripts are built once.
fn in_sim(words: &str) -> Command {
    let mut command = project::sim_cargo();
    command.args(words.split_whitespace());
    command
}

/// `words` for the workspace of the fuzz targets. They need a nightly toolchain only to run.
fn in_fuzz(words: &str) -> Command {
    let mut command = command(words);
    command.current_dir(project::root().join("crates/wire/fuzz"));
    command
}

fn works(command: &mut Command) -> bool {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

fn suites(arguments: &Arguments) -> Suites {
    let nextest = works(&mut command("nextest --version"));
    let (unit, dialect) = if nextest {
        ("nextest run --workspace --no-fail-fast --retries 1", Dialect::Nextest)
    } else {
        ("test --workspace --lib --bins --tests --no-fail-fast", Dialect::Libtest)
    };
    let mut unit = command(unit);
    if nextest {
        // Most of the time they wait for a server.
        let cores = thread::available_parallelism().map_or(1, |cores| cores.get());
        unit.args(["--test-threads", &(cores + 1).to_string()]);
        select(&mut unit);
    }
    if env::var_os(CASES.0).is_none() {
        unit.env(CASES.0, CASES.1);
    }
    // What is marked as ignored needs root, and says so: a plain user has it counted as skipped.
    match (is_root(), nextest) {
        (true, true) => unit.args(["--run-ignored", "all"]),
        (true, false) => unit.args(["--", "--include-ignored"]),
        (false, _) => &mut unit,
    };
    // Examples need what tests need, as lints do: without them everything would be read once more, with
    // other features.
    let mut docs = [
        command(
            "doc --workspace --no-deps --lib --examples --bin sempre --bin sempre-fetch-wal --bin xtask",
        ),
        in_sim("doc --release --no-deps --lib --examples"),
    ];
    for doc in &mut docs {
        doc.env("RUSTDOCFLAGS", "-D warnings");
    }
    let lint = |mut command: Command| {
        command.args(["--all-targets", "--", "-D", "warnings"]);
        command
    };
    let mut deny = Suite::new(
        "dependencies",
        Count::Whole,
        [command("deny --offline check bans licenses sources")],
    );
    if !works(&mut command("deny --version")) {
        deny.missing = Some("cargo-deny is not installed");
    }
    let servers = vec![
        Suite::new("unit and integration", Count::Lines(dialect), [unit]),
        lab("faults", &format!("--fault all --runs {}", arguments.runs)),
        lab_of_mariadb(),
    ];
    let computing = vec![
        Suite::new(
            "format",
            Count::Whole,
            [command("fmt --all --check"), in_sim("fmt --check"), in_fuzz("fmt --check")],
        ),
        Suite::new(
            "lints",
            Count::Whole,
            [
                lint(command("clippy --workspace")),
                lint(in_sim("clippy --release")),
                in_fuzz("check --no-default-features"),
            ],
        ),
        deny,
        Suite::new("documentation", Count::Whole, docs),
        Suite::new(
            "documentation examples",
            Count::Lines(Dialect::Libtest),
            [command("test --workspace --doc --no-fail-fast")],
        ),
        Suite::new(
            "simulation's own",
            Count::Lines(Dialect::Libtest),
            [in_sim("test --release --no-fail-fast")],
        ),
        Suite::new(
            "simulated clusters",
            Count::Lines(Dialect::Seeds),
            [sim::command(arguments.seeds, None, false, &[])],
        ),
        Suite::new(
            "simulated records",
            Count::Lines(Dialect::Seeds),
            [sim::command(arguments.seeds / RECORD_SHARE, None, true, &[])],
        ),
    ];
    Suites { servers, computing }
}

/// Tells the tests of the programs that were fetched for them, and leaves out those that need one that is missing: so they count
/// as skipped.
fn select(nextest: &mut Command) {
    let of_mysql = match mysqld() {
        Some(Mysqld::Named) => "all()",
        Some(Mysqld::Fetched(mysqld)) => {
            nextest.env("SEMPRE_MYSQLD", mysqld);
            FEW_OF_MYSQL
        }
        // Their names say it.
        None => "not test(/_mysql/)",
    };
    let client = env::var_os("SEMPRE_MARIADB").unwrap_or_else(|| NEW_MARIADB_CLIENT.into());
    let of_client = match works(Command::new(&client).arg("--version")) {
        true => "all()",
        false => "not test(/_new_mariadb_/)",
    };
    nextest.env("SEMPRE_MARIADB", client);
    let of_kernel = match io_uring::IoUring::new(1) {
        Ok(_) => "all()",
        Err(_) => "not test(/by_io_uring_/)",
    };
    nextest.args(["--filterset", &format!("({of_mysql}) and ({of_client}) and ({of_kernel})")]);
}

/// A MySQL for the tests. Debian 12 has no packages of it.
enum Mysqld {
    /// By `SEMPRE_MYSQLD`.
    Named,
    /// By `scripts/mysql.sh`.
    Fetched(PathBuf),
}

fn mysqld() -> Option<Mysqld> {
    if let Some(named) = env::var_os("SEMPRE_MYSQLD") {
        return PathBuf::from(named).is_file().then_some(Mysqld::Named);
    }
    let fetched = PathBuf::from("/var/tmp/sempre-mysql/usr/sbin/mysqld");
    fetched.is_file().then_some(Mysqld::Fetched(fetched))
}

fn is_root() -> bool {
    works(Command::new("sh").args(["-c", "[ $(id -u) -eq 0 ]"]))
}

/// Those that a cluster of MariaDB answers in ways of its own.
fn lab_of_mariadb() -> Suite {
    let faults = "--engine mariadb --fault switchover --fault db-killed --fault host-lost --fault agent-paused";
    let mut suite = lab("faults with MariaDB", faults);
    if !works(Command::new("mariadb-backup").arg("--version")) {
        suite.missing = Some("mariadb-server and mariadb-backup are not installed");
    }
    suite
}

/// Faults, as root: by ourselves or through sudo. The program is the one that the tests before were
/// built with: it checks its own assumptions, and need not be built once more.
fn lab(name: &'static str, faults: &str) -> Suite {
    let ourselves = env::current_exe().unwrap_or_else(|_| "cargo-xtask".into());
    let binary = project::target_dir().join("debug/sempre");
    let is_root = is_root();
    let mut run = if is_root { Command::new(&ourselves) } else { Command::new("sudo") };
    if !is_root {
        run.args(["--non-interactive", "--preserve-env=SEMPRE_PG_BIN"]).arg(&ourselves);
    }
    run.arg("lab").args(faults.split(' ')).arg("--binary").arg(binary);
    // Any other words would build it with other features of what it depends on, all anew.
    let build = command("test --workspace --no-run --quiet");
    let mut suite = Suite::new(name, Count::Lines(Dialect::Plain), [build, run]);
    if !is_root && !works(Command::new("sudo").args(["--non-interactive", "true"])) {
        suite.missing = Some("network namespaces need root");
    }
    suite
}

struct Outcome {
    name: &'static str,
    tally: Tally,
    took: Duration,
    note: String,
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let wanted = |name: &str| {
        arguments.only.is_empty() || arguments.only.iter().any(|part| name.contains(part.as_str()))
    };
    let run_all = |suites: Vec<Suite>, output: fn() -> Output| {
        let suites = suites.into_iter().filter(|suite| wanted(suite.name));
        suites.map(|suite| run(suite, &output())).collect::<Result<Vec<_>>>()
    };
    let Suites { servers, computing } = suites(arguments);
    let (computed, served) = thread::scope(|scope| {
        let computing = scope.spawn(|| {
            // Of this thread, and so of what it starts: real servers come first.
            let _ = rustix::process::nice(19);
            run_all(computing, Output::later)
        });
        let served = run_all(servers, || Output::Now);
        (computing.join(), served)
    });
    let computed = computed.map_err(|_| anyhow!("the suites that compute broke off"))?;
    let mut total = Tally::default();
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(["suite", "passed", "failed", "skipped", "took s", ""]);
    for Outcome { name, tally, took, note } in computed?.into_iter().chain(served?) {
        total += tally;
        let Tally { passed, failed, skipped } = tally;
        let numbers = [passed, failed, skipped].map(|n| n.to_string());
        let [passed, failed, skipped] = numbers;
        let took = format!("{:.1}", took.as_secs_f64());
        table.add_row([name.into(), passed, failed, skipped, took, note]);
    }
    println!("{table}");
    println!("{} passed, {} failed, {} skipped", total.passed, total.failed, total.skipped);
    Ok(total.failed == 0)
}

fn run(suite: Suite, output: &Output) -> Result<Outcome> {
    output.say(&format!("==== {}", suite.name));
    let began = Instant::now();
    let mut tally = Tally::default();
    let mut note = String::new();
    if let Some(missing) = suite.missing {
        output.say(&format!("not run: {missing}"));
        tally.skipped = 1;
        note = missing.into();
    } else {
        let mut succeeded = true;
        for mut command in suite.commands {
            let (success, counted) = watch(&mut command, suite.count, output)?;
            succeeded &= success;
            tally += counted;
        }
        match (suite.count, succeeded) {
            (Count::Whole, true) => tally = Tally { passed: 1, ..Tally::default() },
            (Count::Whole, false) => tally = Tally { failed: 1, ..Tally::default() },
            (Count::Lines(_), true) => {}
            (Count::Lines(_), false) => {
                if tally.failed == 0 {
                    // It did not get as far as counting: it did not build, or it died.
                    tally.failed = 1;
                    note = "broke off".into();
                }
            }
        }
    }
    output.show();
    Ok(Outcome { name: suite.name, tally, took: began.elapsed(), note })
}
