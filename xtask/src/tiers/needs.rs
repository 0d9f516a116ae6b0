//! The programs and privileges that units require.
//!
//! A test states its requirements as `#[ignore = "needs A and B: explanation"]`.

use crate::project;
use anyhow::{Context, Result};
use sempre_lab::{rig, shell};
use std::{
    collections::BTreeMap,
    env,
    path::Path,
    process::{Command, Stdio},
};

#[derive(Debug, PartialEq, Eq)]
pub struct Need {
    pub name: &'static str,
    /// A shell command that succeeds if the requirement is met.
    probe: &'static str,
    /// A command in `scripts/` that installs it, or else advice for the user.
    remedy: &'static str,
    /// The variable and its value that make tests use this server instead of the default one.
    pub selects: Option<(&'static str, &'static str)>,
}

/// The variables by which tests find programs, with the places where the scripts install them.
const LOCATIONS: [(&str, &str); 16] = [
    ("SEMPRE_NDB_BIN", "/var/tmp/sempre-ndb/bin"),
    ("SEMPRE_MYSQLD", "/var/tmp/sempre-mysql/usr/sbin/mysqld"),
    ("SEMPRE_MARIADB", "/var/tmp/sempre-mariadb-newest/usr/bin/mariadb"),
    ("SEMPRE_MONGODB_BIN", "/var/tmp/sempre-mongodb-8.0/bin"),
    ("SEMPRE_DRIVERS", "/var/tmp/sempre-drivers"),
    ("SEMPRE_FRAMEWORKS", "/var/tmp/sempre-frameworks"),
    ("SEMPRE_PYMONGO_PYTHON", "/var/tmp/sempre-drivers/bin/python"),
    ("SEMPRE_MONGODB_NODE", "/var/tmp/sempre-drivers"),
    ("SEMPRE_LINTERS", "/var/tmp/sempre-linters"),
    ("SEMPRE_WEED", "/var/tmp/sempre-seaweedfs/bin/weed"),
    ("SEMPRE_PEERS", "/var/tmp/sempre-peers"),
    ("SEMPRE_PROMETHEUS_BIN", "/var/tmp/sempre-prometheus/usr/bin"),
    ("SEMPRE_CONTAINER", "/var/tmp/sempre-container"),
    ("SEMPRE_ANSIBLE", "/var/tmp/sempre-ansible"),
    ("SEMPRE_RELEASE_0_3_0", "/var/tmp/sempre-released-ce985631/sempre"),
    ("SEMPRE_RELEASE_0_4_0", "/var/tmp/sempre-released-d69220ca/sempre"),
];

const fn need(name: &'static str, probe: &'static str, remedy: &'static str) -> Need {
    Need { name, probe, remedy, selects: None }
}

const POSTGRES_VERSION: &str = r#""$SEMPRE_PG_BIN/postgres" --version"#;
const MARIADB_VERSION: &str =
    r#""${SEMPRE_MARIADB_BIN:-/usr/sbin}/mariadbd" --no-defaults --version"#;
const MYSQL_VERSION: &str = r#""$SEMPRE_MYSQLD" --no-defaults --version"#;
const MONGODB_VERSION: &str = r#""$SEMPRE_MONGODB_BIN/mongod" --version"#;

pub const MYSQL: Need = need("MySQL", MYSQL_VERSION, "scripts/mysql.sh");
pub const NDB: Need =
    need("NDB Cluster", r#""$SEMPRE_NDB_BIN/ndbmtd" --no-defaults --version"#, "scripts/ndb.sh");
pub const MONGODB: Need = need("MongoDB", MONGODB_VERSION, "scripts/mongodb.sh");
pub const DRIVERS: Need =
    need("client drivers", r#"test -e "$SEMPRE_DRIVERS/browser-ready""#, "scripts/drivers.sh");
pub const FRAMEWORKS: Need = need(
    "application frameworks",
    r#"test -e "$SEMPRE_FRAMEWORKS/ready" && test -e /usr/share/java/postgresql.jar"#,
    "scripts/frameworks.sh",
);
pub const LINTERS: Need =
    need("script linters", r#"test -e "$SEMPRE_LINTERS/eslint-ready""#, "scripts/linters.sh");
pub const MDBOOK: Need =
    need("mdBook", "test -x /var/tmp/sempre-mdbook/bin/lychee", "scripts/mdbook.sh");
pub const SHELLCHECK: Need = need("shellcheck", "shellcheck --version", "scripts/setup.sh --lint");
pub const CARGO_DENY: Need = need("cargo-deny", "cargo deny --version", "scripts/setup.sh --lint");
pub const COMPILER: Need =
    need("a C++ compiler", "${CXX:-c++} --version", "scripts/setup.sh --full");
pub const SEAWEEDFS: Need = need("SeaweedFS", r#""$SEMPRE_WEED" version"#, "scripts/seaweedfs.sh");
pub const SUDO: Need = need(
    "root or sudo",
    "test $(id -u) = 0 || sudo --non-interactive true",
    "run the tests as root, or allow sudo without a password",
);
const IO_URING: Need =
    need("io_uring", "true", "use a kernel and a container that permit io_uring");

pub const POSTGRESQL_14: Need = need("PostgreSQL 14", POSTGRES_VERSION, "scripts/postgresql.sh 14")
    .selects("SEMPRE_PG_BIN", "/var/tmp/sempre-postgresql-14/bin");
const POSTGRESQL_15: Need = need("PostgreSQL 15", POSTGRES_VERSION, "scripts/postgresql.sh 15")
    .selects("SEMPRE_PG_BIN", "/var/tmp/sempre-postgresql-15/bin");
const POSTGRESQL_16: Need = need("PostgreSQL 16", POSTGRES_VERSION, "scripts/postgresql.sh 16")
    .selects("SEMPRE_PG_BIN", "/var/tmp/sempre-postgresql-16/bin");
const POSTGRESQL_17: Need = need("PostgreSQL 17", POSTGRES_VERSION, "scripts/postgresql.sh 17")
    .selects("SEMPRE_PG_BIN", "/var/tmp/sempre-postgresql-17/bin");
pub const POSTGRESQL_18: Need = need("PostgreSQL 18", POSTGRES_VERSION, "scripts/postgresql.sh 18")
    .selects("SEMPRE_PG_BIN", "/var/tmp/sempre-postgresql-18/bin");
pub const POSTGRESQL_19: Need = need("PostgreSQL 19", POSTGRES_VERSION, "scripts/postgresql.sh 19")
    .selects("SEMPRE_PG_BIN", "/var/tmp/sempre-postgresql-19/bin");
pub const MARIADB_NEWEST: Need = need("the newest MariaDB", MARIADB_VERSION, "scripts/mariadb.sh")
    .selects("SEMPRE_MARIADB_BIN", "/var/tmp/sempre-mariadb-newest/usr/sbin");
pub const MYSQL_8_4: Need = need("MySQL 8.4", MYSQL_VERSION, "scripts/mysql.sh 8.4")
    .selects("SEMPRE_MYSQLD", "/var/tmp/sempre-mysql-8.4/bin/mysqld");
pub const MONGODB_7_0: Need = need("MongoDB 7.0", MONGODB_VERSION, "scripts/mongodb.sh 7.0")
    .selects("SEMPRE_MONGODB_BIN", "/var/tmp/sempre-mongodb-7.0/bin");
pub const MONGODB_8_3: Need = need("MongoDB 8.3", MONGODB_VERSION, "scripts/mongodb.sh 8.3")
    .selects("SEMPRE_MONGODB_BIN", "/var/tmp/sempre-mongodb-8.3/bin");

const RELEASE_0_3_0: Need =
    need("release 0.3.0", r#""$SEMPRE_RELEASE_0_3_0" --version"#, "scripts/released.sh ce985631");
const RELEASE_0_4_0: Need =
    need("release 0.4.0", r#""$SEMPRE_RELEASE_0_4_0" --version"#, "scripts/released.sh d69220ca");
/// The tests with this requirement take longer than a run of CI may.
pub const EMULATED_DEBIAN: Need = need(
    "an emulated Debian",
    "test -d /var/tmp/sempre-guest && test -d /var/tmp/sempre-qemu/share/OVMF",
    "scripts/setup.sh --full && scripts/qemu.sh && scripts/guest.sh",
);
/// The requirements that are built from source, which takes many minutes for each.
pub const COMPILED: [&Need; 3] = [&NDB, &RELEASE_0_3_0, &RELEASE_0_4_0];

/// The requirements that a test can state by name.
const OF_TESTS: &[Need] = &[
    MYSQL,
    NDB,
    DRIVERS,
    FRAMEWORKS,
    IO_URING,
    need("root", "test $(id -u) = 0", "run the tests as root"),
    need("dpkg-deb", "dpkg-deb --version", "install dpkg"),
    need("strace", "strace --version", "scripts/setup.sh --full"),
    need("Chromium", "test -x /usr/bin/chromium", "scripts/setup.sh --full"),
    need("Patroni", r#"test -x "$SEMPRE_PEERS/bin/patroni""#, "scripts/peers.sh"),
    SEAWEEDFS,
    need("Prometheus", r#"test -x "$SEMPRE_PROMETHEUS_BIN/promtool""#, "scripts/prometheus.sh"),
    need("neighboring tools", "test -e /var/tmp/sempre-neighbors/ready", "scripts/neighbors.sh"),
    need("Azurite", "test -e /var/tmp/sempre-stores/ready", "scripts/stores.sh"),
    need(
        "OpenSSH",
        "ssh -V && test -e /var/tmp/sempre-stores/ready",
        "scripts/setup.sh --full && scripts/stores.sh",
    ),
    need("QEMU", "test -f /var/tmp/sempre-qemu/vmlinuz", "scripts/qemu.sh"),
    EMULATED_DEBIAN,
    need(
        "a container",
        r#"test -e "$SEMPRE_CONTAINER/python-ready""#,
        "scripts/setup.sh --full && scripts/container.sh",
    ),
    need("Ansible", r#"test -e "$SEMPRE_ANSIBLE/ready""#, "scripts/ansible.sh"),
    need("a MariaDB 11.4 client", r#""$SEMPRE_MARIADB" --version"#, "scripts/mariadb.sh"),
    need(
        "mysql_native_password",
        r#"test -f "${SEMPRE_MYSQLD%/*}/../lib/mysql/plugin/mysql_native_password.so""#,
        "scripts/mysql.sh",
    ),
    need(
        "newer PostgreSQL versions",
        "ls /var/tmp/sempre-postgresql-17/bin/initdb /var/tmp/sempre-postgresql-18/bin/initdb",
        "scripts/postgresql.sh 17 && scripts/postgresql.sh 18",
    ),
    need(
        "the newest PostgreSQL",
        "/var/tmp/sempre-postgresql-19/bin/pg_upgrade --version",
        "scripts/postgresql.sh 19",
    ),
    need(
        "an older MySQL",
        "/var/tmp/sempre-mysql-8.4/bin/mysqld --no-defaults --version",
        "scripts/mysql.sh 8.4",
    ),
    RELEASE_0_3_0,
    RELEASE_0_4_0,
];

impl Need {
    const fn selects(self, variable: &'static str, value: &'static str) -> Self {
        Self { selects: Some((variable, value)), ..self }
    }

    fn is_met(&self) -> bool {
        if *self == IO_URING {
            return io_uring::IoUring::new(1).is_ok();
        }
        project::succeeds(script(self.probe).envs(self.selects))
    }

    fn is_installable(&self) -> bool {
        self.remedy.starts_with("scripts/")
    }

    pub fn advice(&self) -> String {
        if !self.is_installable() {
            return self.remedy.into();
        }
        let overrides = |variable: &&str| {
            self.probe.contains(variable)
                && self.selects.is_none()
                && env::var_os(variable).is_some()
        };
        match LOCATIONS.iter().map(|(variable, _)| *variable).find(overrides) {
            Some(variable) => format!("run `{}`, and correct or unset {variable}", self.remedy),
            None => format!("run `{}`", self.remedy),
        }
    }
}

/// The variables for installed programs that the caller has not set.
pub fn environment() -> impl Iterator<Item = (&'static str, &'static str)> {
    LOCATIONS
        .into_iter()
        .filter(|(name, path)| env::var_os(name).is_none() && Path::new(path).exists())
}

/// A shell command in the root of the workspace, with the variables of the tests.
pub fn script(text: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-euc", text]).current_dir(project::root()).envs(environment());
    command
}

/// The requirements that are not met. With `install`, their scripts are tried first.
pub fn missing(needs: impl Iterator<Item = &'static Need>, install: bool) -> Vec<&'static Need> {
    let distinct: BTreeMap<_, _> = needs.map(|need| (need.name, need)).collect();
    for need in distinct.values().filter(|need| install && need.is_installable() && !need.is_met())
    {
        println!("==== installing {}", need.name);
        // The script reports its own error, and the probe decides.
        let _ = script(need.remedy).stdin(Stdio::null()).status();
    }
    distinct.into_values().filter(|need| !need.is_met()).collect()
}

fn version(probe: &str) -> String {
    let postgres = rig::postgres_bin().unwrap_or_default();
    shell::run(script(probe).env("SEMPRE_PG_BIN", postgres)).unwrap_or_default()
}

/// The versions of the default installations of all databases.
pub fn server_versions() -> String {
    [POSTGRES_VERSION, MARIADB_VERSION, MYSQL_VERSION, MONGODB_VERSION].map(version).concat()
}

/// The major version of the default installation of PostgreSQL.
pub fn postgres_major() -> Option<u32> {
    version(POSTGRES_VERSION).split(|c: char| !c.is_ascii_digit()).find_map(|n| n.parse().ok())
}

/// The requirements in the reason of an ignored test. `None` if the function belongs to no tier.
pub fn parse(reason: &str, postgres_major: Option<u32>) -> Result<Option<Vec<&'static Need>>> {
    let head = reason.split_once(':').map_or(reason, |(head, _)| head);
    if matches!(head, "not a test" | "a measurement") {
        return Ok(None);
    }
    let names = head
        .strip_prefix("needs ")
        .context("its reason must begin with \"needs\", \"not a test:\" or \"a measurement:\"")?;
    let mut needs = Vec::new();
    for name in names.split(" and ").flat_map(|part| part.split_terminator(',')).map(str::trim) {
        match (name, postgres_major) {
            ("PostgreSQL 16 or earlier", Some(..=16)) | ("PostgreSQL 17 or later", Some(17..)) => {}
            ("PostgreSQL 16 or earlier", _) => needs.push(&POSTGRESQL_16),
            ("PostgreSQL 17 or later", _) => needs.push(&POSTGRESQL_18),
            ("PostgreSQL 15", Some(15)) | ("PostgreSQL 17", Some(17)) => {}
            ("PostgreSQL 15", _) => needs.push(&POSTGRESQL_15),
            ("PostgreSQL 17", _) => needs.push(&POSTGRESQL_17),
            ("MongoDB", _) => needs.extend([&MONGODB, &DRIVERS]),
            _ => needs.push(OF_TESTS.iter().find(|need| need.name == name).with_context(|| {
                format!(
                    "the requirement \"{name}\" is unknown; correct it, or add it to {}",
                    file!()
                )
            })?),
        }
    }
    Ok(Some(needs))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_names_requirements_and_selects_a_suitable_postgresql() {
        for (reason, expected) in [
            ("needs root: mounts a file system and more", "root"),
            ("needs MySQL, and root", "MySQL+root"),
            ("needs root and PostgreSQL 16 or earlier", "root"),
            ("needs PostgreSQL 17 or later", "PostgreSQL 18"),
        ] {
            let needs = parse(reason, Some(16)).unwrap().unwrap();
            assert_eq!(Vec::from_iter(needs.iter().map(|need| need.name)).join("+"), expected);
        }
        assert_eq!(parse("not a test: other tests start it", None).unwrap(), None);
    }

    #[test]
    fn unknown_requirement_or_reason_is_an_error() {
        for reason in ["needs a teapot", "needs root and MySql", "takes minutes", ""] {
            assert!(parse(reason, None).is_err(), "{reason}");
        }
    }

    #[test]
    fn requirement_stays_missing_if_its_installation_fails() {
        const ABSENT: Need = need("absent", "false", "scripts/postgresql.sh 1");
        const PRESENT: Need = need("present", "true", "");
        assert_eq!(missing([&ABSENT, &PRESENT, &ABSENT].into_iter(), true), [&ABSENT]);
    }
}
