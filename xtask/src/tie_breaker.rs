//! `cargo xtask tie-breaker`: cuts the links between two members and their tie-breaker.

use crate::lab::{self, Topology};
use anyhow::Result;
use sempre_lab::{engine::Engine, scope, sempre::Options, tie_breaker};
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct Arguments {
    /// Engine: `postgresql`, `mariadb` or `mysql`
    #[arg(long, default_value = "postgresql")]
    engine: Engine,
    /// Instead, measure the commit rate, and the stalls beside three members, in this many runs
    #[arg(long, value_name = "RUNS")]
    bench: Option<usize>,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// The options of two members with a bucket. SeaweedFS is installed if it is missing.
pub fn options(engine: Engine, binary: Option<PathBuf>, settings: &[String]) -> Result<Options> {
    let tie_breaker = Some(lab::install("seaweedfs.sh", &[])?);
    Ok(Options {
        tie_breaker,
        ..lab::sempre_options(engine, Topology::Standbys, binary, settings, 2)?
    })
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let options = options(arguments.engine, arguments.binary.clone(), &[])?;
    match arguments.bench {
        Some(runs) => scope::run(tie_breaker::compare(&options, runs))?,
        None => scope::run(tie_breaker::cut_links(&options))?,
    }
    Ok(true)
}
