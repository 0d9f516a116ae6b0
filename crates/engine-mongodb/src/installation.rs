//! Finds the `mongod` binary and reads its version.

use anyhow::{Context, Result, bail, ensure};
use sempre_api::codes;
use sempre_member::Config;
use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The environment variable that names the directory of `mongod`.
const BIN_VARIABLE: &str = "SEMPRE_MONGODB_BIN";
/// The oldest supported release.
const OLDEST: (u32, u32) = (7, 0);

/// An installed server.
#[derive(Clone, Debug)]
pub struct Installation {
    /// The path of `mongod`.
    pub program: PathBuf,
    /// The major, minor and patch version.
    pub version: (u32, u32, u32),
}

impl Installation {
    /// Looks in `bin_dir`, else in the directory that the environment names, else in `PATH`.
    pub fn find(config: &Config) -> Result<Self> {
        Self::in_dir(config.mongodb.bin_dir.as_deref()).map_err(|error| {
            let next = format!(
                "Install MongoDB 7.0 or later, also on a witness, and name the directory of \
                 `mongod` in `[mongodb] bin_dir` or {BIN_VARIABLE}."
            );
            codes::CONFIG_FILE
                .error("MongoDB cannot be run", format!("{error:#}"))
                .next(next)
                .into()
        })
    }

    /// Like [`Self::find`], without advice in the error.
    pub fn in_dir(bin_dir: Option<&Path>) -> Result<Self> {
        let variable = env::var_os(BIN_VARIABLE).filter(|dir| !dir.is_empty()).map(PathBuf::from);
        let program = match bin_dir.map(Path::to_owned).or(variable) {
            Some(dir) => dir.join("mongod"),
            None => env::split_paths(&env::var_os("PATH").unwrap_or_default())
                .map(|dir| dir.join("mongod"))
                .find(|path| path.is_file())
                .context("there is no `mongod` in PATH")?,
        };
        let program = std::path::absolute(program)?;
        let run = || Command::new(&program).arg("--version").stdin(Stdio::null()).output();
        let output = sempre_fs_util::run_blocking(run)
            .with_context(|| format!("cannot run {}", program.display()))?;
        let Some(version) = parse_version(&String::from_utf8_lossy(&output.stdout)) else {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("{} printed no version ({}): {}", program.display(), output.status, error.trim());
        };
        let (major, minor, _) = version;
        ensure!((major, minor) >= OLDEST, "{} is MongoDB {major}.{minor}", program.display());
        Ok(Self { program, version })
    }

    /// The version as one number, such as 80023.
    pub fn version_num(&self) -> u32 {
        let (major, minor, patch) = self.version;
        major * 10_000 + minor * 100 + patch
    }
}

fn parse_version(output: &str) -> Option<(u32, u32, u32)> {
    let version = output.lines().find_map(|line| line.strip_prefix("db version v"))?;
    let mut parts = version.split(['.', '-']).map(|part| part.trim().parse().ok());
    Some((parts.next()??, parts.next()??, parts.next()??))
}

#[cfg(test)]
mod tests {
    #[test]
    fn version_is_read_from_the_first_line() {
        assert_eq!(super::parse_version("db version v8.0.23-4\nBuild Info"), Some((8, 0, 23)));
        assert_eq!(super::parse_version("mongos version v8.0.23"), None);
    }
}
