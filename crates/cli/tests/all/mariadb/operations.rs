//! Ordinary administration of MariaDB and MySQL must not break failover.

mod access;
mod replication;
mod settings;

use crate::{
    common::{Background, cluster::Cluster, until},
    mariadb::rig::{EngineSetup, MARIADB, administer, client, cluster, mysql, try_to_administer},
};
use std::process::Stdio;

#[test]
fn mariadb_stays_controllable_after_administrative_changes() {
    stays_controllable(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_stays_controllable_after_administrative_changes() {
    stays_controllable(&mysql());
}

#[test]
fn mariadb_loses_no_row_after_administration_of_replication() {
    loses_no_row(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_loses_no_row_after_administration_of_replication() {
    loses_no_row(&mysql());
}

#[test]
fn mariadb_member_has_its_own_parameters() {
    settings::member_parameters_override_the_cluster(&mut cluster(&MARIADB, &["a", "b"]));
}

fn stays_controllable(make: &EngineSetup) {
    let mut cluster = cluster(make, &["a", "b"]);
    settings::changed_settings_are_set_back_or_reported(&cluster, make);
    settings::parameters_are_checked_and_reset(&cluster);
    access::accounts_are_repaired(&cluster);
    settings::last_working_parameters_are_kept(&cluster);
    settings::events_follow_a_switchover(&cluster);
    if make.name == "mariadb" {
        settings::events_run_after_mariadb_upgrade(&cluster);
    }
    access::exhausted_connections_cause_no_failover(&mut cluster, "b", "a");
}

fn loses_no_row(make: &EngineSetup) {
    let mut cluster = cluster(make, &["a", "b", "c"]);
    replication::reset_of_the_primary_loses_no_row(&cluster, make);
    replication::damaged_standbys_are_cloned_again(&cluster, make);
    replication::failover_removes_what_blocks_the_applier(&mut cluster, make);
}

/// A statement in the spelling of this server.
pub fn spelled(make: &EngineSetup, statement: &str) -> String {
    let words = [("SLAVE", "REPLICA"), ("master", "source"), ("slave", "replica")];
    let words = words.iter().filter(|_| make.name == "mysql");
    words.fold(statement.to_owned(), |text, (from, to)| text.replace(from, to))
}

pub fn wait_for_value(cluster: &Cluster, member: &str, query: &str, value: &str) {
    until(&format!("`{query}` returns {value} on {member}"), || {
        (try_to_administer(cluster, member, query).ok()?.trim_end() == value).then_some(())
    });
}

pub fn count_events(cluster: &Cluster, member: &str, text: &str) -> usize {
    let matches = |event: &str| event.starts_with(member) && event.contains(text);
    cluster.events().iter().filter(|event| event["text"].as_str().is_some_and(matches)).count()
}

pub fn wait_for_event(cluster: &Cluster, member: &str, text: &str) {
    until(&format!("an event of {member} has {text:?}"), || {
        (count_events(cluster, member, text) > 0).then_some(())
    });
}

/// An administrator's session that holds a lock until it is disconnected or dropped.
pub struct LockHolder {
    _client: Background,
}

impl LockHolder {
    /// Returns when `statements` have run.
    pub fn start(cluster: &Cluster, make: &EngineSetup, member: &str, statements: &str) -> Self {
        let socket = cluster.member(member).dir.join(format!("run/{}.sock", make.name));
        let statements = format!("{statements}; DO SLEEP(600)");
        let child =
            client(&socket).args(["-e", &statements]).stderr(Stdio::null()).spawn().unwrap();
        until("the lock is held", || {
            (!administer(cluster, member, SLEEPER).is_empty()).then_some(())
        });
        Self { _client: Background(child) }
    }

    /// Ends the session on the server.
    pub fn release(self, cluster: &Cluster, member: &str) {
        let id = administer(cluster, member, SLEEPER);
        administer(cluster, member, &format!("KILL {id}"));
    }
}

const SLEEPER: &str = "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'DO SLEEP%'";
