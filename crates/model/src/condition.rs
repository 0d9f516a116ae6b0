//! Conditions, and the warnings that report them.
//!
//! A [`Condition`] is a kind of problem, with a stable ID. A [`Warning`] reports a condition of one
//! subject. Programs read its ID, subject and severity; its texts are only output.

mod fold;
mod table;

pub use fold::{causes_of, fold};
pub use table::Condition;

use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};
use utoipa::ToSchema;

/// The subject of a condition that concerns the whole cluster.
pub const CLUSTER: &str = "cluster";

/// How urgent a warning is: `info`, `warning` or `critical`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case", from = "String")]
pub enum Severity {
    /// An operator requested it, or it ends by itself.
    Info,
    /// The cluster serves, but it needs attention.
    #[default]
    Warning,
    /// Clients cannot write, or data are lost, damaged or not archived.
    Critical,
}

impl Severity {
    /// The name in JSON, metrics and text.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// A severity of a newer release counts as `warning`.
impl From<String> for Severity {
    fn from(name: String) -> Self {
        [Self::Info, Self::Critical].into_iter().find(|it| it.as_str() == name).unwrap_or_default()
    }
}

/// A step that the advice of a warning can name, apart from repairs by hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The cluster ends the condition by itself, unless its data went backwards.
    Wait,
    /// This command of `sempre`, which keeps all data.
    Run(&'static str),
    /// `sempre reinit`, which replaces the data of the member that is the subject.
    Reinit,
    /// This command of `sempre`, which can give up commits.
    Discard(&'static str),
}

impl Remedy {
    /// The words after `sempre`.
    pub fn command(self) -> Option<&'static str> {
        match self {
            Self::Wait => None,
            Self::Reinit => Some("reinit"),
            Self::Run(command) | Self::Discard(command) => Some(command),
        }
    }

    /// Whether the step can discard data.
    pub fn discards_data(self) -> bool {
        matches!(self, Self::Reinit | Self::Discard(_))
    }
}

impl Condition {
    /// The condition with this ID, if this release knows it.
    pub fn parse(id: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|condition| condition.id() == id)
    }

    /// This condition of a member, a repository or another subject.
    pub fn of(self, subject: impl Display) -> ConditionRef {
        let (id, subject) = (self.id().into(), subject.to_string());
        ConditionRef { id, subject, severity: self.severity() }
    }

    /// This condition of one part of a subject, such as a parameter of a member.
    pub fn of_part(self, subject: impl Display, part: impl Display) -> ConditionRef {
        self.of(format_args!("{subject}/{part}"))
    }

    /// The warning about this condition of the whole cluster.
    pub fn warning(
        self,
        what: impl Into<String>,
        why: impl Into<String>,
        what_to_do: impl Into<String>,
    ) -> Warning {
        self.of(CLUSTER).warning(what, why, what_to_do)
    }
}

/// A condition of one subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConditionRef {
    /// The ID of the condition.
    pub id: String,
    /// What has the condition.
    pub subject: String,
    /// How urgent it is.
    pub severity: Severity,
}

impl ConditionRef {
    /// The warning with these texts.
    pub fn warning(
        self,
        what: impl Into<String>,
        why: impl Into<String>,
        what_to_do: impl Into<String>,
    ) -> Warning {
        let Self { id, subject, severity } = self;
        let (what, why, what_to_do) = (what.into(), why.into(), what_to_do.into());
        Warning { id, subject, severity, what, why, what_to_do, caused_by: None }
    }

    /// Whether `warning` has this ID and this subject.
    pub fn names(&self, warning: &Warning) -> bool {
        self.id == warning.id && self.subject == warning.subject
    }
}

impl Display for ConditionRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} ({})", self.id, self.subject, self.severity.as_str())
    }
}

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Oddity)]
pub struct Warning {
    /// The stable ID of the condition. `sempre explain ID` describes it.
    #[serde(default = "unclassified")]
    pub id: String,
    /// What has the condition: `cluster`, a member, a repository or another name. A part of it can
    /// follow after a slash.
    #[serde(default = "cluster")]
    pub subject: String,
    /// How urgent it is.
    #[serde(default)]
    pub severity: Severity,
    /// The condition.
    pub what: String,
    /// The cause, as far as it is known.
    pub why: String,
    /// The recommended action.
    pub what_to_do: String,
    /// The warning of which this one is a consequence. It comes earlier in the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<ConditionRef>,
}

fn unclassified() -> String {
    Condition::Unclassified.id().into()
}

fn cluster() -> String {
    CLUSTER.into()
}

impl Warning {
    /// The condition. It is `None` for an ID of a newer release.
    pub fn condition(&self) -> Option<Condition> {
        Condition::parse(&self.id)
    }

    /// Whether it reports this condition.
    pub fn is(&self, condition: Condition) -> bool {
        self.condition() == Some(condition)
    }

    /// The ID, the subject and the severity.
    pub fn reference(&self) -> ConditionRef {
        ConditionRef { id: self.id.clone(), subject: self.subject.clone(), severity: self.severity }
    }

    /// The subject without its part.
    pub fn owner(&self) -> &str {
        self.subject.split_once('/').map_or(&self.subject, |(owner, _)| owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ids_are_distinct_words_in_lower_case() {
        for condition in Condition::ALL {
            let id = condition.id();
            assert_eq!(Condition::parse(id), Some(*condition));
            assert!(id.chars().all(|c| c.is_ascii_lowercase() || c == '_'), "{id}");
            assert!(condition.explanation().ends_with('.'), "{id}");
        }
    }

    #[test]
    fn remedies_that_discard_data_come_last() {
        for condition in Condition::ALL {
            let is_ordered = condition.remedies().is_sorted_by_key(|it| it.discards_data());
            assert!(is_ordered, "{}", condition.id());
        }
    }

    #[test]
    fn stored_warning_without_an_id_is_unclassified() {
        let stored = json!({"what": "a", "why": "b", "what_to_do": "c"});
        let stored: Warning = serde_json::from_value(stored).unwrap();
        assert_eq!(stored, Condition::Unclassified.warning("a", "b", "c"));
    }

    #[test]
    fn warning_of_a_newer_member_keeps_its_id() {
        for (severity, read) in [("critical", Severity::Critical), ("new", Severity::Warning)] {
            let sent = json!({
                "id": "new", "subject": "m2/x", "severity": severity, "more": 1,
                "what": "a", "why": "b", "what_to_do": "c",
            });
            let shown: Warning = serde_json::from_value(sent).unwrap();
            assert_eq!((&*shown.id, shown.owner(), shown.severity), ("new", "m2", read));
            assert_eq!(shown.condition(), None);
        }
    }
}
