//! The repository server: serves directories of this host to other members over the peer TLS
//! connection.
//!
//! Only this host's config file says which directories are served, and by which rules ([`Rule`]).
//! Neither the cluster state nor a request can change that, so no credential of the cluster can. A
//! directory without a rule is not served, so a certificate does not give access to arbitrary
//! files.
//!
//! The server offers a narrow store: create, read, list, delete and append. An object is created
//! once and never replaced. Only the connection that created it can append to it. With an
//! *immutability period* (`window_days`), an object is not deleted before that period ends. The
//! server has no key, and knows only names, sizes and times.
//!
//! A response is sent only once the data and its parent directories are durable.

mod clock;
mod connection;
mod files;
mod keeps;
pub mod machines;
pub mod survey;
mod window;

pub(crate) use keeps::Keeps;

use crate::{Error, Result};
use clock::Clock;
pub use clock::{Now, Reading};
use files::Files;
use sempre_net::Streamed;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Semaphore;

/// The number of concurrent requests per directory, which limits the threads that a hanging disk
/// blocks. Others wait.
const REQUESTS_MAX: usize = 32;
/// The longest immutability period. A longer one is taken for a typo.
pub const WINDOW_DAYS_MAX: u32 = 36_500;

/// The rules by which a directory is served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The directory of one repository. It must exist and belong to the member's system user.
    #[serde(alias = "dir")]
    pub folder: PathBuf,
    /// The immutability period: an object is not deleted until it and the backups that use it are
    /// this old. Without it, deletions are always allowed.
    pub window_days: Option<u32>,
    /// The quota. Without it, only the disk limits the size.
    pub quota_bytes: Option<u64>,
    /// The code that was shown after a jump of this host's clock. It confirms that the clock is
    /// correct.
    pub confirm_clock: Option<String>,
    /// The directory has a repository for each of several [other machines](../guides/file-backup.md#a-repository-server).
    /// The other keys apply to each of them.
    #[serde(default)]
    pub machines: bool,
}

impl Rule {
    /// Validates the rule.
    pub fn check(&self) -> std::result::Result<(), String> {
        let folder = self.folder.display();
        if !self.folder.is_absolute() {
            return Err(format!("`dir` ({folder}) must be an absolute path"));
        }
        if self.window_days.is_some_and(|days| days == 0 || days > WINDOW_DAYS_MAX) {
            return Err(format!("`window_days` of {folder} must be from 1 to {WINDOW_DAYS_MAX}"));
        }
        Ok(())
    }

    fn window(&self) -> Option<Duration> {
        self.window_days.map(|days| Duration::from_secs(u64::from(days) * 86_400))
    }

    /// Describes the rule for an operator who creates a repository here.
    fn describe(&self) -> String {
        let window = match self.window_days {
            Some(days) => format!("objects are immutable for {days} days"),
            None => "objects can be deleted at any time".to_owned(),
        };
        match self.quota_bytes {
            Some(bytes) => format!("{window}; up to {bytes} bytes"),
            None => window,
        }
    }
}

/// A served directory, shared by all connections.
struct Served {
    rule: Rule,
    files: Arc<Files>,
    clock: Clock,
    keeps: keeps::KeepsCache,
    places: Semaphore,
}

impl Served {
    fn new(rule: Rule, notes: &Path, now: &Now) -> Arc<Self> {
        let noted = blake3::hash(rule.folder.as_os_str().as_encoded_bytes()).to_hex();
        let file = notes.join(format!("{}.json", &noted[..16]));
        Arc::new(Self {
            files: Files::new(rule.folder.clone(), rule.quota_bytes),
            clock: Clock::new(file, rule.confirm_clock.clone(), now.clone()),
            keeps: keeps::KeepsCache::default(),
            places: Semaphore::new(REQUESTS_MAX),
            rule,
        })
    }
}

/// The repository server.
pub struct Server {
    member: String,
    folders: BTreeMap<PathBuf, Arc<Served>>,
    /// The directories of the machines that have connected.
    machines: std::sync::Mutex<BTreeMap<PathBuf, Arc<Served>>>,
    notes: PathBuf,
    now: Now,
}

impl Server {
    /// Serves the directories of `rules`. The clock's state is saved in `notes`, a directory of the
    /// member.
    pub fn new(member: &str, rules: Vec<Rule>, notes: &Path) -> Self {
        Self::by(member, rules, notes, clock::real())
    }

    /// The same with another clock.
    pub fn by(member: &str, rules: Vec<Rule>, notes: &Path, now: Now) -> Self {
        let folders = rules
            .into_iter()
            .map(|rule| (rule.folder.clone(), Served::new(rule, notes, &now)))
            .collect();
        Self {
            member: member.to_owned(),
            folders,
            machines: Default::default(),
            notes: notes.into(),
            now,
        }
    }

    /// The handler for one connection.
    pub fn connection(self: &Arc<Self>) -> Arc<dyn Streamed> {
        Arc::new(connection::Connection::new(self.clone()))
    }

    /// Whether this directory, or one inside or above it, is served here. It must then be accessed
    /// only through the server, because direct access would bypass the immutability period.
    pub fn governs(&self, folder: &Path) -> bool {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let folder = real(folder);
        self.folders
            .keys()
            .map(|served| real(served))
            .any(|served| served.starts_with(&folder) || folder.starts_with(&served))
    }

    fn folder(&self, folder: &Path) -> Result<&Arc<Served>> {
        self.folders.get(folder).filter(|it| !it.rule.machines).ok_or_else(|| {
            let (member, folder) = (&self.member, folder.display());
            Error::Refused(format!(
                "{member} does not serve {folder}: add the lines `[[repository]]` and `dir = \
                 \"{folder}\"` to its config file, and restart its agent"
            ))
        })
    }
}
