//! Runs `sempre doctor`, and the checks that hold for every engine.

use super::cluster::Cluster;
use serde_json::Value;
use std::net::TcpListener;

/// The JSON report of `sempre doctor`.
#[derive(Debug)]
pub struct Report(pub Value);

impl Report {
    /// Parses the output, and checks that the exit code agrees with it.
    pub fn of((code, out, err): (i32, String, String)) -> Self {
        let report = Self(serde_json::from_str(&out).expect(&err));
        assert_eq!(code, i32::from(report.0["problems"] != 0), "{report:?}");
        report
    }

    pub fn at(cluster: &Cluster, name: &str, arguments: &[&str]) -> Self {
        Self::of(cluster.at(name, &[&["--json", "doctor"], arguments].concat()))
    }

    fn findings(&self) -> impl Iterator<Item = &Value> {
        self.0["findings"].as_array().unwrap().iter()
    }

    /// The checks that found a problem, each once.
    pub fn problems(&self) -> Vec<&str> {
        let problems = self.findings().filter(|finding| finding["level"] == "problem");
        let mut checks: Vec<_> = problems.map(|f| f["check"].as_str().unwrap()).collect();
        checks.dedup();
        checks
    }

    #[track_caller]
    pub fn has(&self, check: &str, level: &str, text: &str) -> &Self {
        let is = |f: &Value| f["check"] == check && f["level"] == level;
        assert!(self.findings().any(|f| is(f) && f.to_string().contains(text)), "{self:#?}");
        self
    }
}

/// Checks the first member of a cluster that is only configured, then `form`s it and checks again.
pub fn passes_before_and_after_init(
    cluster: &mut Cluster,
    (engine, product): (&str, &str),
    form: impl FnOnce(&mut Cluster),
) {
    let first = &cluster.members[0];
    let (name, dir) = (first.spec.name.clone(), first.dir.clone());
    let taken = TcpListener::bind((first.address.as_str(), first.port)).unwrap();
    let report = Report::at(cluster, &name, &["--engine", engine]);
    assert_eq!(report.has("ports", "problem", "`database`").problems(), ["ports"]);
    drop(taken);
    let report = Report::at(cluster, &name, &["--engine", engine]);
    assert!(report.has("database", "ok", product).problems().is_empty(), "{report:#?}");
    assert!(!dir.exists(), "the check creates nothing");

    form(cluster);
    // The status warns about a cluster without standbys.
    let report = cluster.until("the machine has no problem", |cluster| {
        let report = Report::at(cluster, &name, &[]);
        report.problems().iter().all(|check| *check == "cluster").then_some(report)
    });
    report.has("database", "ok", product).has("agent", "ok", "runs").has("ports", "ok", "open");
}
