//! The server settings of a new cluster: those that it keeps, those that an adoption changes, and
//! the advice of `sempre doctor`.
//!
//! A driver's defaults apply wherever the cluster has no parameter. They never change, because
//! existing clusters run with them. `sempre init` stores a parameter instead wherever the server
//! must keep its own value.

mod reasons;

use crate::member_settings::Parameters;
use sempre_api::access::secrets::masked_parameter;
use sempre_member::Config;
use sempre_model::{Policy, Topology};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Stands for a value that depends on the cluster's identity, its members or their roles.
pub const VARIES: &str = "(varies)";
/// Stands for a value that cannot be read before the adoption.
pub const UNKNOWN: &str = "(unknown)";

/// The cluster that `sempre init` is about to create.
pub struct NewCluster<'a> {
    /// The config file of its first member.
    pub config: &'a Config,
    /// Its topology.
    pub topology: Topology,
    /// Its policy.
    pub policy: &'a Policy,
    /// The parameters that the command line sets.
    pub chosen: &'a Parameters,
}

/// The effect of a new cluster on the settings of its first server.
#[derive(Debug, Default)]
pub struct SettingsPlan {
    /// The cluster parameters that keep the server's own values. A chosen one takes precedence.
    pub kept: Parameters,
    /// The settings of an existing server that change.
    pub changes: Vec<SettingChange>,
    /// Effects of the changes on other programs, and why their list may be incomplete.
    pub warnings: Vec<String>,
}

/// A setting whose value an adoption changes.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChange {
    /// The server's name of the setting.
    pub name: String,
    /// The value before the adoption. It is empty if the setting has none.
    pub old: String,
    /// The value after the adoption.
    pub new: String,
    /// Why the value changes.
    pub reason: String,
}

impl fmt::Display for SettingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |value: &str| match value.is_empty() || value.contains(char::is_whitespace) {
            true => format!("{value:?}"),
            false => value.to_owned(),
        };
        let Self { name, old, new, reason } = self;
        write!(f, "changed: {name} from {} to {}: {reason}", shown(old), shown(new))
    }
}

/// The settings of `new` whose value differs in `old`. `is_same` knows the engine's spellings.
pub fn changes(
    (old, new): (&Parameters, &Parameters),
    chosen: &Parameters,
    is_same: fn(&str, &str) -> bool,
) -> Vec<SettingChange> {
    let mut all = Vec::new();
    for (name, value) in new {
        let before = old.get(name).map_or("", String::as_str);
        if is_same(before, value) {
            continue;
        }
        let shown = |text: &str| masked_parameter(name, text).to_owned();
        let reason = match chosen.get(name) == Some(value) {
            true => "the command line sets it",
            false => reasons::of(name),
        };
        let (old, new) = (shown(before), shown(value));
        all.push(SettingChange { name: name.clone(), old, new, reason: reason.into() });
    }
    all
}

/// A change of parameters that `sempre doctor` proposes.
#[derive(Debug)]
pub struct Advice {
    /// The parameters to set. The first one decides whether the advice applies.
    pub set: &'static [(&'static str, &'static str)],
    /// The value of that parameter for which it applies. `None` means that the cluster lacks the
    /// parameter, so the server has a default of sempre that can harm other programs.
    pub when: Option<&'static str>,
    /// The present state, and its effect.
    pub what: &'static str,
}

impl Advice {
    /// Whether the advice applies to a server with these parameters.
    pub fn applies(&self, parameters: &Parameters) -> bool {
        let now = self.set.first().and_then(|(name, _)| parameters.get(*name));
        match (now, self.when) {
            (Some(now), Some(when)) => now.eq_ignore_ascii_case(when),
            (now, when) => now.is_none() && when.is_none(),
        }
    }

    /// The arguments of `sempre config set`.
    pub fn arguments(&self) -> String {
        let pairs = self.set.iter().map(|(name, value)| format!("parameters.{name}={value}"));
        pairs.collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Parameters {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn changes_have_both_values_and_a_reason_but_no_password() {
        let old = map(&[("fsync", "ON"), ("sync_binlog", "0"), ("wsrep_sst_auth", "a:hush")]);
        let new = map(&[
            ("fsync", "on"),
            ("sync_binlog", "1"),
            ("work_mem", "8MB"),
            ("wsrep_sst_auth", VARIES),
        ]);
        let all = changes((&old, &new), &map(&[("work_mem", "8MB")]), str::eq_ignore_ascii_case);
        let lines: Vec<_> = all.iter().map(ToString::to_string).collect();
        assert_eq!(
            lines[..2],
            [
                "changed: sync_binlog from 0 to 1: acknowledged commits must survive a power failure",
                "changed: work_mem from \"\" to 8MB: the command line sets it",
            ]
        );
        assert!(lines[2].contains("wsrep_sst_auth") && !lines[2].contains("hush"), "{lines:?}");
    }

    #[test]
    fn advice_applies_to_one_value_or_to_a_missing_parameter() {
        let advice = |when| Advice { set: &[("a", "ON"), ("b", "1")], when, what: "" };
        let clusters = [map(&[]), map(&[("a", "off")]), map(&[("a", "ON")])];
        assert_eq!(clusters.each_ref().map(|it| advice(None).applies(it)), [true, false, false]);
        let tuning = advice(Some("OFF"));
        assert_eq!(clusters.each_ref().map(|it| tuning.applies(it)), [false, true, false]);
        assert_eq!(tuning.arguments(), "parameters.a=ON parameters.b=1");
    }
}
