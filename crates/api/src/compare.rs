//! The requests and the report of a comparison of the members' data.

use sempre_model::{
    MemberId,
    compare::{DataObject, Difference},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The share of the time in which a throttled comparison reads, in percent.
pub const DEFAULT_DUTY_PERCENT: u8 = 5;

/// The scope and the speed of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CompareOptions {
    /// Compare only this database.
    pub database: Option<String>,
    /// Compare only the tables with this name, which may be qualified.
    pub table: Option<String>,
    /// Read only the tables that are empty on some members, or that are known to differ.
    pub quick: bool,
    /// The share of the time in which the servers read, from 1 to 100 percent. The default is 5.
    pub duty_percent: Option<u8>,
}

impl CompareOptions {
    /// Whether the object is within the scope.
    pub fn includes(&self, object: &DataObject) -> bool {
        let name = format!(".{}.{}", object.database, object.table).replace('"', "");
        let is_named = |table: &String| {
            !object.table.is_empty() && name.ends_with(&format!(".{}", table.replace('"', "")))
        };
        self.database.as_ref().is_none_or(|database| *database == object.database)
            && self.table.as_ref().is_none_or(is_named)
    }
}

/// A request about a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", tag = "do")]
pub enum CompareRequest {
    /// Starts a comparison. It is cancelled when it has not been polled for 15 s.
    Start {
        /// The scope and the speed.
        #[serde(default)]
        options: CompareOptions,
    },
    /// Waits up to a second for the end of a comparison that this member has started.
    Poll {
        /// The ID of the comparison.
        id: u32,
    },
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CompareVerdict {
    /// The comparison has not ended.
    Running,
    /// The members agree in everything that can be compared.
    Equal,
    /// At least one member differs.
    Different,
    /// No difference was found, but something is undecided.
    Incomplete,
}

/// An object that was not found to be equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CompareFinding {
    /// The member. It is null if the finding applies to all.
    pub member: Option<MemberId>,
    /// The object.
    pub object: DataObject,
    /// The first difference, or the reason why there is no verdict.
    pub detail: String,
}

/// The progress or the result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CompareReport {
    /// The ID of the comparison.
    pub id: u32,
    /// The result.
    pub verdict: CompareVerdict,
    /// The primary.
    pub primary: MemberId,
    /// The members that are compared with the primary.
    pub members: Vec<MemberId>,
    /// The object that is being read.
    pub current: String,
    /// The number of tables whose comparison has begun.
    pub tables: u64,
    /// The number of tables in the databases that have been listed.
    pub tables_listed: u64,
    /// The number of rows that were read on the primary.
    pub rows: u64,
    /// The objects that differ.
    pub differences: Vec<CompareFinding>,
    /// The objects on which another comparison may reach a verdict.
    pub undecided: Vec<CompareFinding>,
    /// The first 1000 objects that cannot be compared.
    pub not_compared: Vec<CompareFinding>,
    /// The number of all objects that cannot be compared.
    pub not_compared_count: u64,
}

impl CompareReport {
    /// The report of a comparison that begins.
    pub fn new(id: u32, primary: MemberId, members: Vec<MemberId>) -> Self {
        Self {
            id,
            verdict: CompareVerdict::Running,
            primary,
            members,
            current: String::new(),
            tables: 0,
            tables_listed: 0,
            rows: 0,
            differences: Vec::new(),
            undecided: Vec::new(),
            not_compared: Vec::new(),
            not_compared_count: 0,
        }
    }

    /// Whether this finished comparison shows that a stored difference within its scope is gone.
    pub fn disproves(&self, stored: &Difference, is_member: impl Fn(&MemberId) -> bool) -> bool {
        // A member that was promoted despite its difference must agree with the earlier primary.
        let other = if stored.member == self.primary { &stored.primary } else { &stored.member };
        let is_alone = *other == self.primary || !is_member(other);
        let concerns = |finding: &CompareFinding| {
            let member = finding.member.as_ref();
            member.is_none_or(|member| is_alone || member == other || *member == self.primary)
                && (finding.object.covers(&stored.object) || stored.object.covers(&finding.object))
        };
        (is_alone || self.members.contains(other))
            && !self.differences.iter().chain(&self.undecided).any(concerns)
    }

    /// The result in one line.
    pub fn summary(&self) -> String {
        let members: Vec<_> = self.members.iter().map(MemberId::as_str).collect();
        format!(
            "compared {} with {} in {} tables and {} rows: {} different, {} undecided, {} not comparable",
            members.join(", "),
            self.primary,
            self.tables,
            self.rows,
            self.differences.len(),
            self.undecided.len(),
            self.not_compared_count
        )
    }
}
