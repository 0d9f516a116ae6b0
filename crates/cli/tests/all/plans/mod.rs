//! End-to-end tests of recovery plans.

mod commands;
mod engines;
mod postgres;
mod restores;
mod sites;

use crate::common::{self, cluster::Cluster};
use serde_json::Value;
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// A plan in a directory of its own.
struct PlanFile {
    dir: tempfile::TempDir,
    config: PathBuf,
}

impl PlanFile {
    fn new(config: &Path, steps: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("sp").tempdir_in("/tmp").unwrap();
        fs::set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
        let plan = Self { dir, config: config.to_owned() };
        fs::create_dir(plan.at("scratch")).unwrap();
        plan.write(steps);
        plan
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.at(name)).unwrap_or_default()
    }

    fn write(&self, steps: &[&str]) {
        let text: String = steps.iter().map(|step| format!("[[step]]\n{step}\n")).collect();
        fs::write(self.at("shop.toml"), text).unwrap();
    }

    fn command(&self, words: &str) -> Command {
        let mut command = common::sempre();
        command.arg("--config").arg(&self.config).arg("plan").args(words.split(' '));
        if words.starts_with("test") {
            command.arg("--scratch-dir").arg(self.at("scratch"));
        }
        command.arg(self.at("shop.toml"));
        command
    }

    fn spawn(&self, words: &str) -> Child {
        self.command(words).stdout(Stdio::null()).spawn().unwrap()
    }

    /// The JSON output of a command that must succeed.
    fn ok(&self, words: &str) -> Value {
        let (code, out, err) = common::told(self.command(words).arg("--json").output().unwrap());
        assert_eq!(code, 0, "{words}: {out}{err}");
        eprintln!("{err}");
        serde_json::from_str(&out).unwrap()
    }

    fn fails(&self, words: &str, exit: i32, expected: &[&str]) {
        let (code, out, err) = common::told(self.command(words).output().unwrap());
        assert!(
            code == exit && expected.iter().all(|text| err.contains(text)),
            "{code} {out}{err}"
        );
    }

    fn until_exists(&self, name: &str) {
        common::until(name, || self.at(name).exists().then_some(()));
    }

    fn until_no_process_is_left(&self) {
        let is_gone = || common::processes_below(self.dir.path()).is_empty().then_some(());
        common::until("the plan's processes have ended", is_gone);
    }

    fn has_no_copies(&self) -> bool {
        fs::read_dir(self.at("scratch")).unwrap().next().is_none()
    }
}

/// The states of a report's steps.
fn states(report: &Value) -> String {
    let steps = report["steps"].as_array().unwrap().iter();
    Vec::from_iter(steps.map(|step| step["state"].as_str().unwrap())).join(" ")
}

/// A directory that the members can write.
fn open_dir(cluster: &Cluster, name: &str) -> String {
    cluster.shared_dir(name).to_str().unwrap().to_owned()
}

/// Waits until the repository has everything that the primary had at the time of the call.
fn until_archived(cluster: &Cluster) {
    let began = std::time::Instant::now();
    cluster.until("the archive is current", |cluster| {
        let repository = cluster.status()?["repositories"][0].take();
        let flushed = &repository["archive"]["flushed"];
        // The status reflects the primary's position within a second.
        let is_fresh = began.elapsed().as_secs() >= 1;
        (is_fresh && !flushed.is_null() && *flushed == repository["primary_position"]).then_some(())
    });
}
