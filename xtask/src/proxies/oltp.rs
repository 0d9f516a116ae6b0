//! sysbench on MariaDB and MySQL: queries a second and their time.

use super::ways::{Way, Ways, output};
use super::{Arguments, median, rate::processor_us, table};
use anyhow::{Context, Result};
use std::{collections::BTreeMap, process::Command};

/// Rows of each of sysbench's tables; the tables together stay in memory.
const ROWS: &str = "--table-size=100000";
const TABLES: &str = "--tables=4";

/// What is measured: a name, sysbench's script, and whether statements are prepared.
const LOADS: [(&str, &str, &str); 3] = [
    ("point select, prepared", "oltp_point_select", "auto"),
    ("point select, text", "oltp_point_select", "disable"),
    ("read and write", "oltp_read_write", "auto"),
];

struct Run {
    per_second: f64,
    /// Of a transaction.
    p95_ms: f64,
    /// Processor time of the process in the middle for each query, µs.
    middle_us: f64,
}

pub fn measure(ways: &Ways, arguments: &Arguments) -> Result<()> {
    let Arguments { rounds, seconds, clients, .. } = *arguments;
    output(sysbench(ways, &ways.all[0], "oltp_read_write").arg("prepare"))?;
    let mut shown =
        table(&["load", "way", "queries/s", "of direct", "p95 ms", "processor µs a query"]);
    for load in LOADS {
        let mut runs: BTreeMap<&str, Vec<Run>> = BTreeMap::new();
        for _ in 0..rounds {
            for way in &ways.all {
                let run = run(ways, way, load, arguments)?;
                eprintln!("{}, {}: {:.0} queries/s", load.0, way.name, run.per_second);
                runs.entry(way.name).or_default().push(run);
            }
        }
        let of = |way: &str, value: fn(&Run) -> f64| {
            median(runs.get(way).into_iter().flatten().map(value).collect())
        };
        let direct = of("direct", |run| run.per_second);
        for way in &ways.all {
            let per_second = of(way.name, |run| run.per_second);
            shown.add_row([
                load.0.to_owned(),
                way.name.to_owned(),
                format!("{per_second:.0}"),
                format!("{:.0} %", per_second / direct * 100.0),
                format!("{:.2}", of(way.name, |run| run.p95_ms)),
                way.pid.map_or_else(String::new, |_| {
                    format!("{:.1}", of(way.name, |run| run.middle_us))
                }),
            ]);
        }
    }
    println!("sysbench, {clients} clients, {rounds} rounds of {seconds} s, medians\n{shown}");
    Ok(())
}

fn sysbench(ways: &Ways, way: &Way, script: &str) -> Command {
    let mut command = Command::new("sysbench");
    command.args([script, "--db-driver=mysql", ROWS, TABLES]).args([
        format!("--mysql-host={}", way.host),
        format!("--mysql-port={}", way.port),
        format!("--mysql-user={}", ways.user),
        format!("--mysql-password={}", ways.password),
        format!("--mysql-db={}", ways.user),
    ]);
    command
}

fn run(
    ways: &Ways,
    way: &Way,
    (_, script, prepares): (&str, &str, &str),
    Arguments { seconds, clients, tls, .. }: &Arguments,
) -> Result<Run> {
    let mut command = sysbench(ways, way, script);
    if *tls {
        command.current_dir(ways.certificates()?).arg("--mysql-ssl=on");
    }
    command.args([
        format!("--db-ps-mode={prepares}"),
        format!("--time={seconds}"),
        format!("--threads={clients}"),
        "run".into(),
    ]);
    let before = way.pid.map_or(Ok(0.0), processor_us)?;
    let printed = output(&mut command)?;
    let spent = way.pid.map_or(Ok(0.0), processor_us)? - before;
    let (queries, per_second) = queries(&printed).context("sysbench did not say how many")?;
    let p95_ms = after(&printed, "95th percentile:").context("sysbench told no times")?;
    Ok(Run { per_second, p95_ms, middle_us: spent / queries.max(1.0) })
}

/// The figures in `queries: 1234 (567.8 per sec.)`.
fn queries(printed: &str) -> Option<(f64, f64)> {
    let line = printed.lines().find_map(|line| line.trim().strip_prefix("queries:"))?;
    let (count, rate) = line.split_once('(')?;
    Some((count.trim().parse().ok()?, rate.split(' ').next()?.parse().ok()?))
}

fn after(printed: &str, words: &str) -> Option<f64> {
    printed.lines().find_map(|line| line.trim().strip_prefix(words))?.trim().parse().ok()
}
