//! Finds the PostgreSQL binaries.

use crate::{Error, Result};
use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

/// The tested major versions.
pub const VERSIONS: RangeInclusive<u32> = 14..=19;

/// The environment variable that overrides the binary directory.
const BIN_VARIABLE: &str = "SEMPRE_PG_BIN";

/// The required binaries.
const PROGRAMS: [&str; 6] =
    ["postgres", "initdb", "pg_controldata", "pg_basebackup", "pg_rewind", "pg_ctl"];

/// The binaries of one PostgreSQL version.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Installation {
    /// Their directory.
    pub bin_dir: PathBuf,
    /// Their major version, for example 15.
    pub major: u32,
}

impl Installation {
    /// Finds an installation: `SEMPRE_PG_BIN`, then `configured`, then the newest one in
    /// `/usr/lib/postgresql/*/bin`, `/usr/pgsql-*/bin` and `PATH`.
    ///
    /// If `major` (the version of a data directory) is given, only that version is accepted. The
    /// usual places are not searched if a directory is named.
    pub fn find(configured: Option<&Path>, major: Option<u32>) -> Result<Self> {
        let named = std::env::var_os(BIN_VARIABLE).filter(|v| !v.is_empty()).map(PathBuf::from);
        // The variable may still name the version before a major upgrade.
        let fits = |dir: &Path| Self::at(dir).is_ok_and(|found| Some(found.major) == major);
        let named = named.filter(|named| !configured.is_some_and(fits) || fits(named));
        if let Some(bin_dir) = named.or_else(|| configured.map(Path::to_owned)) {
            let found = Self::at(&bin_dir)?;
            return match major {
                Some(major) if major != found.major => Err(Error::BadInstallation {
                    why: format!(
                        "it is PostgreSQL {}, but the data directory has version {major}",
                        found.major
                    ),
                    bin_dir,
                }),
                _ => Ok(found),
            };
        }
        let looked = candidates();
        let rank = |it: &Self| (it.is_tested(), it.major);
        let mut unusable = None;
        let mut best: Option<Self> = None;
        for bin_dir in looked.iter().filter(|d| d.join("postgres").is_file()) {
            match Self::at(bin_dir) {
                Ok(found) if major.is_some_and(|m| m != found.major) => {}
                Ok(found) if best.as_ref().is_none_or(|b| rank(&found) > rank(b)) => {
                    best = Some(found);
                }
                Ok(_) => {}
                // `PATH` comes last, and often has links to only some of the programs.
                Err(error) => unusable = unusable.or(Some(error)),
            }
        }
        match (best, unusable) {
            (Some(best), _) => Ok(best),
            (None, Some(error)) => Err(error),
            (None, None) => Err(Error::NoInstallation { looked }),
        }
    }

    /// The installation in this directory.
    pub fn at(bin_dir: &Path) -> Result<Self> {
        let bad = |why: String| Error::BadInstallation { bin_dir: bin_dir.to_owned(), why };
        if let Some(missing) = PROGRAMS.iter().find(|p| !bin_dir.join(p).is_file()) {
            return Err(bad(format!("it has no `{missing}`")));
        }
        let program = bin_dir.join("postgres");
        let mut command = std::process::Command::new(&program);
        command.arg("--version").env("LC_ALL", "C");
        let output = sempre_fs_util::run_blocking(|| command.output())
            .map_err(Error::io("run", &program))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let version = parse_version(&text).ok_or_else(|| {
            let printed = format!("{text}{}", String::from_utf8_lossy(&output.stderr));
            bad(format!("`postgres --version` printed `{}` ({})", printed.trim(), output.status))
        })?;
        if version.0 < *VERSIONS.start() {
            return Err(Error::UnsupportedVersion {
                found: version.1,
                bin_dir: bin_dir.to_owned(),
            });
        }
        Ok(Self { bin_dir: bin_dir.to_owned(), major: version.0 })
    }

    /// Whether sempre was tested with this version.
    pub fn is_tested(&self) -> bool {
        VERSIONS.contains(&self.major)
    }

    /// Refuses an untested version, unless it is the `allowed` one.
    pub fn tested_or(self, allowed: Option<u32>) -> Result<Self> {
        let major = self.major;
        if self.is_tested() || allowed == Some(major) {
            return Ok(self);
        }
        let why = format!(
            "sempre was not tested with PostgreSQL {major}; to run it anyway, set \
             `allow_untested_version = {major}` in `[postgres]`, but this release cannot restore \
             its backups"
        );
        Err(Error::BadInstallation { bin_dir: self.bin_dir, why })
    }

    /// The path of a binary.
    pub fn program(&self, name: &str) -> PathBuf {
        self.bin_dir.join(name)
    }
}

/// The directories to search.
fn candidates() -> Vec<PathBuf> {
    let below = |dir: &str, prefix: &str| -> Vec<PathBuf> {
        let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
        entries
            .flatten()
            .filter(|e| e.file_name().to_string_lossy().starts_with(prefix))
            .map(|e| e.path().join("bin"))
            .collect()
    };
    let mut found = below("/usr/lib/postgresql", "");
    found.extend(below("/usr", "pgsql-"));
    found.push(PathBuf::from("/usr/local/pgsql/bin"));
    if let Some(path) = std::env::var_os("PATH") {
        found.extend(std::env::split_paths(&path).filter(|p| p.is_absolute()));
    }
    found
}

/// `postgres (PostgreSQL) 15.18 (Debian ...)` is (15, "15.18"); `17beta1` is (17, "17beta1").
fn parse_version(text: &str) -> Option<(u32, String)> {
    let version = text.split("(PostgreSQL)").nth(1)?.split_whitespace().next()?;
    let digits: String = version.chars().take_while(char::is_ascii_digit).collect();
    Some((digits.parse().ok()?, version.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read() {
        for (text, wanted) in [
            ("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)\n", Some((15, "15.18"))),
            ("postgres (PostgreSQL) 18beta1\n", Some((18, "18beta1"))),
            ("postgres (EnterpriseDB) 1", None),
            ("", None),
        ] {
            assert_eq!(parse_version(text), wanted.map(|(m, v)| (m, v.to_owned())), "{text}");
        }
    }

    #[test]
    fn error_names_the_directory_without_binaries() {
        let error = Installation::at(Path::new("/nonexistent")).unwrap_err().to_string();
        assert!(error.contains("/nonexistent") && error.contains("postgres"), "{error}");
    }
}
