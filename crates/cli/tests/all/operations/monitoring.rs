//! The alert rules and the dashboard in `packaging/monitoring`, with a real Prometheus.

use crate::common::{
    Background, base_port,
    cluster::{Cluster, data, witness},
    told, until,
};
use serde_json::{Value, json};
use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/monitoring");

fn program(name: &str) -> Command {
    let bin = std::env::var_os("SEMPRE_PROMETHEUS_BIN");
    Command::new(
        PathBuf::from(bin.unwrap_or("/var/tmp/sempre-prometheus/usr/bin".into())).join(name),
    )
}

fn read(name: &str) -> String {
    fs::read_to_string(format!("{FILES}/{name}")).unwrap()
}

/// A Prometheus server and its address. It is stopped when dropped.
struct Prometheus {
    address: String,
    _process: Background,
}

impl Prometheus {
    fn scraping(cluster: &Cluster) -> Self {
        let targets: Vec<_> = cluster.members.iter().map(|member| member.rest()).collect();
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [format!("{FILES}/alerts.yml")],
            "scrape_configs": [{"job_name": "sempre", "static_configs": [{"targets": targets}]}],
        });
        let dir = cluster.folder.path();
        fs::write(dir.join("prometheus.yml"), config.to_string()).unwrap();
        let address = format!("127.0.0.1:{}", base_port());
        let mut command = program("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=samples"]);
        command.args(["--web.listen-address", &address]).current_dir(dir).stderr(Stdio::null());
        Self {
            address: format!("http://{address}"),
            _process: Background(command.spawn().unwrap()),
        }
    }

    /// Waits until the query has a result, and returns its labels.
    fn until(&self, query: &str) -> Vec<Value> {
        until(&format!("`{query}` has a result"), || {
            let mut promtool = program("promtool");
            promtool.args(["query", "-o", "json", "instant", &self.address, query]);
            let (_, out, err) = told(promtool.output().unwrap());
            assert!(!err.contains("bad_data"), "{query}: {err}");
            let samples: Vec<Value> = serde_json::from_str(&out).ok()?;
            (!samples.is_empty()).then(|| samples.iter().map(|s| s["metric"].clone()).collect())
        })
    }
}

#[test]
#[ignore = "needs Prometheus: scripts/prometheus.sh installs it"]
fn alert_rules_pass_their_unit_tests() {
    let tests = read("alerts.test.yml");
    for name in read("alerts.yml").lines().filter_map(|l| l.trim().strip_prefix("- alert: ")) {
        assert!(tests.contains(&format!("name: {name} fires")), "{name} has no test");
    }
    let output =
        program("promtool").args(["test", "rules", "alerts.test.yml"]).current_dir(FILES).output();
    let (code, out, err) = told(output.unwrap());
    assert_eq!(code, 0, "{out}{err}");
}

#[test]
#[ignore = "needs Prometheus: scripts/prometheus.sh installs it"]
fn dashboard_and_alerts_work_with_a_real_cluster() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
    let prometheus = Prometheus::scraping(&cluster);
    cluster.add_repository();
    let uploads = cluster.shared_dir("uploads").display().to_string();
    cluster.ok(&["backup", "run"]);
    cluster.ok(&["backup", "files", "add", "uploads", "--member", "w1", "--path", &uploads]);
    cluster.ok(&["backup", "run", "--files", "uploads"]);
    let image = format!("{uploads}/disk.img");
    fs::write(&image, [1; 4096]).unwrap();
    cluster.ok(&["backup", "images", "add", "disk", "--member", "w1", "--path", &image]);
    cluster.ok(&["backup", "run", "--images", "disk"]);

    // The metric of the conditions has samples only while there is a warning.
    cluster.ok(&["pause"]);
    prometheus.until(r#"sempre_condition{id="paused",severity="warning"}"#);

    let both = read("alerts.yml") + &read("dashboard.json");
    let words = both.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for metric in words.filter(|word| word.starts_with("sempre_") || word.starts_with("patroni_")) {
        prometheus.until(metric);
    }
    let dashboard: Value = serde_json::from_str(&read("dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    for target in panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap()) {
        let query = target["expr"].as_str().unwrap();
        let found =
            prometheus.until(&query.replace("$scope", "test").replace("$__rate_interval", "1m"));
        for part in target["legendFormat"].as_str().unwrap().split("{{").skip(1) {
            let label = part.split("}}").next().unwrap();
            assert!(found[0][label].is_string(), "`{query}` has no label `{label}`");
        }
    }

    cluster.ok(&["resume"]);
    cluster.switchover(&["--to", "m2"]);
    prometheus.until(r#"ALERTS{alertname="SemprePrimaryChanged",scope="test"}"#);
    cluster.kill_members(&["w1"]);
    prometheus.until(r#"ALERTS{alertname="SempreMemberSilent",member="w1"}"#);
    prometheus.until(r#"ALERTS{alertname="SempreMemberDown"}"#);
    cluster.kill_members(&["m2"]);
    prometheus.until(r#"ALERTS{alertname="SempreNotWritable"}"#);
    prometheus.until(r#"ALERTS{alertname="SempreNoQuorum"}"#);
}
