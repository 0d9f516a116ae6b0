//! Reads the reasons of `#[ignore]` attributes from the source, because test programs do not list
//! them.

use anyhow::{Context, Result};
use std::{
    fs,
    path::{Path, PathBuf},
};

struct Ignored {
    /// The path of the file in its package, without the extension.
    file: PathBuf,
    function: String,
    reason: String,
}

/// The reasons of one package.
pub struct Reasons(Vec<Ignored>);

impl Reasons {
    pub fn read(package: &Path) -> Result<Self> {
        let mut found = Vec::new();
        let mut directories = vec![package.to_owned()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(&directory)? {
                let path = entry?.path();
                if path.is_dir() && !path.ends_with("target") {
                    directories.push(path);
                } else if path.extension().is_some_and(|extension| extension == "rs") {
                    let source = fs::read_to_string(&path)
                        .with_context(|| format!("could not read {}", path.display()))?;
                    found.extend(ignored_in(path.strip_prefix(package)?, &source));
                }
            }
        }
        Ok(Self(found))
    }

    /// The reason of a test. Of several functions with its name, it is the one whose file is named
    /// after most of its modules.
    pub fn of(&self, test: &str) -> Option<&str> {
        let function = test.rsplit("::").next()?;
        let likeness = |ignored: &&Ignored| {
            test.split("::")
                .filter(|module| ignored.file.iter().any(|part| part == *module))
                .count()
        };
        let candidates = self.0.iter().filter(|ignored| ignored.function == function);
        Some(&candidates.max_by_key(likeness)?.reason)
    }
}

fn ignored_in(file: &Path, source: &str) -> Vec<Ignored> {
    let mut found = Vec::new();
    let mut reason = None;
    for line in source.lines().map(str::trim) {
        if line.starts_with("#[ignore") {
            reason = line.split('"').nth(1).map(str::to_owned);
        } else if let Some(signature) = line.trim_start_matches("async ").strip_prefix("fn ")
            && let Some(reason) = reason.take()
        {
            let function = signature.split('(').next().unwrap_or_default().to_owned();
            found.push(Ignored { file: file.with_extension(""), function, reason });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_belongs_to_the_next_function_of_its_module() {
        let disk = "fn plain() {}\n#[ignore = \"needs root\"]\n#[tokio::test]\nasync fn same() {}\n\
                    fn helper() {}\n    #[ignore]\n    fn bare() {}";
        let mut found = ignored_in("tests/disk.rs".as_ref(), disk);
        found.extend(ignored_in("tests/my.rs".as_ref(), "#[ignore = \"needs MySQL\"]\nfn same("));
        let reasons = Reasons(found);
        assert_eq!(reasons.of("disk::smoke::same"), Some("needs root"));
        assert_eq!(reasons.of("my::same"), Some("needs MySQL"));
        assert_eq!(["plain", "helper", "bare"].map(|test| reasons.of(test)), [None; 3]);
    }
}
