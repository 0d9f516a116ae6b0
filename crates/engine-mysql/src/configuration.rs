//! The parameters that the server starts and runs with.
//!
//! If the server fails to start with the cluster's parameters, the next start uses the last
//! parameters that worked. That lasts until the parameters change or an operator restarts the member.

use crate::{MysqlJob, audit::member_hosts};
use anyhow::Result;
use sempre_fs_util::locked;
use sempre_mysql::{Flavour, Outcome, PROVIDER_OPTIONS, PROXY_NETWORKS, Session, proxy_networks};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::Mutex,
};

type Parameters = BTreeMap<String, String>;

/// The part that outlives the agent.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Saved {
    /// The parameters of the last successful start.
    started: Option<Parameters>,
    /// The names that were set with statements since then.
    set: BTreeSet<String>,
    /// The parameters with which the server failed to start, and its error.
    failed: Option<(Parameters, String)>,
}

#[derive(Default)]
struct State {
    saved: Saved,
    /// The parameters in the option file.
    written: Parameters,
    /// The parameters of a start whose outcome is not known yet.
    starting: Option<Parameters>,
    /// The outcome of the last reload of the running server.
    outcome: Outcome,
    /// The server has started, and no reload was requested since.
    needs_reload: bool,
}

impl State {
    /// The start in progress has failed, with this error in the server's log.
    fn start_failed(&mut self, error: Option<String>) {
        let Some(tried) = self.starting.take() else { return };
        let is_new = self.saved.started.as_ref().is_some_and(|started| *started != tried);
        // If the last working parameters fail too, the cause is elsewhere.
        self.saved.failed = error.filter(|_| is_new).map(|error| (tried, error));
    }

    fn choose(&mut self, wanted: &Parameters) -> Parameters {
        self.saved.failed.take_if(|(failed, _)| failed != wanted);
        let fallback = self.saved.failed.as_ref().and(self.saved.started.as_ref());
        self.written = fallback.unwrap_or(wanted).clone();
        self.written.clone()
    }
}

/// The parameters of the server, with a fallback to the last ones that worked.
pub struct Configuration {
    /// Locked during a write, because both the audit and a job save the state.
    file: Mutex<PathBuf>,
    state: Mutex<State>,
}

impl Configuration {
    /// Reads what an earlier agent saved in `file`.
    pub fn open(file: PathBuf) -> Self {
        let saved = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let state = State { saved: saved.unwrap_or_default(), ..State::default() };
        Self { file: Mutex::new(file), state: Mutex::new(state) }
    }

    /// Changes the state and saves it. The control loop reads the state, so the file is written
    /// without the lock.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = locked(&self.state);
        let before = state.saved.clone();
        let result = change(&mut state);
        let has_changed = state.saved != before;
        drop(state);
        if has_changed && let Err(error) = sempre_fs_util::run_blocking(|| self.save()) {
            tracing::warn!(%error, "the last working parameters could not be saved");
        }
        result
    }

    fn save(&self) -> std::io::Result<()> {
        let file = locked(&self.file);
        let bytes = serde_json::to_vec(&locked(&self.state).saved)?;
        sempre_fs_util::write_durably(&file, &bytes, 0o666)
    }

    /// Why the server did not start with the cluster's parameters.
    pub fn error(&self) -> Option<String> {
        locked(&self.state).saved.failed.as_ref().map(|(_, error)| error.clone())
    }

    /// The next start tries the cluster's parameters again.
    pub fn retry(&self) {
        self.update(|state| state.saved.failed = None);
    }

    /// A server is starting with the option file.
    pub fn starting(&self) {
        let mut state = locked(&self.state);
        state.starting = Some(state.written.clone());
        state.outcome = Outcome::default();
    }

    /// The server has accepted a login.
    pub fn started(&self) {
        self.update(|state| {
            if let Some(parameters) = state.starting.take() {
                state.saved.started = Some(parameters);
                state.saved.set.clear();
                state.needs_reload = true;
            }
        });
    }

    /// True once after each start. Some variables are not start-up options, and only a reload sets
    /// them.
    pub fn take_needs_reload(&self) -> bool {
        std::mem::take(&mut locked(&self.state).needs_reload)
    }

    /// Has the next audit request a reload.
    pub fn request_reload(&self) {
        locked(&self.state).needs_reload = true;
    }

    /// The parameters of the last successful start.
    pub fn started_with(&self) -> Parameters {
        locked(&self.state).saved.started.clone().unwrap_or_default()
    }

    /// The outcome of the last reload.
    pub fn outcome(&self) -> Outcome {
        locked(&self.state).outcome.clone()
    }
}

impl MysqlJob {
    /// The parameters for the option file.
    pub(crate) fn file_parameters(&self) -> Result<Parameters> {
        let server = &self.server;
        let is_stopped = self.server.guard.status().borrow().postmaster.is_none();
        let failure = is_stopped.then(|| server.instance.startup_error());
        let mut parameters = server.configuration.update(|state| {
            if let Some(error) = failure {
                state.start_failed(error);
            }
            state.choose(&server.parameters(&self.record))
        });
        parameters.retain(|name, value| !sempre_mysql::keeps_ddl_local(name, value));
        if server.instance.flavour() == Flavour::Mariadb {
            // The audit adds the members that have host names.
            let members =
                member_hosts(&self.record, &server.config).filter_map(|host| host.parse().ok());
            let networks = proxy_networks(members, parameters.get(PROXY_NETWORKS));
            parameters.insert(PROXY_NETWORKS.into(), networks);
        }
        Ok(parameters)
    }

    /// Sets the cluster's parameters in the running server and resets removed ones. Returns the
    /// names that wait for a restart.
    pub(crate) async fn apply_parameters(&self, session: &mut Session) -> Result<Vec<String>> {
        let server = &self.server;
        let wanted = &server.parameters(&self.record);
        server.configuration.started();
        let Saved { started, set, .. } = server.configuration.update(|state| {
            state.saved.set.extend(wanted.keys().cloned());
            state.saved.clone()
        });
        let started = started.unwrap_or_default();
        let mut outcome = session.set_parameters(wanted).await?;
        let mut removed = set;
        removed.extend(started.keys().cloned());
        removed.retain(|name| !wanted.contains_key(name));
        for name in &removed {
            if !session.reset_parameter(name).await? && started.contains_key(name) {
                outcome.waiting.push(name.clone());
            }
        }
        if started.get(PROVIDER_OPTIONS) != wanted.get(PROVIDER_OPTIONS) {
            outcome.waiting.push(PROVIDER_OPTIONS.into());
        }
        let waiting = outcome.waiting.clone();
        locked(&server.configuration.state).outcome = outcome;
        server.scheduler.apply_again();
        Ok(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_start_falls_back_until_the_fallback_fails_too() {
        let parameters = |size: &str| Parameters::from([("innodb_page_size".into(), size.into())]);
        let (good, bad) = (parameters("16k"), parameters("4k"));
        let mut state = State::default();
        state.saved.started = Some(good.clone());
        for expected in [&bad, &good, &bad] {
            state.starting = Some(state.choose(&bad));
            assert_eq!(state.starting.as_ref(), Some(expected));
            state.start_failed(Some("error".into()));
        }
        assert_eq!(state.choose(&parameters("8k")), parameters("8k"));
        assert!(state.saved.failed.is_none());
    }

    #[test]
    fn saved_state_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<Saved>("f1aa77d5", "mariadb-parameters");
    }
}
