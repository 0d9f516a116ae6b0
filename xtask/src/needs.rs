//! Finds the tests that this machine cannot run.
//!
//! A test states its requirements as `#[ignore = "needs A and B: explanation"]`. Test programs do
//! not list these reasons, so they are read from the source files.

use crate::project;
use anyhow::{Context, Result};
use sempre_lab::mongodb::installed;
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Where `scripts/mysql.sh` puts MySQL.
const MYSQLD: &str = "/var/tmp/sempre-mysql/usr/sbin/mysqld";
/// Where `scripts/setup.sh` puts a client of MariaDB 11.4 or later.
const NEW_MARIADB_CLIENT: &str = "/var/tmp/sempre-mariadb/usr/bin/mariadb";

/// A test that is marked as ignored.
#[derive(Debug, PartialEq, Eq)]
pub struct Ignored {
    pub name: String,
    pub reason: String,
}

/// The programs and privileges that are available to tests.
#[derive(Debug, Default)]
pub struct Machine {
    pub root: bool,
    pub io_uring: bool,
    pub postgres_major: Option<u32>,
    pub mysqld: Option<PathBuf>,
    pub mysql_native_password: bool,
    pub new_mariadb_client: Option<PathBuf>,
    /// The directory of `mongod` and `mongodump`.
    pub mongodb_bin: Option<PathBuf>,
    /// A Python that has PyMongo.
    pub pymongo_python: Option<PathBuf>,
    /// The directory whose `node_modules` has the MongoDB driver and mongosh.
    pub mongodb_node: Option<PathBuf>,
    /// SeaweedFS, an S3 server.
    pub weed: Option<PathBuf>,
    /// The binary of the previous release.
    pub released: Option<PathBuf>,
}

impl Machine {
    /// Examines this machine. `postgres_bin` replaces the default installation of PostgreSQL.
    pub fn examine(postgres_bin: Option<&Path>) -> Self {
        let named = |variable, default: &str| {
            let path = PathBuf::from(env::var_os(variable).unwrap_or_else(|| default.into()));
            project::succeeds(Command::new(&path).arg("--version")).then_some(path)
        };
        let default_bin = sempre_lab::rig::postgres_bin().ok();
        let mysqld = named("SEMPRE_MYSQLD", MYSQLD);
        let plugin = "../lib/mysql/plugin/mysql_native_password.so";
        Self {
            root: rustix::process::geteuid().is_root(),
            io_uring: io_uring::IoUring::new(1).is_ok(),
            postgres_major: postgres_bin.or(default_bin.as_deref()).and_then(postgres_major),
            mysql_native_password: mysqld.iter().any(|path| path.with_file_name(plugin).exists()),
            mysqld,
            new_mariadb_client: named("SEMPRE_MARIADB", NEW_MARIADB_CLIENT),
            mongodb_bin: installed::bin().ok(),
            pymongo_python: installed::python().ok(),
            mongodb_node: installed::node(),
            weed: Some(PathBuf::from(env::var_os("SEMPRE_WEED").unwrap_or_else(|| "weed".into())))
                .filter(|path| project::succeeds(Command::new(path).arg("version"))),
            released: None,
        }
    }

    /// The variables by which tests find these programs.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let programs = [
            ("SEMPRE_MYSQLD", &self.mysqld),
            ("SEMPRE_MARIADB", &self.new_mariadb_client),
            ("SEMPRE_MONGODB_BIN", &self.mongodb_bin),
            ("SEMPRE_PYMONGO_PYTHON", &self.pymongo_python),
            ("SEMPRE_MONGODB_NODE", &self.mongodb_node),
            ("SEMPRE_WEED", &self.weed),
            (crate::released::VARIABLE, &self.released),
        ];
        programs.into_iter().filter_map(|(variable, path)| Some((variable, path.as_ref()?)))
    }

    /// Whether a test that is ignored for this reason can run. An unknown requirement is not met.
    pub fn can_run(&self, reason: &str) -> bool {
        let Some(needs) = reason.strip_prefix("needs ") else { return false };
        let needs = needs.split([':', '(', ';']).next().unwrap_or_default();
        let needs = needs.split(" and ").flat_map(|part| part.split_terminator(','));
        needs.map(str::trim).all(|need| self.has(need))
    }

    fn has(&self, need: &str) -> bool {
        let words: Vec<&str> = need.split(' ').collect();
        let postgres = |major: &str| self.postgres_major.zip(major.parse::<u32>().ok());
        match words[..] {
            ["root"] => self.root,
            ["io_uring"] => self.io_uring,
            ["MySQL"] => self.mysqld.is_some(),
            ["MongoDB"] => self.mongodb_bin.is_some(),
            ["Chromium"] => Path::new("/usr/bin/chromium").exists(),
            ["Patroni"] => {
                let peers = env::var_os("SEMPRE_PEERS").unwrap_or("/var/tmp/sempre-peers".into());
                Path::new(&peers).join("bin/patroni").exists()
            }
            ["newer", "PostgreSQL", "versions"] => [17, 18].iter().all(|major| {
                Path::new(&format!("/var/tmp/sempre-postgresql-{major}/bin/pg_upgrade")).exists()
            }),
            ["SeaweedFS"] => self.weed.is_some(),
            ["Prometheus"] => is_directory("SEMPRE_PROMETHEUS_BIN", "/var/tmp/sempre-prometheus"),
            ["QEMU"] => Path::new("/var/tmp/sempre-qemu/vmlinuz").exists(),
            ["a", "container"] => is_directory("SEMPRE_CONTAINER", "/var/tmp/sempre-container"),
            ["dpkg-deb"] => project::succeeds(Command::new("dpkg-deb").arg("--version")),
            ["mysql_native_password"] => self.mysql_native_password,
            ["a", "MariaDB", "11.4", "client"] => self.new_mariadb_client.is_some(),
            ["the", "released", "binary"] => self.released.is_some(),
            ["PostgreSQL", major] | ["PostgreSQL", major, "or", "later"] => {
                postgres(major).is_some_and(|(installed, least)| installed >= least)
            }
            ["PostgreSQL", major, "or", "earlier"] => {
                postgres(major).is_some_and(|(installed, most)| installed <= most)
            }
            _ => false,
        }
    }
}

/// Whether the directory exists that the variable names, or else the default one.
fn is_directory(variable: &str, default: &str) -> bool {
    PathBuf::from(env::var_os(variable).unwrap_or_else(|| default.into())).is_dir()
}

/// The major version of the PostgreSQL installation in this directory.
fn postgres_major(bin: &Path) -> Option<u32> {
    let output = Command::new(bin.join("postgres")).arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.split(|c: char| !c.is_ascii_digit()).find_map(|number| number.parse().ok())
}

/// All ignored tests of the workspace.
pub fn ignored_tests() -> Result<Vec<Ignored>> {
    let mut found = Vec::new();
    let mut directories = Vec::from(["crates", "lab"].map(|name| project::root().join(name)));
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            if path.is_dir() && !path.ends_with("target") {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let source = fs::read_to_string(&path);
                found.extend(ignored_in(&source.with_context(|| path.display().to_string())?));
            }
        }
    }
    found.sort_by(|a, b| (&a.reason, &a.name).cmp(&(&b.reason, &b.name)));
    Ok(found)
}

fn ignored_in(source: &str) -> Vec<Ignored> {
    let mut found = Vec::new();
    let mut reason = None;
    for line in source.lines().map(str::trim) {
        if line.starts_with("#[ignore") {
            reason = Some(line.split('"').nth(1).unwrap_or("no reason given").to_owned());
        } else if let Some(signature) = line.trim_start_matches("async ").strip_prefix("fn ")
            && let Some(reason) = reason.take()
        {
            let name = signature.split('(').next().unwrap_or_default().to_owned();
            found.push(Ignored { name, reason });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_belongs_to_the_next_function() {
        let source = "#[test]\nfn plain() {}\n#[ignore = \"needs root: mounts\"]\n#[tokio::test]\n\
                      async fn mounts() {}\nfn helper() {}\n    #[ignore]\n    fn bare() {}";
        let found: Vec<_> = ignored_in(source).into_iter().map(|t| (t.name, t.reason)).collect();
        let expected = [("mounts", "needs root: mounts"), ("bare", "no reason given")];
        assert_eq!(found, expected.map(|(name, reason)| (name.to_owned(), reason.to_owned())));
    }

    #[test]
    fn test_runs_only_if_every_requirement_is_known_and_met() {
        let machine = Machine { root: true, postgres_major: Some(16), ..Machine::default() };
        for (reason, runs) in [
            ("needs root: mounts a file system and more", true),
            ("needs root and PostgreSQL 16 or later", true),
            ("needs PostgreSQL 16 or earlier, and root", true),
            ("needs PostgreSQL 17", false),
            ("needs root and MySQL", false),
            ("needs MongoDB", false),
            ("needs the released binary", false),
            ("needs a teapot", false),
            ("takes minutes", false),
        ] {
            assert_eq!(machine.can_run(reason), runs, "{reason}");
        }
    }
}
