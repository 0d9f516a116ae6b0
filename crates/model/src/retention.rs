//! The policy key `backup_retention`: rules that replace `backup_keep_*` and `backup_window_ms` for
//! one repository, file set or image.

use crate::Policy;
use std::collections::BTreeMap;

const COUNTS: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];
const TEXT_MAX: usize = 16_384;

/// The rules of one repository, file set or image. The default keeps everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The numbers of last, hourly, daily, weekly, monthly and yearly backups.
    pub counts: [u32; 6],
    /// The recovery window, ms.
    pub window_ms: u64,
}

impl Rules {
    fn add(mut self, rule: &str) -> Option<Self> {
        match rule.split_once('=')? {
            ("window", text) => {
                let (number, hours) =
                    text.strip_suffix('d').zip(Some(24)).or(text.strip_suffix('h').zip(Some(1)))?;
                self.window_ms = u64::from(number.parse::<u32>().ok()?) * hours * 3_600_000;
            }
            (name, count) => {
                self.counts[COUNTS.iter().position(|it| *it == name)?] = count.parse().ok()?
            }
        }
        Some(self)
    }
}

/// Parses entries such as `offsite daily=30 window=7d; files:etc all`.
pub fn parse(text: &str) -> Result<BTreeMap<&str, Rules>, String> {
    if text.len() > TEXT_MAX {
        return Err(format!("it is longer than {TEXT_MAX} bytes"));
    }
    let mut all = BTreeMap::new();
    for entry in text.split(';') {
        let words: Vec<_> = entry.split_whitespace().collect();
        let rules = match words[..] {
            [] => continue,
            [_] => None,
            [_, "all"] => Some(Rules::default()),
            _ => words[1..].iter().copied().try_fold(Rules::default(), Rules::add),
        };
        let rules = rules.filter(|_| !words[0].contains('=')).ok_or_else(|| {
            format!(
                "`{}` is not a name followed by `all`, or by {}=N or window=Nd",
                entry.trim(),
                COUNTS.join("=N, ")
            )
        })?;
        if all.insert(words[0], rules).is_some() {
            return Err(format!("`{}` has two entries", words[0]));
        }
    }
    Ok(all)
}

impl Policy {
    /// The rules of the first of `names` that has its own. An invalid key keeps everything.
    pub fn own_retention(&self, names: &[&str]) -> Option<Rules> {
        let Ok(all) = parse(&self.backup_retention) else { return Some(Rules::default()) };
        names.iter().find_map(|name| all.get(name).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_name_with_rules_wins_and_typing_errors_are_refused() {
        let policy = Policy {
            backup_retention: "main daily=3 window=2h; files:a all;".into(),
            ..Policy::default()
        };
        assert_eq!(policy.own_retention(&["files:a", "main"]), Some(Rules::default()));
        assert_eq!(
            policy.own_retention(&["files:b", "main"]),
            Some(Rules { counts: [0, 0, 3, 0, 0, 0], window_ms: 7_200_000 })
        );
        assert_eq!(policy.own_retention(&["other"]), None);
        for text in
            ["main", "last=1 daily=2", "main dayly=1", "main window=7", "a all; a all", "a last=-1"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
