//! Checks that a bucket with versioning removes what was deleted.

use super::{S3, lock::Setting};
use crate::{Error, Result, names::PACKS, wal::OPEN_WAL};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Versioning {
    status: Option<String>,
}

#[derive(Deserialize)]
struct Lifecycle {
    #[serde(default, rename = "Rule")]
    rules: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Rule {
    status: String,
    /// The older form of the filter.
    prefix: String,
    filter: Filter,
    expiration: Expiration,
    noncurrent_version_expiration: Option<Present>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Filter {
    prefix: String,
    tag: Option<Present>,
    and: Option<Box<Filter>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Expiration {
    expired_object_delete_marker: bool,
}

/// An element whose content does not matter.
#[derive(Deserialize)]
struct Present {}

impl Filter {
    /// sempre's objects have no tags.
    fn matches(&self, key: &str) -> bool {
        key.starts_with(&self.prefix)
            && self.tag.is_none()
            && self.and.as_ref().is_none_or(|and| and.matches(key))
    }
}

impl Rule {
    fn applies_to(&self, key: &str) -> bool {
        self.status == "Enabled" && key.starts_with(&self.prefix) && self.filter.matches(key)
    }
}

impl S3 {
    /// Refuses a bucket that keeps old versions forever. Delete markers must be removed too, except in
    /// a copy, which no failover reads. A bucket whose settings cannot be read is accepted.
    pub async fn expect_lifecycle_rule(&self, is_copy: bool) -> Result<()> {
        match self.setting::<Versioning>("", "versioning").await? {
            Setting::Set(Versioning { status: Some(status) }) if status == "Enabled" => {}
            _ => return Ok(()),
        }
        let rules = match self.setting::<Lifecycle>("", "lifecycle").await? {
            Setting::Set(lifecycle) => lifecycle.rules,
            Setting::NotSet => Vec::new(),
            Setting::Unknown => {
                tracing::warn!(
                    "{} keeps old versions, and its lifecycle rules could not be read; check that one removes old versions and delete markers",
                    self.name
                );
                return Ok(());
            }
        };
        let (packs, parts) =
            (format!("{}{PACKS}", self.prefix), format!("{}{OPEN_WAL}", self.prefix));
        let removes_versions = |key: &str| {
            rules.iter().any(|it| it.applies_to(key) && it.noncurrent_version_expiration.is_some())
        };
        let removes_markers = rules
            .iter()
            .any(|it| it.applies_to(&parts) && it.expiration.expired_object_delete_marker);
        let effect = if !removes_versions(&packs) || !removes_versions(&parts) {
            "old versions, so pruning would free no space"
        } else if !is_copy && !removes_markers {
            "delete markers, so listings would become slower every day"
        } else {
            return Ok(());
        };
        Err(Error::Refused(format!(
            "{} has versioning, but no lifecycle rule removes its {effect}. Add a rule for the prefix \"{}\" with NoncurrentVersionExpiration and ExpiredObjectDeleteMarker, and try again. In Backblaze B2, choose \"Keep only the last version of the file\"",
            self.name, self.prefix
        )))
    }
}
