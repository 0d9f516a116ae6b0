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
/// The same for COPY out: it keeps both processors busy, and takes twice as long whenever the machine has other work.
const OUT_TIMES: usize = 3;
/// One line of what is copied: 999 bytes and the end of the line.
const LINE: usize = 1_000;

pub fn measure(ways: &Ways, rounds: usize, copy_mb: u32) -> Result<()> {
    let before = ways.all.iter().map(|way| way.pid.map(resident_anew).transpose());
    let before = before.collect::<Result<Vec<_>>>()?;
    let row = format!("select repeat('x', {ROW_MB} * 1000000)");
    let rows = in_turns(ways, rounds * ROW_TIMES, |way| timed(ways, way, &row, None, ROW_MB))?;
    let (text, lines) = (LINE - 1, 1_000_000 / LINE * copy_mb as usize);
    let out =
        format!("copy (select repeat('x', {text}) from generate_series(1, {lines})) to stdout");
    let outs = in_turns(ways, rounds * OUT_TIMES, |way| timed(ways, way, &out, None, copy_mb))?;
    // Last: what it writes keeps the machine busy for a while.
    let folder = tempfile::tempdir_in("/var/tmp")?;
    let file = folder.path().join("lines");
    fs::write(&file, format!("{}\n", "x".repeat(text)).repeat(lines))?;
    ways.psql(&ways.all[0], "create unlogged table bulk (line text)")?;
    let ins = in_turns(ways, rounds, |way| {
        ways.psql(&ways.all[0], "truncate bulk")?;
        timed(ways, way, "copy bulk from stdin", Some(&file), copy_mb)
    })?;
    let mut shown =
        table(&["way", "COPY out MB/s", "COPY in MB/s", "100 MB row MB/s", "peak MB more"]);
    for (index, (way, before)) in ways.all.iter().zip(before).enumerate() {
        let peak = match way.pid.zip(before) {
            Some((pid, before)) => {
                format!("{:.1}", field(pid, "VmHWM:")?.saturating_sub(before) as f64 / 1024.0)
            }
            None => "-".into(),
        };
        let [out, into, row] = [&outs, &ins, &rows].map(|rates| beside(&rates[index], &rates[0]));
        shown.add_row([way.name.to_owned(), out, into, row, peak]);
    }
    println!(
        "COPY of {copy_mb} MB both ways, {rounds} rounds; medians, also of the shares of direct in each round\n{shown}"
    );
    Ok(())
}

/// The resident size of a process, kB. Its highest so far is forgotten.
fn resident_anew(pid: u32) -> Result<u64> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    field(pid, "VmRSS:")
}

/// The rate of each way, so many times. Each round begins with another one, as each leaves work behind for the machine.
fn in_turns(ways: &Ways, rounds: usize, of: impl Fn(&Way) -> Result<f64>) -> Result<Vec<Vec<f64>>> {
    let mut all = vec![Vec::new(); ways.all.len()];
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

/// MB/s.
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
