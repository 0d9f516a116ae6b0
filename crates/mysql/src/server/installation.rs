//! Finds the MariaDB or MySQL binaries.

use crate::{Error, Flavour, Result};
use std::path::{Path, PathBuf};

/// The requirements for an installation.
struct Requirements {
    /// The environment variable that overrides the binary directory.
    variable: &'static str,
    /// The oldest supported release.
    oldest: (u32, u32),
    /// The required binaries. Older releases have other names for some of them.
    programs: &'static [&'static str],
    /// Installation advice for error messages.
    packages: &'static str,
}

const MARIADB: Requirements = Requirements {
    variable: "SEMPRE_MARIADB_BIN",
    oldest: (10, 11),
    programs: &[
        "mariadbd",
        "mariadb-install-db",
        "mariadb",
        "mariadb-binlog",
        "mariadb-backup",
        "mbstream",
    ],
    packages: "on Debian, install mariadb-server and mariadb-backup, or set `bin_dir` in `[mariadb]`",
};

const MYSQL: Requirements = Requirements {
    variable: "SEMPRE_MYSQL_BIN",
    oldest: (8, 4),
    programs: &["mysqld", "mysqlbinlog"],
    packages: "install MySQL's official packages (or mysql-server-core and mysql-client-core on Ubuntu \
         25.10 and Debian unstable), or set `bin_dir` in `[mysql]`",
};

/// The prefixes of the environment variables that the programs read.
const ENVIRONMENT: [&str; 3] = ["MYSQL", "MARIADB", "LIBMYSQL"];

/// The binaries of one release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installation {
    /// MariaDB or MySQL.
    pub flavour: Flavour,
    dirs: Vec<PathBuf>,
    /// The release, for example (10, 11).
    pub release: (u32, u32),
}

impl Installation {
    /// An installation without binaries, for a witness.
    pub fn absent(flavour: Flavour) -> Self {
        Self { flavour, dirs: Vec::new(), release: (0, 0) }
    }

    /// Searches the directory in `SEMPRE_MARIADB_BIN` (`SEMPRE_MYSQL_BIN`) or in the configuration,
    /// or else the usual locations.
    pub fn find(flavour: Flavour, configured: Option<&Path>) -> Result<Self> {
        let requirements = requirements(flavour);
        let named =
            std::env::var_os(requirements.variable).filter(|v| !v.is_empty()).map(PathBuf::from);
        let dirs = match named.or_else(|| configured.map(Path::to_owned)) {
            // The server and the tools may be in sibling directories.
            Some(dir) => {
                let beside = ["sbin", "bin"].map(|name| dir.with_file_name(name));
                [dir].into_iter().chain(beside).collect()
            }
            None => {
                let usual = ["/usr/sbin", "/usr/bin", "/usr/libexec", "/usr/local/mysql/bin"];
                let path = std::env::var_os("PATH").unwrap_or_default();
                usual.into_iter().map(PathBuf::from).chain(std::env::split_paths(&path)).collect()
            }
        };
        let mut found = Self { flavour, dirs, release: requirements.oldest };
        for program in requirements.programs {
            found.program(program)?;
        }
        found.release = release_of(flavour, &found.program(flavour.server())?)?;
        if found.release < requirements.oldest {
            let ((major, minor), (oldest, of)) = (found.release, requirements.oldest);
            return Err(Error::NotInstalled(format!(
                "{} {major}.{minor} is too old; sempre requires {oldest}.{of} or later",
                flavour.name(),
            )));
        }
        Ok(found)
    }

    /// The release of the server binary that is installed now.
    pub fn release_now(&self) -> Result<(u32, u32)> {
        release_of(self.flavour, &self.program(self.flavour.server())?)
    }

    /// A command that runs a program without the environment and the login file from which the
    /// programs of MariaDB and MySQL take defaults.
    pub fn command(&self, name: &str) -> Result<tokio::process::Command> {
        let mut command = tokio::process::Command::new(self.program(name)?);
        for (variable, _) in std::env::vars_os() {
            if ENVIRONMENT.iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
                command.env_remove(variable);
            }
        }
        // MySQL's programs read `~/.mylogin.cnf` even with `--no-defaults`.
        command.env("MYSQL_TEST_LOGIN_FILE", "/nonexistent").envs(self.environment());
        Ok(command)
    }

    /// The variables that a MariaDB outside `/usr` needs. Without them, the server loads plugins
    /// from the prefix that it was built for, and Galera runs the state transfer scripts of
    /// whichever installation is in `PATH`.
    pub fn environment(&self) -> Vec<(String, String)> {
        let server = self.program(self.flavour.server()).ok().and_then(|p| p.canonicalize().ok());
        let Some(base) = server.as_ref().and_then(|server| server.ancestors().nth(2)) else {
            return Vec::new();
        };
        let has_plugins =
            ["lib/plugin", "lib/mysql/plugin"].iter().any(|dir| base.join(dir).is_dir());
        if self.flavour != Flavour::Mariadb || base == Path::new("/usr") || !has_plugins {
            return Vec::new();
        }
        let path = std::env::var("PATH").ok().filter(|path| !path.is_empty());
        let (base, path) = (base.display(), path.as_deref().unwrap_or("/usr/bin:/bin"));
        vec![
            ("MY_BASEDIR_VERSION".into(), base.to_string()),
            ("PATH".into(), format!("{base}/bin:{path}")),
        ]
    }

    /// The path of a binary.
    pub fn program(&self, name: &str) -> Result<PathBuf> {
        let found = self.dirs.iter().map(|dir| dir.join(name)).find(|p| p.is_file());
        found.ok_or_else(|| {
            let packages = requirements(self.flavour).packages;
            Error::NotInstalled(format!("`{name}` was not found; {packages}"))
        })
    }
}

fn requirements(flavour: Flavour) -> &'static Requirements {
    match flavour {
        Flavour::Mariadb => &MARIADB,
        Flavour::Mysql => &MYSQL,
    }
}

/// Parses "mariadbd  Ver 10.11.19-MariaDB ..." or "mysqld  Ver 9.7.4 for Linux ...".
fn release_of(flavour: Flavour, program: &Path) -> Result<(u32, u32)> {
    let mut command = std::process::Command::new(program);
    command.args(["--no-defaults", "--version"]);
    let output =
        sempre_fs_util::run_blocking(|| command.output()).map_err(Error::io("run", program))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let version = text.split("Ver ").nth(1).unwrap_or_default();
    match release_in(version) {
        Some(release) if Flavour::of_version(text.as_bytes()) == flavour => Ok(release),
        _ => Err(Error::NotInstalled(format!(
            "{} is not a {} server: {}",
            program.display(),
            flavour.name(),
            text.trim()
        ))),
    }
}

/// Parses a version such as "11.4.13-MariaDB".
pub(crate) fn release_in(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.trim().split('.').map(|part| part.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}
