//! The units of a tier, and their selection by tier, area and shard.

use super::{needs::Need, nextest::Workspace};
use anyhow::{Result, bail, ensure};
use std::{collections::BTreeSet, process::Command, str::FromStr};

/// The smallest part of a tier that has a result.
pub struct Unit {
    /// A path such as `lab::postgresql::hung`. Its first segment is the area.
    pub name: String,
    /// Whether `make test` runs it.
    pub is_quick: bool,
    pub needs: Vec<&'static Need>,
    /// Units of one stage run together, and have the same kind of work and the same options.
    pub stage: String,
    pub work: Work,
}

pub enum Work {
    /// A test of nextest. `server` replaces the default installation of a database.
    Test { workspace: Workspace, binary: String, test: String, server: Option<&'static Need> },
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
        Self { name: name.into(), is_quick: false, needs: Vec::new(), stage, work }
    }

    pub fn quick(self) -> Self {
        Self { is_quick: true, ..self }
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

/// One of several disjoint parts of a tier. A unit's part depends only on its name.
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
    fn contains(self, name: &str) -> bool {
        let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
        u32::from_le_bytes([a, b, c, d]) % self.count + 1 == self.number
    }
}

pub struct Selection<'a> {
    pub full: bool,
    pub areas: &'a [String],
    pub shard: Option<Shard>,
}

impl Selection<'_> {
    pub fn apply(&self, mut units: Vec<Unit>) -> Result<Vec<Unit>> {
        let mut names = BTreeSet::new();
        if let Some(unit) = units.iter().find(|unit| !names.insert(&unit.name)) {
            bail!("two units are named {}; rename one of the tests", unit.name);
        }
        units.retain(|unit| self.full || unit.is_quick);
        for area in self.areas {
            ensure!(
                units.iter().any(|unit| unit.is_in(area)),
                "this tier has no area or unit \"{area}\"; --list names its units, and its areas are: {}",
                Vec::from_iter(BTreeSet::from_iter(units.iter().map(Unit::area))).join(", ")
            );
        }
        units
            .retain(|unit| self.areas.is_empty() || self.areas.iter().any(|area| unit.is_in(area)));
        units.retain(|unit| self.shard.is_none_or(|shard| shard.contains(&unit.name)));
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
        let names: Vec<_> = (0..300).map(|n| format!("area::test_{n}")).collect();
        for name in &names {
            assert_eq!(shards.iter().filter(|shard| shard.contains(name)).count(), 1);
        }
        for shard in shards {
            assert!(names.iter().filter(|name| shard.contains(name)).count() > 70);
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
        let select = |full, area: &str| {
            let units = vec![unit("backup::a").quick(), unit("backup::b"), unit("backup-log::c")];
            let selected = Selection { full, areas: &[area.into()], shard: None }.apply(units);
            selected.map(|units| Vec::from_iter(units.into_iter().map(|unit| unit.name)))
        };
        assert_eq!(select(true, "backup").unwrap(), ["backup::a", "backup::b"]);
        assert_eq!(select(false, "backup").unwrap(), ["backup::a"]);
        assert_eq!(select(true, "backup::b").unwrap(), ["backup::b"]);
        assert!(select(true, "back").unwrap_err().to_string().ends_with("backup, backup-log"));
    }
}
