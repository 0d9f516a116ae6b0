//! `cargo xtask backup-mariadb`: compares a full backup and its restore with `mariadb-backup`, piped
//! through `zstd`.
//!
//! The tools alternate on the same running server, a one-member sempre cluster, with two CPUs and
//! zstd level 1. `zstd` and `mbstream` may use both CPUs. Each time includes syncing the result to
//! disk. The peer's restore ends with `--prepare`; sempre's also starts and stops a server. A first
//! round with a tenth of the data shows whether sempre's memory depends on the size.

use super::{
    PROCESSORS, enough_space,
    figures::{median, table},
    server::Server,
    tool,
    watch::{self, Cost},
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The number of rows that take about one MB.
const ROWS_OF_MB: u64 = 4_300;
/// The number of tables. The first has a tenth of the rows.
const TABLES: u64 = 10;
const TOOLS: [&str; 2] = ["sempre", "mariadb-backup | zstd"];
/// The peer's backup and restore. The arguments are the socket, the archive and the target.
const PEER: [&str; 2] = [
    "mariadb-backup --no-defaults --backup --stream=mbstream --socket=\"$1\" --target-dir=\"${2%/*}\" \
     | zstd -q -1 -T2 >\"$2\" && sync -f \"$2\"",
    "mkdir \"$3\" && zstd -dc \"$2\" | mbstream -x -p 2 -C \"$3\" \
     && mariadb-backup --no-defaults --prepare --target-dir=\"$3\" && sync -f \"$3\"",
];

#[derive(clap::Args)]
pub struct Arguments {
    /// Number of rounds at the full size; medians are shown
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Size of the database, MB
    #[arg(long, default_value_t = 2_000)]
    size_mb: u64,
    /// Directory for the database, the repositories and the restores
    #[arg(long, default_value = "/var/tmp")]
    folder: PathBuf,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// The costs by size in MB, phase and tool.
type Costs = BTreeMap<(u64, &'static str, usize), Vec<Cost>>;

pub fn main(arguments: &Arguments) -> Result<bool> {
    for program in ["mariadb-backup", "zstd"] {
        let found = tool::output(program, &["--version"]);
        found.with_context(|| format!("install the package {program}"))?;
    }
    enough_space(&arguments.folder, arguments.size_mb)?;
    // All child processes inherit the affinity, including the server.
    tool::output("taskset", &["-cp", PROCESSORS, &std::process::id().to_string()])?;
    let binary = match &arguments.binary {
        Some(binary) => binary.clone(),
        None => crate::project::build_sempre()?,
    };
    let server = Server::launch(&binary, &arguments.folder, "mariadb")?;
    server.add_repository()?;
    let (mut costs, rows) = (Costs::new(), arguments.size_mb * ROWS_OF_MB / TABLES);
    for (tables, runs) in [(0..1, 1), (1..TABLES, arguments.runs)] {
        let size_mb = arguments.size_mb * tables.end / TABLES;
        eprintln!("filling a database of {size_mb} MB");
        tables.into_iter().try_for_each(|number| fill(&server, number, rows))?;
        flush(&server)?;
        for run in 0..runs {
            // The order alternates, because the first tool finds the disk idle.
            for tool in [run % 2, 1 - run % 2] {
                let (backup, restore) = measure(&server, tool)?;
                eprintln!("{}: {backup:.2?} {restore:.2?}", TOOLS[tool]);
                costs.entry((size_mb, "full backup", tool)).or_default().push(backup);
                costs.entry((size_mb, "restore", tool)).or_default().push(restore);
            }
        }
    }
    print(&costs);
    Ok(true)
}

fn socket(server: &Server) -> PathBuf {
    server.root().join("m1/run/mariadb.sock")
}

fn sql(server: &Server, statements: &str) -> Result<String> {
    let socket = format!("--socket={}", socket(server).display());
    tool::output("mariadb", &["--no-defaults", &socket, "-NBe", statements])
}

/// Adds a table whose rows resemble those of sysbench. They bypass the binary log, so that no
/// archiver runs during a measurement.
fn fill(server: &Server, number: u64, rows: u64) -> Result<()> {
    let statements = format!(
        "SET sql_log_bin = 0, unique_checks = 0, foreign_key_checks = 0; \
         CREATE DATABASE IF NOT EXISTS bench; USE bench; \
         CREATE TABLE t{number} (id INT PRIMARY KEY, k INT, c CHAR(120), pad CHAR(60)) CHARSET latin1; \
         INSERT INTO t{number} SELECT seq, RAND() * {rows}, HEX(RANDOM_BYTES(40)), CONCAT('row ', seq) \
         FROM seq_1_to_{rows}"
    );
    sql(server, &statements).map(drop)
}

/// Waits until the server has written its dirty pages, so that neither tool copies much redo log.
fn flush(server: &Server) -> Result<()> {
    sql(server, "SET GLOBAL innodb_max_dirty_pages_pct = 0, innodb_max_dirty_pages_pct_lwm = 0")?;
    let dirty = "SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_pages_dirty'";
    server.until("the pages are written", || {
        sql(server, dirty).ok()?.ends_with("\t0\n").then_some(())
    })
}

/// The costs of a tool's backup and restore.
fn measure(server: &Server, tool: usize) -> Result<(Cost, Cost)> {
    let restored = server.root().join("restored");
    let (archive, target) = (restored.join("backup.zst"), restored.join("data"));
    let repository = server.root().join("sempre");
    let peer = |script: &str| {
        let mut command = Command::new("bash");
        command.args(["-o", "pipefail", "-c", script, "bash"]);
        watch::run(command.arg(socket(server)).arg(&archive).arg(&target), None, "")
    };
    server.warm(&[&server.data_dir()])?;
    let (backup, restore) = if TOOLS[tool] == "sempre" {
        let mut command = server.sempre(&["--json", "backup", "run", "--full"]);
        let (printed, backup) = watch::run(&mut command, Some(server.agent()), "sempre")?;
        let id = serde_json::from_str::<Value>(&printed)?["id"].as_str().map(str::to_owned);
        let id = id.context("the backup has no ID")?;
        server.warm(&[&repository.join("packs").join(&id)])?;
        let mut command = server.sempre(&["--json", "restore", "--to-backup", "--backup", &id]);
        let (printed, restore) = watch::run(command.arg("--target").arg(&target), None, "sempre")?;
        eprint!("{printed}");
        (backup, restore)
    } else {
        let (_, backup) = peer(PEER[0])?;
        server.warm(&[&archive])?;
        let (_, restore) = peer(PEER[1])?;
        fs::remove_file(&archive)?;
        (backup, restore)
    };
    let size = |dir: &Path| fs::metadata(dir.join("bench/t0.ibd")).map(|file| file.len());
    ensure!(size(&target)? == size(&server.data_dir())?, "a restored table has another size");
    fs::remove_dir_all(&target)?;
    Ok((backup, restore))
}

fn print(costs: &Costs) {
    let header = ["MB", "phase", "runs", "sempre s", "peer s", "x peer", "sempre peak MB"];
    let mut table = table(&header);
    let seconds = |costs: &[Cost]| median(costs.iter().map(|cost| cost.seconds).collect());
    for (&(size_mb, phase, _), own) in costs.iter().filter(|((.., tool), _)| *tool == 0) {
        let (ours, theirs) = (seconds(own), seconds(&costs[&(size_mb, phase, 1)]));
        table.add_row([
            size_mb.to_string(),
            phase.to_owned(),
            own.len().to_string(),
            format!("{ours:.2}"),
            format!("{theirs:.2}"),
            format!("{:.2}", theirs / ours),
            format!("{:.0}", own.iter().map(|cost| cost.peak_mb).fold(0.0, f64::max)),
        ]);
    }
    println!("{table}\nThe peer is `{}`.", TOOLS[1]);
}
