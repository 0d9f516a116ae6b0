//! Identifies the source tree that is tested.

use crate::project;
use anyhow::{Context, Result, ensure};
use sempre_lab::shell;
use std::{fs, process::Command};

pub struct Source {
    /// `None` outside a Git repository.
    commit: Option<String>,
    /// A hash of the uncommitted changes.
    changes: String,
}

fn git(arguments: &[&str]) -> Result<String> {
    shell::run(Command::new("git").current_dir(project::root()).args(arguments))
}

/// Whether an untracked file counts as a change. The log of a run, such as `nohup.out`, is usually
/// in the top directory, and must not invalidate the results of that run.
fn may_be_source(path: &str) -> bool {
    path.contains('/') || path.ends_with(".toml")
}

impl Source {
    pub fn current() -> Self {
        Self::from_git().unwrap_or(Self { commit: None, changes: String::new() })
    }

    fn from_git() -> Result<Self> {
        ensure!(project::root().join(".git").exists());
        let changed = git(&["diff", "--name-only", "--no-renames", "-z", "HEAD"])?;
        let untracked = git(&["ls-files", "--others", "--exclude-standard", "-z"])?;
        let mut paths: Vec<_> = changed.split_terminator('\0').collect();
        paths.extend(untracked.split_terminator('\0').filter(|path| may_be_source(path)));
        paths.sort_unstable();
        let mut hasher = blake3::Hasher::new();
        for path in paths {
            let content =
                fs::read(project::root().join(path)).ok().map(|bytes| blake3::hash(&bytes));
            hasher.update(format!("{path} {content:?}\n").as_bytes());
        }
        let commit = Some(git(&["rev-parse", "HEAD"])?.trim().into());
        Ok(Self { commit, changes: hasher.finalize().to_hex()[..8].into() })
    }

    pub fn id(&self) -> String {
        format!("{}-{}", self.commit.as_deref().unwrap_or("unknown"), self.changes)
    }

    /// The first simulator seed of the full tier.
    pub fn first_seed(&self) -> u64 {
        let digits = self.commit.as_ref().and_then(|commit| commit.get(..10));
        digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0)
    }

    /// The prefixes of the IDs whose results count.
    pub fn accepted(&self, since: Option<&str>) -> Result<Vec<String>> {
        ensure!(
            self.commit.is_some(),
            "--resume and --report identify the source by its commit; run them in a Git clone"
        );
        let Some(since) = since else { return Ok(vec![self.id()]) };
        git(&["merge-base", "--is-ancestor", since, "HEAD"])
            .with_context(|| format!("--since {since} is not a commit in the history of HEAD"))?;
        let commits = git(&["rev-list", "HEAD", "--not", &format!("{since}^@")])?;
        Ok(commits.lines().map(str::to_owned).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_in_the_top_directory_is_not_source() {
        assert!(!["nohup.out", "full.log", "typescript"].into_iter().any(may_be_source));
        assert!(["clippy.toml", "xtask/src/new.rs"].into_iter().all(may_be_source));
    }
}
