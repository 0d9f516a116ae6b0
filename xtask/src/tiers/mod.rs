//! `cargo xtask test`: the runner of `make test`, `make lint` and `make test-full`.
//!
//! A tier is a list of units: tests, lab faults, batches of seeds, fuzz targets and lints. The full
//! tier contains the other two. Each result is appended to a journal, so that a run can be divided,
//! interrupted and resumed.

mod catalog;
mod ignored;
mod journal;
mod lints;
mod needs;
mod nextest;
mod report;
mod source;
mod stage;
mod unit;

pub use stage::print_status;

use anyhow::{Context, Result};
use journal::Journal;
use report::Report;
use source::Source;
use std::{env, time::Instant};
use unit::{Selection, Shard, Tier};

#[derive(clap::Args)]
pub struct Arguments {
    /// Run the full tier, as `make test-full` does
    #[arg(long)]
    full: bool,
    /// Run only the lints, as `make lint` does
    #[arg(long, conflicts_with = "full")]
    lints: bool,
    /// Only this area, module or unit, such as `mariadb` or `lab::postgresql::hung`; may be repeated
    #[arg(long = "area", value_name = "NAME")]
    areas: Vec<String>,
    /// Only the Kth of N parts
    #[arg(long, value_name = "K/N")]
    shard: Option<Shard>,
    /// Run only the units that have no result for this source tree and these servers
    #[arg(long, group = "stored")]
    resume: bool,
    /// Run nothing; print the stored results, and fail if a unit failed or has not run
    #[arg(long, group = "stored")]
    report: bool,
    /// With --resume or --report, also accept results of this commit and of later ones
    #[arg(long, value_name = "COMMIT", requires = "stored")]
    since: Option<String>,
    /// Run nothing; print the names of the units
    #[arg(long, conflicts_with = "stored")]
    list: bool,
    /// Skip units whose requirements are missing, also in the full tier and with CI=true
    #[arg(long)]
    allow_missing: bool,
    /// The duration of a stage that ran before this command, for the summary
    #[arg(long, hide = true, value_name = "STAGE=SECONDS", value_parser = stage_time)]
    prepared: Vec<(String, f64)>,
}

fn stage_time(text: &str) -> Result<(String, f64)> {
    let (stage, seconds) = text.split_once('=').context("expected STAGE=SECONDS")?;
    Ok((stage.into(), seconds.parse()?))
}

/// CI services set `CI` to `true`, `True`, `1` or their own name.
fn is_enabled(value: &str) -> bool {
    !matches!(value.to_lowercase().as_str(), "" | "0" | "false" | "no" | "off")
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let began = Instant::now();
    let source = Source::current();
    let accepted = match arguments.resume || arguments.report {
        true => source.accepted(arguments.since.as_deref())?,
        false => Vec::new(),
    };
    let tier = if arguments.lints { Tier::Lint } else { Tier::quick_if(!arguments.full) };
    let units = catalog::list(tier, source.first_seed())?;
    let units = Selection { tier, areas: &arguments.areas, shard: arguments.shard }.apply(units)?;
    if arguments.list {
        let names: Vec<_> = units.iter().map(|unit| format!("{}\n", unit.name)).collect();
        // A closed pipe, as after `| head`, is no error.
        let _ = std::io::Write::write_all(&mut std::io::stdout(), names.concat().as_bytes());
        return Ok(true);
    }

    let journal = Journal::open(&journal::directory(), &source.id(), &needs::server_versions())?;
    let in_ci = env::var("CI").is_ok_and(|value| is_enabled(&value));
    let mut report = Report {
        units: &units,
        results: journal.read(&accepted)?,
        source: source.id(),
        missing: Vec::new(),
        allow_missing: arguments.allow_missing || !(arguments.full || in_ci),
        stages: Vec::new(),
    };
    if arguments.report {
        let absent = units.iter().filter(|unit| !report.results.contains_key(&unit.name));
        report.missing = needs::missing(absent.flat_map(|unit| unit.needs.iter().copied()), false);
    } else {
        // The source has changed since these failed, so they run again.
        report.results.retain(|_, result| result.passed || result.source == report.source);
        let mut pending: Vec<_> =
            units.iter().filter(|unit| !report.results.contains_key(&unit.name)).collect();
        let required = pending.iter().flat_map(|unit| unit.needs.iter().copied());
        report.missing = needs::missing(required, arguments.full);
        pending.retain(|unit| !unit.needs.iter().any(|need| report.missing.contains(need)));
        println!("running {} of {} units", pending.len(), units.len());

        report.stages = arguments.prepared.clone();
        report.stages.push(("listing and requirements".into(), began.elapsed().as_secs_f64()));
        report.stages.extend(stage::run_all(&pending, &journal)?);
        // Setup and build run concurrently.
        let before = arguments.prepared.iter().map(|(_, seconds)| *seconds).fold(0.0, f64::max);
        report
            .stages
            .push(("total (stages overlap)".into(), before + began.elapsed().as_secs_f64()));
        report.results.extend(journal.into_appended());
    }
    println!("{report}");
    Ok(report.is_success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ci_is_recognized_in_each_spelling() {
        assert!(["true", "True", "1", "woodpecker"].into_iter().all(is_enabled));
        assert!(!["", "0", "false", "False"].into_iter().any(is_enabled));
    }
}
