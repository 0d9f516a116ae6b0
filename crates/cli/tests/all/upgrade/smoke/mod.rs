//! Stored formats and messages, as the released binaries wrote them. See `fixtures/README.md`.

mod interrupted;
mod machine;
mod members;
mod messages;
mod plans;
mod repositories;
mod served;
mod system;

use super::released::{Release, V0_4_0};
use sempre_test_support::released::fixture;
use serde_json::Value;
use std::{fs, path::Path, process::Command};
use tempfile::TempDir;

/// The fixtures that the released commit of 0.4.0 wrote. Those of [`V0_4_0`] are from an earlier one.
const V0_4_0_FINAL: Release = Release { commit: "d69220ca", ..V0_4_0 };

fn json_lines(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap();
    assert!(!text.is_empty(), "{path:?}");
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

impl Release {
    fn text(self, name: &str) -> String {
        fs::read_to_string(fixture(self.commit, name)).unwrap()
    }

    fn json_lines(self, name: &str) -> Vec<Value> {
        json_lines(&fixture(self.commit, name))
    }

    /// Unpacks archives into a new directory. /tmp may not support extended attributes.
    pub(super) fn unpack(self, names: &[&str]) -> TempDir {
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        for name in names {
            let mut tar = Command::new("tar");
            tar.args(["--no-same-owner", "--xattrs", "-xzf"]);
            tar.arg(fixture(self.commit, &format!("{name}.tar.gz")));
            assert!(tar.current_dir(&directory).status().unwrap().success());
        }
        directory
    }
}
