//! Data directories that are initialized once and then copied.
//!
//! The processes of a test run share their templates in the directory that `SEMPRE_TEST_TEMPLATES`
//! names. Each run needs a new directory, because the initializing code may have changed. Without
//! the variable, a process has its own templates and removes them when it exits.
//!
//! All copies have the same server identity. Tests of identity or initialization use no template.

use nix::unistd::{Uid, User, chown, geteuid};
use std::{
    fs::{self, File},
    hash::{DefaultHasher, Hash, Hasher},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

/// The initial data directory of one server binary with one set of options.
pub struct Template(PathBuf);

impl Template {
    /// `options` must distinguish all ways to initialize a directory for this binary.
    pub fn of(binary: &Path, options: &[&str]) -> Self {
        let mut hasher = DefaultHasher::new();
        (binary, options).hash(&mut hasher);
        let directory = shared_directory(geteuid()).unwrap_or_else(private_directory);
        Self(directory.join(format!("{:016x}", hasher.finish())))
    }

    /// Copies the template to `data`. If there is none yet, `initialize` must create `data`, which
    /// is then saved as the template.
    pub fn copy_or(self, data: &Path, initialize: impl FnOnce()) {
        if let Some(_lock) = copy_or_lock(&self.0, data) {
            initialize();
            self.save(data);
        }
    }

    /// Like [`Self::copy_or`], with an asynchronous initialization.
    pub async fn copy_or_await(self, data: &Path, initialize: impl Future<Output = ()>) {
        let (template, target) = (self.0.clone(), data.to_owned());
        let copying = tokio::task::spawn_blocking(move || copy_or_lock(&template, &target));
        if let Some(_lock) = copying.await.unwrap() {
            initialize.await;
            self.save(data);
        }
    }

    /// A process that is killed here leaves only the staging directory.
    fn save(&self, data: &Path) {
        let staging = self.0.with_extension(std::process::id().to_string());
        copy(data, &staging);
        fs::rename(staging, &self.0).unwrap();
    }
}

/// Copies the template, or returns the lock that permits creating it.
fn copy_or_lock(template: &Path, data: &Path) -> Option<File> {
    let lock = File::create(template.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !template.exists() {
        return Some(lock);
    }
    drop(lock);
    copy(template, data);
    None
}

/// New WAL segments and redo logs consist mostly of zeros, which need not be written.
fn copy(from: &Path, to: &Path) {
    crate::run(Command::new("cp").args(["-aT", "--sparse=always"]).args([from, to]));
}

/// Each user has its own templates, because only its owner can read a data directory.
fn shared_directory(user: Uid) -> Option<PathBuf> {
    let root = std::env::var_os("SEMPRE_TEST_TEMPLATES").filter(|root| !root.is_empty())?;
    let directory = Path::new(&root).join(user.to_string());
    fs::create_dir_all(&directory).unwrap();
    Some(directory)
}

fn private_directory() -> PathBuf {
    extern "C" fn remove() {
        let _ = fs::remove_dir_all(&*DIRECTORY);
    }
    static DIRECTORY: LazyLock<PathBuf> = LazyLock::new(|| {
        let directory = tempfile::TempDir::with_prefix("sempre-templates-").unwrap();
        // SAFETY: `remove` is valid until the process ends, and does not call `exit`.
        unsafe { nix::libc::atexit(remove) };
        directory.keep()
    });
    DIRECTORY.clone()
}

/// Creates the directory of a user that this process is about to become.
pub(crate) fn grant_access(user: &User) {
    let Some(directory) = shared_directory(user.uid) else { return };
    chown(&directory, Some(user.uid), Some(user.gid)).unwrap();
    let root = directory.parent().unwrap();
    let mode = root.metadata().unwrap().permissions().mode();
    fs::set_permissions(root, PermissionsExt::from_mode(mode | 0o011)).unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    #[test]
    fn concurrent_users_initialize_once_after_a_failed_attempt() {
        let root = tempfile::tempdir().unwrap();
        let calls = AtomicUsize::new(0);
        let prepare = |name: &str| {
            let data = root.path().join(name);
            Template::of(root.path(), &[]).copy_or(&data, || {
                fs::create_dir(&data).unwrap();
                assert!(calls.fetch_add(1, SeqCst) > 0, "the first attempt fails");
                fs::write(data.join("file"), "new").unwrap();
            });
            assert_eq!(fs::read(data.join("file")).unwrap(), b"new");
            fs::write(data.join("file"), "changed").unwrap();
        };
        std::thread::scope(|scope| {
            assert!(scope.spawn(|| prepare("failed")).join().is_err());
            for name in ["a", "b", "c", "d"] {
                scope.spawn(move || prepare(name));
            }
        });
        assert_eq!(calls.load(SeqCst), 2);
    }
}
