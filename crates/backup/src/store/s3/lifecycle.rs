//! Checks that a bucket with versioning removes what was deleted.

use super::{S3, lock::Setting};
use crate::{Result, names::PACKS, wal::OPEN_WAL};
use serde::Deserialize;
use std::time::Duration;

/// The time limit of the check, whose retries must not outlast the request that waits for it.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// The warning about a bucket that keeps old versions forever. Delete markers must be removed too,
    /// except in a copy, which no failover reads. A bucket that does not show its versioning has none.
    pub async fn lifecycle_warning(&self, is_copy: bool) -> Option<String> {
        let fault = tokio::time::timeout(CHECK_TIMEOUT, self.lifecycle_fault(is_copy)).await;
        let fault = fault.ok()?.ok()??;
        Some(format!(
            "{} has versioning, but {fault}. It needs a rule for the prefix \"{}\" with \
             NoncurrentVersionExpiration and ExpiredObjectDeleteMarker. In Backblaze B2, choose \
             \"Keep only the last version of the file\"",
            self.name, self.prefix
        ))
    }

    async fn lifecycle_fault(&self, is_copy: bool) -> Result<Option<&'static str>> {
        match self.setting::<Versioning>("", "versioning").await? {
            Setting::Set(Versioning { status: Some(status) }) if status == "Enabled" => {}
            _ => return Ok(None),
        }
        let rules = match self.setting::<Lifecycle>("", "lifecycle").await? {
            Setting::Set(lifecycle) => lifecycle.rules,
            Setting::NotSet => Vec::new(),
            Setting::Unknown => return Ok(Some("its lifecycle rules could not be read")),
        };
        let (packs, parts) =
            (format!("{}{PACKS}", self.prefix), format!("{}{OPEN_WAL}", self.prefix));
        let removes_versions = |key: &str| {
            rules.iter().any(|it| it.applies_to(key) && it.noncurrent_version_expiration.is_some())
        };
        let removes_markers = rules
            .iter()
            .any(|it| it.applies_to(&parts) && it.expiration.expired_object_delete_marker);
        Ok(if !removes_versions(&packs) || !removes_versions(&parts) {
            Some("no lifecycle rule removes its old versions, so pruning frees no space")
        } else if !is_copy && !removes_markers {
            Some(
                "no lifecycle rule removes its delete markers, so listings become slower every day",
            )
        } else {
            None
        })
    }
}
