//! `cargo xtask sim`: runs the simulation.

use crate::project;
use anyhow::{Context, Result};
use std::process::Command;

#[derive(clap::Args)]
pub struct Arguments {
    /// Number of seeds
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
    /// Run only this seed; `-- --trace` prints its events
    #[arg(long)]
    seed: Option<u64>,
    /// Simulate only the consensus crate instead of whole clusters
    #[arg(long)]
    raft: bool,
    /// Passed on to the simulation
    #[arg(last = true)]
    more: Vec<String>,
}

/// A cargo command for the Raft simulator, and the arguments of the program that it runs. Cargo
/// reads the simulator's compiler flags only in its directory.
pub fn raft_cargo(subcommand: &str, arguments: &str) -> Command {
    let mut command = project::cargo();
    command.current_dir(project::root().join("sim")).args(subcommand.split_whitespace());
    command
        .args(["--profile", "raft", "--features", "raft", "--"])
        .args(arguments.split_whitespace());
    command
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let mut command = project::cargo();
    command.args(["run", "--quiet", "--package", "sempre-sim", "--"]);
    if arguments.raft {
        command = raft_cargo("run --quiet", "--raft");
    }
    command.args(["--seeds", &arguments.seeds.to_string()]);
    if let Some(seed) = arguments.seed {
        command.args(["--seed", &seed.to_string()]);
    }
    Ok(command.args(&arguments.more).status().context("could not start cargo")?.success())
}
