//! Requests and status of the copies of repositories.

use sempre_model::{
    MemberId,
    backup::{BackupKey, BackupProgress, StoreAt, copies::RepositoryJobs},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An operation on a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "copy", rename_all = "snake_case", deny_unknown_fields)]
pub enum CopyRequest {
    /// Creates an empty copy, or attaches an existing one.
    Add {
        /// The copy's name.
        name: String,
        /// The repository that it copies.
        from: String,
        /// Its location.
        store: StoreAt,
        /// The key of an existing copy.
        key: Option<BackupKey>,
        /// The members that can access it. Empty means all.
        #[serde(default)]
        members: Vec<MemberId>,
    },
    /// Updates a copy, or repairs a repository from its copy.
    Run {
        /// The repository to read.
        from: String,
        /// The repository to write.
        to: String,
        /// The pause between further runs, ms. 0 only stops the copy.
        every_ms: Option<u64>,
        /// The bandwidth limit. The default is that of the continuous copy, and 0 is none.
        max_bytes_per_s: Option<u64>,
    },
    /// Applies a copy's retention, even if that removes many backups.
    Prune {
        /// The copy's name.
        name: String,
    },
}

/// The state of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CopyStatus {
    /// Its name.
    pub name: String,
    /// Its location.
    pub place: String,
    /// The repository that it copies.
    pub from: String,
    /// The pause between two runs, ms. 0: it runs only on request.
    pub every_ms: u64,
    /// The end of its last complete run.
    pub complete_unix_ms: Option<u64>,
    /// The damage that its last verification found.
    pub damage: Option<String>,
    /// Its present and last jobs.
    pub jobs: RepositoryJobs,
    /// The progress of the present one.
    pub progress: Option<BackupProgress>,
}

/// The database, a file set or an image, with the repositories that have a backup of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Protected {
    /// `database`, `files:NAME` or `images:NAME`.
    pub name: String,
    /// Its backups.
    pub copies: Vec<StoredCopy>,
}

/// The backups of one protected thing in one repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredCopy {
    /// The repository.
    pub repository: String,
    /// Its location.
    pub place: String,
    /// The newest time that it restores.
    pub newest_unix_ms: u64,
    /// The repository is damaged, or the last job could not complete there.
    pub is_doubtful: bool,
}

impl Protected {
    /// Its copies in words.
    pub fn summary(&self, now_unix_ms: u64) -> String {
        let one = |it: &StoredCopy| {
            let age = match it.newest_unix_ms {
                super::BEFORE_RESTORE => "from before the last restore".into(),
                at => crate::units::show_ms(now_unix_ms.saturating_sub(at) / 1000 * 1000) + " old",
            };
            format!(
                "{} ({}) {age}{}",
                it.repository,
                it.place,
                if it.is_doubtful { ", with a warning" } else { "" }
            )
        };
        let all = Vec::from_iter(self.copies.iter().map(one));
        match all.len() {
            0 => "no backup".into(),
            1 => format!("1 copy: {}", all[0]),
            count => format!("{count} copies: {}", all.join("; ")),
        }
    }
}
