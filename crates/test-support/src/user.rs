//! The system users that run servers when the tests run as root.

use nix::unistd::{User, chown, geteuid, setgid, setgroups, setuid};
use std::{path::Path, sync::Once};

pub fn is_root() -> bool {
    geteuid().is_root()
}

/// The system user `name`, if this process runs as root.
pub fn instead_of_root(name: &str) -> Option<User> {
    is_root().then(|| User::from_name(name).unwrap().unwrap_or_else(|| panic!("no user {name}")))
}

/// Under root, makes the user `name` the owner of `path`.
pub fn give(path: &Path, name: &str) {
    if let Some(user) = instead_of_root(name) {
        chown(path, Some(user.uid), Some(user.gid)).unwrap();
    }
}

/// Under root, switches all threads to the user `name`.
pub fn drop_root(name: &str) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let Some(user) = instead_of_root(name) else { return };
        crate::template::grant_access(&user);
        setgroups(&[user.gid]).unwrap();
        setgid(user.gid).unwrap();
        setuid(user.uid).unwrap();
        // That user may have no access to the initial working directory.
        std::env::set_current_dir("/").unwrap();
    });
}
