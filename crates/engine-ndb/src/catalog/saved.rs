//! The files in which an SQL node keeps its part of the catalog. They are in its data directory, so
//! they go with the objects that they describe.

use super::decide::{Key, Known};
use crate::{audit::sample, definitions::Definition, member::NdbMember};
use anyhow::Result;
use sempre_fs_util::run_blocking;
use sempre_member::member_dir::{DirError, read_json, write_file, write_json};
use sempre_model::{Condition, Warning};
use serde::{Deserialize, Serialize};
use std::{
    fs,
    io::{BufRead, BufReader},
    path::PathBuf,
};

/// The oldest entries of the file to review are cut off at this size.
const REVIEW_MAX_BYTES: usize = 64 << 20;

/// What an SQL node has published and applied.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// The term in which it was the owner, until it has published all changes of that time. Else 0.
    pub term: u64,
    /// The previous owner did not hand over, so it may have run events that are still enabled.
    pub doubts_events: bool,
    /// A publication has begun, so the catalog may have changes of this node that `known` lacks.
    pub is_publishing: bool,
    /// The version of the server, whose upgrade can change accounts and views.
    pub server: String,
    /// Its process.
    pub pid: Option<u32>,
    pub known: Vec<(Key, Known)>,
}

impl Saved {
    fn path(member: &NdbMember) -> PathBuf {
        member.sql.layout.data_dir.join("sempre.catalog")
    }

    /// A node whose file is damaged takes all objects from the catalog, as a new one does.
    pub fn read(member: &NdbMember) -> Result<Self> {
        match run_blocking(|| read_json::<Self>(&Self::path(member))) {
            Err(DirError::Damaged { .. }) => Ok(Self::default()),
            found => Ok(found?.unwrap_or_default()),
        }
    }

    pub fn write(&self, member: &NdbMember) -> Result<()> {
        Ok(run_blocking(|| write_json(&Self::path(member), self))?)
    }
}

fn review_path(member: &NdbMember) -> PathBuf {
    member.sql.layout.data_dir.join("sempre.review")
}

/// Keeps the statements of objects for the operator, who is warned until the file is removed.
pub fn ask_for_review(member: &NdbMember, what: &str, objects: &[Definition]) -> Result<()> {
    if objects.is_empty() {
        return Ok(());
    }
    let mut text = format!("-- {what}: {}\n", sample(objects.iter().map(|it| &it.name)));
    for Definition { name, statements } in objects {
        let absent = if statements.is_empty() { " was dropped" } else { "" };
        text += &format!("-- {name}{absent}\n");
        text.extend(statements.iter().map(|it| format!("{it};\n")));
    }
    run_blocking(|| {
        let (path, mut bytes) = (review_path(member), text.into_bytes());
        if path.exists() {
            bytes.extend(fs::read(&path)?);
        }
        bytes.truncate(REVIEW_MAX_BYTES);
        anyhow::Ok(write_file(&path, &bytes)?)
    })
}

pub fn review_warning(member: &NdbMember) -> Option<Warning> {
    let (me, path) = (&member.config.name, review_path(member));
    let newest = BufReader::new(fs::File::open(&path).ok()?).lines().next()?.ok()?;
    Some(Condition::NdbChangesToReview.of(me).warning(
        format!("changes of accounts or stored programs on {me} need a review"),
        newest.trim_start_matches("-- "),
        format!(
            "make the changes that you want on the primary, and remove {}, which has the definitions",
            path.display()
        ),
    ))
}

#[cfg(test)]
mod tests {
    #[test]
    fn file_of_release_0_4_0_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::Saved>("c1b24fc4", "ndb-catalog");
    }
}
