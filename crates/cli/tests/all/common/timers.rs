//! The timers of test clusters.
//!
//! With the product's defaults, a machine that starves an agent or a database for two seconds causes
//! a failover. So the fixtures create their clusters with [`PATIENT`]. A crash is still noticed
//! immediately. A test that is about a timer sets that key, or calls [`Cluster::use_default_timers`].

use super::cluster::Cluster;
use sempre_model::Policy;

/// The timers that a starved machine does not miss.
pub const PATIENT: [&str; 8] = [
    // An answer counts for three intervals.
    "heartbeat_ms=250",
    "detect_ms=3000",
    "path_detect_ms=3000",
    "sync_timeout_ms=3000",
    // Each loss of the primary's machine takes this long.
    "lease_ttl_ms=8000",
    "hang_ms=20000",
    "election_min_ms=1000",
    "election_max_ms=1500",
];

/// The options of `init` or `setup` for the patient timers, followed by those for `policy`.
pub fn patient_options<'a>(policy: &[&'a str]) -> Vec<&'a str> {
    PATIENT.iter().chain(policy).flat_map(|&setting| ["--set", setting]).collect()
}

impl Cluster {
    /// Runs `init` on a member, with the patient timers. `--set` in `options` overrides them.
    pub fn init(&self, member: &str, options: &[&str]) -> String {
        self.ok_at(member, &[&["init"], &patient_options(&[])[..], options].concat())
    }

    /// Changes to the product's timers. A lease that is already granted keeps its length.
    pub fn use_default_timers(&self) {
        let defaults = serde_json::to_value(Policy::default()).unwrap();
        let settings = PATIENT.map(|setting| {
            let key = setting.split_once('=').unwrap().0;
            format!("{key}={}", defaults[key])
        });
        self.ok(&[&["config", "set"], &settings.each_ref().map(String::as_str)[..]].concat());
    }

    /// Changes back to the patient timers.
    pub fn use_patient_timers(&self) {
        self.ok(&[&["config", "set"], &PATIENT[..]].concat());
    }
}
