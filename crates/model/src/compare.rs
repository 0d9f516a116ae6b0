//! The stored results of comparisons of the members' data.

use crate::{ClusterState, MemberId};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};
use utoipa::ToSchema;

/// The differences that are stored for one member. One entry stands for all further ones.
pub const DIFFERENCES_MAX: usize = 20;

/// The kind of an object that is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObjectKind {
    /// All data of a member.
    All,
    /// The accounts and their privileges.
    Accounts,
    /// A database, with the definitions in it that belong to no table.
    Database,
    /// The definition of a table and of its indexes.
    Definition,
    /// The rows of a table.
    Rows,
    /// The entries of an index.
    Index,
}

/// An object that is compared. Names that do not apply to its kind are empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct DataObject {
    /// The database.
    pub database: String,
    /// The table or collection, with its schema if the engine has schemas.
    pub table: String,
    /// The kind of the object.
    pub kind: ObjectKind,
    /// The index.
    pub index: String,
}

impl DataObject {
    /// An object other than an index.
    pub fn new(kind: ObjectKind, database: &str, table: &str) -> Self {
        Self { database: database.into(), table: table.into(), kind, index: String::new() }
    }

    /// All data of a member.
    pub fn all() -> Self {
        Self::new(ObjectKind::All, "", "")
    }

    /// Whether this object is the same table as `other`, or contains it.
    pub fn covers(&self, other: &Self) -> bool {
        match self.kind {
            ObjectKind::All => true,
            ObjectKind::Accounts => other.kind == ObjectKind::Accounts,
            ObjectKind::Database => self.database == other.database,
            _ => self.database == other.database && self.table == other.table,
        }
    }
}

impl fmt::Display for DataObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { database, table, kind, index } = self;
        match kind {
            ObjectKind::All => f.write_str("the remaining data"),
            ObjectKind::Accounts => f.write_str("the accounts"),
            ObjectKind::Database => write!(f, "database {database}"),
            ObjectKind::Definition => write!(f, "the definition of {database}.{table}"),
            ObjectKind::Rows => write!(f, "the rows of {database}.{table}"),
            ObjectKind::Index => write!(f, "index {index} of {database}.{table}"),
        }
    }
}

/// An object in which a member differs from the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Difference {
    /// The member.
    pub member: MemberId,
    /// The primary at the time. It is the member itself if its own files are damaged.
    pub primary: MemberId,
    /// The object.
    pub object: DataObject,
}

/// A comparison of a restored database with the primary that found no difference.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillComparison {
    /// The number of tables whose rows are all equal.
    pub equal_tables: u64,
    /// The objects that were not compared completely, in one line for each reason.
    pub not_compared: Vec<String>,
    /// Why the copy may differ nevertheless: the primary was not read, or a difference could be
    /// neither confirmed nor explained by a write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inconclusive: Option<String>,
}

impl DrillComparison {
    /// The result for a user, one fact in each line.
    pub fn lines(&self) -> Vec<String> {
        let equal = format!("tables that equal those of the primary: {}", self.equal_tables);
        let others = self.not_compared.iter().map(|line| format!("not compared: {line}"));
        let doubt = self.inconclusive.iter().map(|why| format!("inconclusive: {why}"));
        [equal].into_iter().chain(others).chain(doubt).collect()
    }
}

/// The results of past comparisons.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Comparisons {
    /// The differences that are not known to be repaired.
    pub differences: Vec<Difference>,
    /// When a comparison of all data last ended with a verdict on everything, Unix ms. 0: never.
    pub completed_unix_ms: u64,
    /// When a comparison of all data last ended, Unix ms. 0: never.
    pub attempted_unix_ms: u64,
}

/// The result of one comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compared {
    /// The differences that it found.
    pub found: Vec<Difference>,
    /// The stored differences that no longer exist.
    pub repaired: Vec<Difference>,
    /// It was asked to compare all data.
    pub is_full: bool,
    /// It left nothing undecided.
    pub is_complete: bool,
    /// The text of the event.
    pub summary: String,
}

impl Comparisons {
    /// The differences of one member.
    pub fn of<'a>(&'a self, member: &'a MemberId) -> impl Iterator<Item = &'a Difference> {
        self.differences.iter().filter(move |difference| difference.member == *member)
    }

    /// Whether the member's data is known to differ.
    pub fn differs(&self, member: &MemberId) -> bool {
        self.of(member).next().is_some()
    }
}

impl ClusterState {
    /// Names the objects in which `member` or the primary is known to differ, so that `member` may
    /// have the only correct copy. Indexes are left out, because they can be rebuilt.
    pub fn differing_data(&self, member: &MemberId) -> Option<String> {
        let primary = self.primary.as_ref();
        let concerns = |d: &&Difference| {
            let is_own = d.member == *member && d.primary != *member;
            d.object.kind != ObjectKind::Index && (is_own || primary == Some(&d.member))
        };
        let known = self.comparisons.differences.iter().filter(concerns);
        let objects: BTreeSet<_> = known.map(|d| d.object.to_string()).collect();
        (!objects.is_empty()).then(|| Vec::from_iter(objects).join(", "))
    }

    pub(crate) fn store_comparison(&mut self, at_unix_ms: u64, result: &Compared) -> String {
        let stored = &mut self.comparisons;
        stored.differences.retain(|difference| !result.repaired.contains(difference));
        for found in result.found.iter().filter(|found| self.members.contains_key(&found.member)) {
            let is_known = |object| stored.of(&found.member).any(|known| known.object == object);
            let has_room = stored.of(&found.member).count() < DIFFERENCES_MAX;
            let object = if has_room { found.object.clone() } else { DataObject::all() };
            if !is_known(found.object.clone()) && !is_known(object.clone()) {
                stored.differences.push(Difference { object, ..found.clone() });
            }
        }
        if result.is_full {
            stored.attempted_unix_ms = at_unix_ms;
            if result.is_complete {
                stored.completed_unix_ms = at_unix_ms;
            }
        }
        result.summary.clone()
    }
}
