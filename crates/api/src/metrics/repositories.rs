//! Metrics of backup repositories.

use super::{Page, seconds, sources};
use crate::{backup::RepositoryStatus, status::Status};

pub(super) fn write(status: &Status, page: &mut Page) {
    let all = &status.repositories;
    if all.is_empty() {
        return;
    }
    let has_log = status.engine.default_topology().has_log();
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(&RepositoryStatus) -> Option<f64>| {
        page.head(name, "gauge", help);
        for repository in all {
            if let Some(value) = value(repository) {
                page.sample(&[("repository", repository.name.as_str())], value);
            }
        }
    };
    gauge(
        "sempre_archive_running",
        "1 if a member is archiving the log to the repository. Absent for NDB Cluster.",
        &|it| has_log.then(|| f64::from(it.archive.is_some())),
    );
    gauge(
        "sempre_archive_lag_bytes",
        "The log that has not been archived to the repository yet, in bytes. A transaction of \
         MariaDB or MySQL counts as 4096. Absent for MongoDB.",
        &|it| it.lag_bytes.map(|bytes| bytes as f64),
    );
    gauge(
        "sempre_archive_lag_seconds",
        "Time since the repository last had all commits of the primary.",
        &|it| it.rpo_ms.map(seconds),
    );
    gauge(
        "sempre_archive_gap",
        "1 if a part of the log is missing after the newest base backup.",
        &|it| Some(f64::from(u8::from(it.archive?.gap.is_some()))),
    );
    gauge(
        "sempre_backup_unprotected",
        "Backups that depend on objects whose Object Lock retention has expired.",
        &|it| Some(f64::from(it.archive?.unprotected)),
    );
    sources::write(status, &sources::DATABASE, page);
}
