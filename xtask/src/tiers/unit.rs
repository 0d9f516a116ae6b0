//! The units of a tier, and their selection by tier, area and shard.

use super::needs::{COMPILED, Need};
use anyhow::{Result, bail, ensure};
use std::{collections::BTreeSet, process::Command, str::FromStr};

/// The smallest part of a tier that has a result.
pub struct Unit {
    /// A path such as `lab::postgresql::hung`. Its first segment is the area.
    pub name: String,
    pub tier: Tier,
    pub needs: Vec<&'static Need>,
    /// Units of one stage run together, and have the same kind of work and the same options.
    pub stage: String,
    pub work: Work,
}

/// The command that runs a unit. The full tier contains the other two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    Quick,
    Lint,
    Full,
}

impl Tier {
    pub fn quick_if(is_quick: bool) -> Self {
        if is_quick { Tier::Quick } else { Tier::Full }
    }

    pub fn make_target(self) -> &'static str {
        match self {
            Tier::Quick => "test",
            Tier::Lint => "lint",
            Tier::Full => "test-full",
        }
    }
}

pub enum Work {
    /// A test of nextest. `server` replaces the default installation of a database.
    Test { binary: String, test: String, server: Option<&'static Need> },
    /// A fault of `cargo xtask` with these options.
    Fault { options: String, fault: &'static str },
    /// A task of `cargo xtask` that uses the lab, with its options. It must succeed.
    Lab(String),
    /// A command that starts no server, and must succeed.
    Command(Box<dyn Fn() -> Command + Sync>),
}

impl Unit {
    /// A unit of the full tier without requirements, whose stage is its area.
    pub fn command(name: &str, command: impl Fn() -> Command + Sync + 'static) -> Self {
        let (stage, work) = (area_of(name).into(), Work::Command(Box::new(command)));
        Self { name: name.into(), tier: Tier::Full, needs: Vec::new(), stage, work }
    }

    pub fn tier(self, tier: Tier) -> Self {
        Self { tier, ..self }
    }

    pub fn needs(self, needs: &[&'static Need]) -> Self {
        Self { needs: needs.to_vec(), ..self }
    }

    pub fn area(&self) -> &str {
        area_of(&self.name)
    }

    pub fn is_in(&self, path: &str) -> bool {
        self.name.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    }
}

fn area_of(name: &str) -> &str {
    name.split_once("::").map_or(name, |(area, _)| area)
}

/// One of several disjoint parts of a tier. A unit's part depends only on its name and its
/// requirements.
#[derive(Clone, Copy)]
pub struct Shard {
    number: u32,
    count: u32,
}

impl FromStr for Shard {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        match text.split_once('/').map(|(number, count)| (number.parse(), count.parse())) {
            Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => {
                Ok(Self { number, count })
            }
            _ => bail!("expected K/N with K from 1 to N, such as 2/8"),
        }
    }
}

impl Shard {
    /// If the number of parts is a power of two, and not below the length of [`COMPILED`], each part
    /// needs at most one of those programs. A unit that needs two of them is in no part.
    fn contains(self, unit: &Unit) -> bool {
        let [a, b, c, d, ..] = *blake3::hash(unit.name.as_bytes()).as_bytes();
        let hash = u64::from(u32::from_le_bytes([a, b, c, d]));
        let mut compiled = (0..).zip(COMPILED).filter(|(_, need)| unit.needs.contains(need));
        let key = match compiled.next() {
            Some((index, _)) => hash * COMPILED.len().next_power_of_two() as u64 + index,
            None => hash,
        };
        key % u64::from(self.count) + 1 == u64::from(self.number)
            && compiled.next().is_none()
            && !unit.needs.contains(&&super::needs::EMULATED_DEBIAN)
    }
}

pub struct Selection<'a> {
    pub tier: Tier,
    pub areas: &'a [String],
    pub shard: Option<Shard>,
}

impl Selection<'_> {
    pub fn apply(&self, mut units: Vec<Unit>) -> Result<Vec<Unit>> {
        let mut names = BTreeSet::new();
        if let Some(unit) = units.iter().find(|unit| !names.insert(&unit.name)) {
            bail!("two units are named {}; rename one of the tests", unit.name);
        }
        units.retain(|unit| self.tier == Tier::Full || unit.tier == self.tier);
        for area in self.areas {
            ensure!(
                units.iter().any(|unit| unit.is_in(area)),
                "this tier has no area or unit \"{area}\"; --list names its units, and its areas are: {}",
                Vec::from_iter(BTreeSet::from_iter(units.iter().map(Unit::area))).join(", ")
            );
        }
        units
            .retain(|unit| self.areas.is_empty() || self.areas.iter().any(|area| unit.is_in(area)));
        units.retain(|unit| self.shard.is_none_or(|shard| shard.contains(unit)));
        Ok(units)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn unit(name: &str) -> Unit {
        Unit::command(name, || Command::new("true"))
    }

    #[test]
    fn each_unit_is_in_exactly_one_shard() {
        let shards = ["1/3", "2/3", "3/3"].map(|text| text.parse::<Shard>().unwrap());
        let units = units_of_all_requirements();
        for unit in &units {
            assert_eq!(shards.iter().filter(|shard| shard.contains(unit)).count(), 1);
        }
        for shard in shards {
            assert!(units.iter().filter(|unit| shard.contains(unit)).count() > 70);
        }
    }

    /// Every second unit needs one of the programs that are compiled.
    fn units_of_all_requirements() -> Vec<Unit> {
        let needs = |n: usize| Vec::from_iter(COMPILED.get(n % (2 * COMPILED.len())).copied());
        (0..300).map(|n| unit(&format!("area::test_{n}")).needs(&needs(n))).collect()
    }

    #[test]
    fn shard_of_ci_needs_at_most_one_compiled_program() {
        let mut units = units_of_all_requirements();
        units.push(unit("area::test_of_two_programs").needs(&COMPILED[..2]));
        for number in 1..=32 {
            let selected = units.iter().filter(|unit| Shard { number, count: 32 }.contains(unit));
            let needs = selected.flat_map(|unit| &unit.needs).map(|need| need.name);
            assert!(BTreeSet::from_iter(needs).len() <= 1);
        }
    }

    #[test]
    fn invalid_shard_is_refused() {
        for text in ["0/3", "4/3", "1/0", "3", "a/b", "-1/3", ""] {
            assert!(text.parse::<Shard>().is_err(), "{text}");
        }
    }

    #[test]
    fn area_selects_whole_segments_of_its_tier() {
        let select = |tier, area: &str| {
            let units = vec![
                unit("backup::a").tier(Tier::Quick),
                unit("backup::b").tier(Tier::Lint),
                unit("backup-log::c"),
            ];
            let selected = Selection { tier, areas: &[area.into()], shard: None }.apply(units);
            selected.map(|units| Vec::from_iter(units.into_iter().map(|unit| unit.name)))
        };
        assert_eq!(select(Tier::Full, "backup").unwrap(), ["backup::a", "backup::b"]);
        assert_eq!(select(Tier::Quick, "backup").unwrap(), ["backup::a"]);
        assert_eq!(select(Tier::Lint, "backup").unwrap(), ["backup::b"]);
        assert_eq!(select(Tier::Full, "backup::b").unwrap(), ["backup::b"]);
        assert!(
            select(Tier::Full, "back").unwrap_err().to_string().ends_with("backup, backup-log")
        );
    }
}
