//! Samples the resources of a cluster after each round, and decides whether they stay flat.

use crate::{
    engine::Engine,
    report::median,
    rig::Rig,
    sempre::{Cluster, FIRST},
    usage,
};
use anyhow::{Context, Result, ensure};
use std::{collections::BTreeMap, fs};

/// A shorter run is still filling its caches, its logs and its repository.
pub const ROUNDS_MIN: usize = 100;

/// The growth that is tolerated in addition to a quarter, by kind of resource.
const MEMORY_KB: u64 = 4 << 10;
const DESCRIPTORS: u64 = 8;
const PROCESSES_OR_SLOTS: u64 = 1;
const FILES_KB: u64 = 4 << 10;
/// One segment of WAL for each member.
const SEGMENTS_KB: u64 = 48 << 10;
/// The soak's `max_wal_size` plus `wal_keep_size`. Below it, the size depends on the age of a clone.
const WAL_LIMIT_KB: u64 = 96 << 10;
/// The server's log grows until it is rotated. MongoDB writes about 100 kB in a round.
const SERVER_LOG_KB: u64 = 16 << 10;

/// The development of one resource.
#[derive(Clone, Debug)]
pub struct Trend {
    /// The resource and its unit.
    pub name: String,
    /// The median of the second quarter of the rounds.
    pub early: u64,
    /// The median of the last quarter.
    pub late: u64,
    /// The largest value of `late` that counts as flat.
    pub limit: u64,
}

#[derive(Debug, Default)]
struct Series {
    tolerance: u64,
    values: Vec<u64>,
}

/// The samples of all rounds.
#[derive(Debug, Default)]
pub struct Samples {
    rounds: usize,
    series: BTreeMap<String, Series>,
}

impl Samples {
    /// Adds the samples of one round.
    pub fn take(&mut self, cluster: &Cluster) -> Result<()> {
        self.rounds += 1;
        let all = usage::running(cluster.binary());
        let router = all.iter().find(|process| usage::subcommand(process) == "route");
        let router = router.context("the router has exited")?;
        for (name, pid) in [("first agent", cluster.agent(FIRST)?.pid), ("router", router.pid)] {
            self.add(&format!("{name}: memory, kB"), MEMORY_KB, usage::resident_kb(pid));
            self.add(&format!("{name}: descriptors"), DESCRIPTORS, usage::descriptors(pid));
        }
        for process in &all {
            self.add("all processes: number", PROCESSES_OR_SLOTS, 1);
            self.add("all processes: memory, kB", MEMORY_KB, usage::resident_kb(process.pid));
            self.add("all processes: descriptors", DESCRIPTORS, usage::descriptors(process.pid));
        }
        for host in cluster.base().topology.hosts() {
            self.take_directory(cluster, host)?;
        }
        self.add("repository, kB", SEGMENTS_KB, usage::disk_kb(&cluster.repository()));
        Ok(())
    }

    fn take_directory(&mut self, cluster: &Cluster, host: &str) -> Result<()> {
        let dir = cluster.dir(host);
        for entry in fs::read_dir(&dir)?.flatten() {
            let (name, tolerance) = match entry.file_name().to_str() {
                Some("data") => continue,
                Some("log") => ("members: server logs, kB", SERVER_LOG_KB),
                Some("record") => ("members: cluster state, kB", FILES_KB),
                Some("salvage") => ("members: salvage, kB", FILES_KB),
                _ => ("members: other files, kB", FILES_KB),
            };
            self.add(name, tolerance, usage::disk_kb(&entry.path()));
        }
        if cluster.base().engine == Engine::Postgresql {
            let slots = fs::read_dir(dir.join("data/pg_replslot")).map_or(0, Iterator::count);
            self.add("members: slots", PROCESSES_OR_SLOTS, slots as u64);
            let excess = usage::disk_kb(&dir.join("data/pg_wal")).saturating_sub(WAL_LIMIT_KB);
            self.add("members: WAL above its limit, kB", SEGMENTS_KB, excess);
        }
        Ok(())
    }

    /// Adds to the value of the current round.
    fn add(&mut self, name: &str, tolerance: u64, value: u64) {
        let series = self.series.entry(name.to_owned()).or_default();
        series.tolerance = tolerance;
        series.values.resize(self.rounds, 0);
        series.values[self.rounds - 1] += value;
    }

    /// Fails if a resource grows. A short run is not judged.
    pub fn expect_flat(&self) -> Result<()> {
        let mut trends = self.trends();
        trends.retain(|trend| trend.late > trend.limit && self.rounds >= ROUNDS_MIN);
        ensure!(trends.is_empty(), "these resources grow: {trends:?}");
        Ok(())
    }

    /// Compares the last quarter of the rounds with the second. Steady growth from zero more than
    /// doubles between them.
    pub fn trends(&self) -> Vec<Trend> {
        let quarter = self.rounds.div_ceil(4);
        let trend = |(name, series): (&String, &Series)| {
            let of = |first: usize| {
                let value = |round: usize| series.values.get(round).copied().unwrap_or_default();
                median((first..first + quarter).map(value).collect())
            };
            let (early, late) = (of(self.rounds / 4), of(self.rounds - quarter));
            Trend { name: name.clone(), early, late, limit: early + early / 4 + series.tolerance }
        };
        self.series.iter().map(trend).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_flat(value: fn(u64) -> u64) -> bool {
        let mut samples = Samples::default();
        for round in 0..100 {
            samples.rounds += 1;
            samples.add("descriptors", DESCRIPTORS, value(round));
        }
        samples.trends().iter().all(|trend| trend.late <= trend.limit)
    }

    #[test]
    fn steady_growth_is_not_flat_but_warming_up_and_spikes_are() {
        assert!(!is_flat(|round| 40 + round));
        assert!(is_flat(|round| 10 * round.min(25)));
        assert!(is_flat(|round| if round > 95 { 1_000 } else { 40 }));
    }
}
