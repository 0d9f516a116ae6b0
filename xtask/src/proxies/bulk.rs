//! Much at once: COPY, and a row of 100 MB.

use super::ways::{Way, Ways};
use super::{crowd::field, median, table};
use anyhow::{Result, ensure};
use std::{
    fs::{self, File},
    process::Stdio,
    time::Instant,
};

const ROW_MB: u32 = 100;
/// The row comes so often in each round: it takes a second, most of it the client's, and that varies.
const ROW_TIMES: usize = 8;
/// One line of what is copied: 999 bytes and the end of the line.
const LINE: usize = 1_000;

struct Run {
    out_mb_s: f64,
    in_mb_s: f64,
    /// The most memory the process in the middle had, more than before, MB.
    peak_mb: f64,
}

pub fn measure(ways: &Ways, rounds: usize, copy_mb: u32) -> Result<()> {
    // First: what COPY writes keeps the machine busy for a while.
    let rows = in_turns(ways, rounds * ROW_TIMES, |way| row(ways, way))?;
    let folder = tempfile::tempdir_in("/var/tmp")?;
    let file = folder.path().join("lines");
    let line = format!("{}\n", "x".repeat(LINE - 1));
    fs::write(&file, line.repeat(1_000_000 / LINE * copy_mb as usize))?;
    ways.psql(&ways.all[0], "create unlogged table bulk (line text)")?;
    let runs = in_turns(ways, rounds, |way| run(ways, way, copy_mb, &file))?;
    let mut shown =
        table(&["way", "COPY out MB/s", "COPY in MB/s", "100 MB row MB/s", "peak MB more"]);
    for ((way, own), row) in ways.all.iter().zip(&runs).zip(&rows) {
        let of = |runs: &[Run], value: fn(&Run) -> f64| runs.iter().map(value).collect::<Vec<_>>();
        let rate = |value| beside(&of(own, value), &of(&runs[0], value));
        shown.add_row([
            way.name.to_owned(),
            rate(|r| r.out_mb_s),
            rate(|r| r.in_mb_s),
            beside(row, &rows[0]),
            way.pid.map_or("-".into(), |_| format!("{:.1}", median(of(own, |r| r.peak_mb)))),
        ]);
    }
    println!(
        "COPY of {copy_mb} MB both ways, {rounds} rounds; medians, also of the shares of direct in each round\n{shown}"
    );
    Ok(())
}

/// What each way gives, so many times. Each round begins with another one, as each leaves work behind for the machine.
fn in_turns<T>(ways: &Ways, rounds: usize, of: impl Fn(&Way) -> Result<T>) -> Result<Vec<Vec<T>>> {
    let mut all: Vec<Vec<T>> = ways.all.iter().map(|_| Vec::new()).collect();
    for round in 0..rounds {
        for (way, index) in ways.all.iter().zip(0..).cycle().skip(round).take(all.len()) {
            all[index].push(of(way)?);
        }
    }
    Ok(all)
}

/// The machine's speed changes from round to round, so each rate is compared with the direct one of its own round.
fn beside(rates: &[f64], direct: &[f64]) -> String {
    let shares = rates.iter().zip(direct).map(|(rate, direct)| 100.0 * rate / direct);
    format!("{:.0} ({:.0} %)", median(rates.to_vec()), median(shares.collect()))
}

fn row(ways: &Ways, way: &Way) -> Result<f64> {
    timed(ways, way, &format!("select repeat('x', {ROW_MB} * 1000000)"), None, ROW_MB)
}

fn run(ways: &Ways, way: &Way, copy_mb: u32, file: &std::path::Path) -> Result<Run> {
    let before = match way.pid {
        Some(pid) => {
            // 5: the highest resident size so far is forgotten.
            fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
            field(pid, "VmRSS:")?
        }
        None => 0,
    };
    let rows = u64::from(copy_mb) * 1_000_000 / LINE as u64;
    let out = format!(
        "copy (select repeat('x', {}) from generate_series(1, {rows})) to stdout",
        LINE - 1
    );
    let out_mb_s = timed(ways, way, &out, None, copy_mb)?;
    ways.psql(&ways.all[0], "truncate bulk")?;
    let in_mb_s = timed(ways, way, "copy bulk from stdin", Some(file), copy_mb)?;
    // For its memory.
    row(ways, way)?;
    let peak_mb = match way.pid {
        Some(pid) => field(pid, "VmHWM:")?.saturating_sub(before) as f64 / 1024.0,
        None => 0.0,
    };
    Ok(Run { out_mb_s, in_mb_s, peak_mb })
}

fn timed(
    ways: &Ways,
    way: &Way,
    statement: &str,
    input: Option<&std::path::Path>,
    mb: u32,
) -> Result<f64> {
    let mut command = ways.client(way, "psql");
    command.args(["-X", "-q", "-At", "-v", "ON_ERROR_STOP=1", "-c", statement]);
    command.stdout(Stdio::null());
    if let Some(file) = input {
        command.stdin(File::open(file)?);
    }
    let began = Instant::now();
    ensure!(command.status()?.success(), "{}: {statement} failed", way.name);
    Ok(f64::from(mb) / began.elapsed().as_secs_f64())
}
