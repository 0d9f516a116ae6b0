//! The file `logical-slots.json`. It records which copies of logical slots a member may keep when
//! it is promoted, and why it must drop the others.

use sempre_member::{
    MemberDir,
    member_dir::{DirError, read_json, write_json},
};
use sempre_model::{Condition, Generation, MemberId, Warning};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The file in the member directory.
const FILE: &str = "logical-slots.json";
/// The version of that file.
const FORMAT: u16 = 1;

/// The state of all logical slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotNotes {
    /// The version of the file.
    #[serde(default)]
    pub format: u16,
    /// The primary's slots by name, including those without a copy on this member.
    pub slots: BTreeMap<String, SlotNote>,
}

impl SlotNotes {
    /// Reads the file. Without it, no copy of a slot is usable.
    pub fn read(dir: &MemberDir) -> Self {
        let notes = read_json(&dir.root().join(FILE)).unwrap_or_else(|error| {
            tracing::warn!(%error, "all copies of logical slots are treated as unusable");
            None
        });
        notes.unwrap_or_default()
    }

    /// The warning about the slots that a promotion of the standby `me` would lose. `served` is the
    /// generation of the last primary that served.
    pub fn warning(&self, me: &MemberId, served: Option<Generation>) -> Option<Warning> {
        let (mut names, mut reasons) = (Vec::new(), Vec::new());
        for (name, note) in self.slots.iter().filter(|(_, note)| note.usable_after != served) {
            let why = match note.why_not.as_str() {
                "" => "its copy is not yet confirmed",
                known => known,
            };
            names.push(name.as_str());
            reasons.push(format!("{name}: {why}"));
        }
        (!names.is_empty()).then(|| {
            Condition::LogicalSlotsNotReady.of(me).warning(
                format!(
                    "logical slots would be lost if {me} became the primary: {}",
                    names.join(", ")
                ),
                reasons.join("; "),
                "postpone a switchover or a rolling restart; if this persists, let the slot's \
                 consumer catch up, or drop the slot on the primary",
            )
        })
    }

    /// Replaces the file.
    pub fn write(self, dir: &MemberDir) -> Result<(), DirError> {
        write_json(&dir.root().join(FILE), &Self { format: FORMAT, ..self })
    }
}

/// The state of the copy of one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotNote {
    /// The copy is consistent while the primary of this generation is the last one that served.
    pub usable_after: Option<Generation>,
    /// Why the copy is not usable.
    #[serde(default)]
    pub why_not: String,
}

impl SlotNote {
    /// The state of a copy that must not be used.
    pub fn unusable(why_not: impl Into<String>) -> Self {
        Self { usable_after: None, why_not: why_not.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_names_each_slot_without_a_confirmed_copy() {
        let me: MemberId = "b".parse().unwrap();
        let after = |it| SlotNote { usable_after: Some(Generation(it)), why_not: String::new() };
        let mut notes = SlotNotes::default();
        notes.slots.insert("ready".into(), after(2));
        assert!(notes.warning(&me, Some(Generation(2))).is_none());
        notes.slots.insert("old".into(), after(1));
        notes.slots.insert("behind".into(), SlotNote::unusable("it needs WAL"));
        let warning = notes.warning(&me, Some(Generation(2))).unwrap();
        assert!(warning.what.ends_with(": behind, old"), "{}", warning.what);
        assert!(warning.why.starts_with("behind: it needs WAL"), "{}", warning.why);
    }

    #[test]
    fn file_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<SlotNotes>("f1aa77d5", "logical-slots");
    }
}
