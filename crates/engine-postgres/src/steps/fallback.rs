//! Keeps a PostgreSQL server on the last configuration that worked.
//!
//! Each member tries a new configuration before it applies it, because machines differ in their
//! libraries, files and memory. If the trial or a real start fails, the member uses the last
//! configuration that worked and reports why. `sempre reload` or another change tries again.

use crate::{PostgresJob, PostgresServer};
use sempre_api::codes;
use sempre_fs_util::locked;
use sempre_postgres::parameters::{Configuration, LastGood, Rejection, fatal_message};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::timeout;

/// The interval at which a starting server is checked for readiness.
const START_POLL: Duration = Duration::from_millis(100);
/// The number of log lines in which the cause of a failed start is searched.
const LOG_LINES: usize = 20;

/// Whether the server runs with an earlier configuration than the cluster's.
#[derive(Default)]
pub struct Fallback(Mutex<Option<Choice>>);

/// The configuration that this member uses for one version of the cluster's.
#[derive(Clone)]
struct Choice {
    wanted: Configuration,
    /// The control loop's count of changes and reloads when the choice was made.
    settings_change: u64,
    chosen: Configuration,
    error: Option<String>,
    /// A real start failed, which another trial would not show.
    start_failed: bool,
}

impl Fallback {
    /// Why the server did not start with the cluster's current configuration. Does not block.
    pub fn error(&self) -> Option<String> {
        locked(&self.0).as_ref()?.error.clone()
    }
}

impl PostgresJob {
    /// The cluster's configuration if it works on this member, or else the last one that did.
    pub(crate) async fn choose_configuration(&self) -> Configuration {
        let (server, instance) = (&self.server, self.instance());
        let starting = server.guard.status().borrow().postmaster.is_none();
        let mut error = None;
        let rules = instance.client_rules(&self.record.hba).unwrap_or_else(|unreadable| {
            error = Some(format!("{unreadable} ({})", codes::BAD_HBA));
            instance.last_good().accepted.unwrap_or_default().rules
        });
        let wanted = Configuration { parameters: server.parameters(&self.record), rules };
        if let Some(choice) = locked(&server.fallback.0).as_ref()
            && (&choice.wanted, choice.settings_change) == (&wanted, self.settings_change)
            && (!starting || choice.start_failed)
        {
            return choice.chosen.clone();
        }
        let mut last = instance.last_good();
        let is_known = last.accepted.as_ref() == Some(&wanted)
            && (!starting || last.started.as_ref() == Some(&wanted.parameters));
        let mut chosen = wanted.clone();
        if !is_known {
            let (works, rejection) = self.find_working(&mut chosen, &last).await;
            error = error.or(rejection.as_ref().map(describe));
            if works {
                last.accepted = Some(chosen.clone());
                if !starting {
                    // The server may have been started by an earlier release.
                    last.started.get_or_insert_with(|| chosen.parameters.clone());
                }
                store(server, &last);
            }
        }
        if let Some(error) = &error {
            tracing::error!(error, "the configuration does not work on this member");
        }
        let (settings_change, result) = (self.settings_change, chosen.clone());
        let choice = Choice { wanted, settings_change, chosen, error, start_failed: false };
        *locked(&server.fallback.0) = Some(choice);
        result
    }

    /// Replaces the parts of `candidate` that fail with earlier ones. Returns whether the result
    /// passed a trial, and the first rejection.
    async fn find_working(
        &self,
        candidate: &mut Configuration,
        last: &LastGood,
    ) -> (bool, Option<Rejection>) {
        let accepted = last.accepted.clone().unwrap_or_default();
        let mut earlier_rules = last.accepted.iter().map(|last| &last.rules);
        let mut earlier = last.accepted.iter().map(|last| &last.parameters).chain(&last.started);
        let mut first = None;
        loop {
            let changed = candidate.changed_from(&accepted.parameters);
            let encryption = self.encryption_with(&candidate.parameters);
            let rejection = match self.instance().check_start(candidate, encryption, &changed).await
            {
                Ok(None) => return (true, first),
                Ok(Some(rejection)) => rejection,
                // A full disk, for example, must not keep a correction from being applied.
                Err(error) => {
                    tracing::warn!(%error, "the configuration is applied without a trial start");
                    return (false, first);
                }
            };
            let in_rules = rejection.in_rules;
            first.get_or_insert(rejection);
            if in_rules {
                let Some(rules) = earlier_rules.next() else { return (false, first) };
                candidate.rules.clone_from(rules);
            } else {
                let other = earlier.find(|parameters| **parameters != candidate.parameters);
                let Some(parameters) = other else { return (false, first) };
                candidate.parameters.clone_from(parameters);
            }
        }
    }
}

fn describe(Rejection { in_rules, reason }: &Rejection) -> String {
    match in_rules {
        true => format!("PostgreSQL rejected pg_hba.conf: {reason} ({})", codes::BAD_HBA),
        false => format!("PostgreSQL rejected the parameters: {reason} ({})", codes::BAD_PARAMETER),
    }
}

fn store(server: &PostgresServer, last: &LastGood) {
    if let Err(error) = server.instance.set_last_good(last) {
        tracing::warn!(%error, "the last working configuration was not stored");
    }
}

/// Follows the server that was just started until it is ready or has ended.
pub(crate) fn watch_start(server: Arc<PostgresServer>) {
    let Some(choice) = locked(&server.fallback.0).clone() else { return };
    let mut status = server.guard.status();
    let pid = status.borrow().postmaster.as_ref().map(|process| process.pid);
    tokio::spawn(async move {
        loop {
            let now = status.borrow_and_update().clone();
            match now.postmaster.filter(|process| Some(process.pid) == pid) {
                Some(process) if server.instance.is_ready(process.pid.try_into().ok()) => {
                    let started = Some(choice.chosen.parameters);
                    return store(&server, &LastGood { started, ..server.instance.last_good() });
                }
                Some(_) => {}
                None if now.last_exit.is_some_and(|exit| !exit.asked_for && !exit.by_lease) => {
                    return start_failed(&server, choice);
                }
                None => return,
            }
            if let Ok(Err(_)) = timeout(START_POLL, status.changed()).await {
                return;
            }
        }
    });
}

/// Makes the next start use the parameters of the last successful one. If those fail too, the
/// cause is elsewhere, and the start after that uses the cluster's parameters again.
fn start_failed(server: &PostgresServer, mut choice: Choice) {
    let mut last = server.instance.last_good();
    let Some(started) = last.started.clone().filter(|p| *p != choice.chosen.parameters) else {
        locked(&server.fallback.0).take_if(|current| current.start_failed);
        return;
    };
    let log = server.instance.tail_log(LOG_LINES).join("\n");
    let reason = fatal_message(&log).unwrap_or("see the server's log");
    let error = format!("PostgreSQL did not start: {reason} ({})", codes::BAD_PARAMETER);
    tracing::error!(error, "the next start uses the last parameters that worked");
    choice.chosen.parameters = started;
    last.accepted = Some(choice.chosen.clone());
    store(server, &last);
    *locked(&server.fallback.0) = Some(Choice { error: Some(error), start_failed: true, ..choice });
}
