//! The .deb and the tarball that `scripts/package.sh` writes.

pub mod container;
mod systemd;
mod upgrade;

use crate::common::{run, succeeds};
use std::{fs, path::Path, process::Command};

/// Packs the binary under test, and returns the paths of the .deb and the tarball.
pub fn pack(dir: &Path, revision: &str) -> [String; 2] {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/package.sh"));
    script.arg(crate::common::binary()).arg(dir).env("SEMPRE_PACKAGE_REVISION", revision);
    succeeds(&mut script).lines().map(str::to_owned).collect::<Vec<_>>().try_into().unwrap()
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs dpkg-deb: it builds the package"]
    fn packages_contain_a_working_installation() {
        let dir = tempfile::tempdir().unwrap();
        let [deb, tarball] = pack(dir.path(), "1");
        let at = |path: &str| dir.path().join(path);
        succeeds(Command::new("dpkg-deb").args(["-x", &deb]).arg(at("deb")));
        fs::create_dir(at("local")).unwrap();
        succeeds(
            Command::new("tar")
                .args(["--strip-components=1", "-xf", &tarball, "-C"])
                .arg(at("local")),
        );
        for (root, prefix) in [(at("deb/usr"), "/usr"), (at("local"), "/usr/local")] {
            assert_eq!(succeeds(Command::new(root.join("bin/sempre")).arg("-V")), run(&["-V"]).1);
            for unit in ["sempre.service", "sempre-router.service"] {
                let text = fs::read_to_string(root.join("lib/systemd/system").join(unit)).unwrap();
                assert!(text.contains(&format!("ExecStart={prefix}/bin/sempre ")), "{text}");
            }
            for file in [
                "man/man1/sempre.1.gz",
                "man/man1/sempre-route-run.1.gz",
                "bash-completion/completions/sempre",
                "fish/vendor_completions.d/sempre.fish",
                "sempre/alerts.yml",
                "sempre/dashboard.json",
                "doc/sempre/docs/guides/install.md",
            ] {
                assert!(
                    fs::metadata(root.join("share").join(file)).expect(file).len() > 100,
                    "{file}"
                );
            }
        }
        let example = fs::read_to_string(at("local/share/sempre/sempre.toml")).unwrap();
        let with_all_keys: Vec<_> = example
            .lines()
            .filter(|l| !l.starts_with("# "))
            .map(|l| l.trim_start_matches('#'))
            .collect();
        for text in [&example, &with_all_keys.join("\n")] {
            sempre_member::Config::parse(text).unwrap();
        }
        assert!(
            succeeds(Command::new("dpkg-deb").args(["-f", &deb, "Depends"]))
                .starts_with("libc6 (>= 2.")
        );
        let symbols = succeeds(Command::new("objdump").arg("-T").arg(at("local/bin/sempre")));
        assert!(!symbols.contains("close_range"), "this function would require glibc 2.34");
    }
}
