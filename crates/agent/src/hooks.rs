//! Runs the hooks of the config file. The task only reads the control loop's snapshots, so a hook
//! cannot delay a failover.

mod process;
mod transition;

use crate::event::Event;
use sempre_api::{ActionError, codes};
use sempre_consensus::Consensus;
use sempre_engine::AgentSnapshot;
use sempre_member::{
    MemberDir, clock,
    config::Hooks,
    member_dir::{read_json, write_json},
};
use sempre_model::{Condition, Warning, command::Change};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    task::{JoinHandle, spawn_blocking},
};
use transition::{Call, Reported, Server};

/// Refuses hooks whose programs cannot run.
pub fn check(hooks: &Hooks) -> Result<(), ActionError> {
    hooks.check_programs().map_err(|why| {
        codes::CONFIG_FILE
            .error("a hook of the config file cannot be used", why)
            .next("Install the program, or correct `[hooks]` in the config file.")
    })
}

/// The inputs and outputs of the task.
pub struct HookRunner {
    /// The table of the config file. A reload replaces it.
    pub hooks: watch::Receiver<Hooks>,
    pub snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    pub consensus: Arc<dyn Consensus>,
    pub events: mpsc::Sender<Event>,
}

/// The running task.
pub struct HookTask {
    task: JoinHandle<()>,
    database_stopped: watch::Sender<bool>,
}

impl HookTask {
    /// Ends the task. If the database was stopped, this waits for `on_stop`. Otherwise it kills a
    /// running hook, which the next agent runs again.
    pub async fn finish(self, database_stopped: bool) {
        match database_stopped {
            true => drop(self.database_stopped.send_replace(true)),
            false => self.task.abort(),
        }
        let _ = self.task.await;
    }
}

impl HookRunner {
    pub fn start(self, dir: &MemberDir) -> HookTask {
        let (database_stopped, stopped) = watch::channel(false);
        let task = tokio::spawn(self.run(dir.root().join("hooks.json"), stopped));
        HookTask { task, database_stopped }
    }

    /// `file` stores what the hooks were last told, so that a restart of the agent neither repeats
    /// nor skips a call.
    async fn run(mut self, file: PathBuf, mut stopped: watch::Receiver<bool>) {
        let mut reported: Reported = read_json(&file).ok().flatten().unwrap_or_default();
        let mut failures = BTreeMap::new();
        loop {
            if self.hooks.has_changed().unwrap_or(false) && !failures.is_empty() {
                failures.clear();
                self.publish(&failures).await;
            }
            let hooks = self.hooks.borrow_and_update().clone();
            let snapshot = self.snapshot.borrow_and_update().clone();
            let is_stopped = *stopped.borrow_and_update();
            let is_used = hooks.commands().next().is_some();
            let server = if is_stopped { Server::Down } else { server(&snapshot) };
            if let Some((call, next)) = reported.next(server).filter(|_| is_used) {
                if let Some(result) = self.call(&hooks, call, &snapshot).await {
                    match result {
                        Ok(()) => failures.remove(call.hook),
                        Err(warning) => failures.insert(call.hook, warning),
                    };
                    self.publish(&failures).await;
                }
                reported = next;
                let file = file.clone();
                if let Ok(Err(error)) = spawn_blocking(move || write_json(&file, &next)).await {
                    tracing::warn!(%error, "could not store the state of the hooks");
                }
                continue;
            }
            if is_stopped {
                return;
            }
            let mut reloaded = self.hooks.clone();
            tokio::select! {
                Ok(()) = self.snapshot.changed(), if is_used => {}
                Ok(()) = reloaded.changed() => {}
                end = stopped.changed() => if end.is_err() { return },
            }
        }
    }

    /// Runs the hook, if it is set.
    async fn call(
        &self,
        hooks: &Hooks,
        Call { hook, role }: Call,
        snapshot: &AgentSnapshot,
    ) -> Option<Result<(), Warning>> {
        let (_, command) = hooks.commands().find(|(key, _)| *key == hook)?;
        let (record, me) = (&snapshot.record, &snapshot.me);
        let cluster = record.cluster.as_ref().map_or("", |cluster| &cluster.name);
        let mut process = tokio::process::Command::new(&command[0]);
        process
            .args(&command[1..])
            .args([hook, role.name(), cluster])
            .env("SEMPRE_MEMBER", me.as_str())
            .env("SEMPRE_PRIMARY", record.primary.as_ref().map_or("", |primary| primary.as_str()))
            .env("SEMPRE_GENERATION", record.generation.to_string());
        tracing::info!(hook, role = role.name(), "running a hook");
        let Err(why) = process::run(process, Duration::from_millis(hooks.timeout_ms)).await else {
            return Some(Ok(()));
        };
        let what = format!("the hook {hook} failed on {me}");
        tracing::warn!(?why, "{what}");
        let change = Change::Note { rule: "hook".into(), text: format!("{what}: {why}") };
        let consensus = self.consensus.clone();
        // Without a quorum the proposal waits, and the next hook must not wait for it.
        tokio::spawn(async move { consensus.propose(clock::stamp(change)).await });
        let advice = "the hook is not repeated: fix it, do its work by hand, and run `sempre reload` on that member";
        Some(Err(Condition::HookFailed.of_part(me, hook).warning(what, why, advice)))
    }

    async fn publish(&self, failures: &BTreeMap<&str, Warning>) {
        let _ = self.events.send(Event::HookFailures(failures.values().cloned().collect())).await;
    }
}

/// The state of this member's database.
fn server(snapshot: &AgentSnapshot) -> Server {
    let Some(process) = snapshot.guard.postmaster.as_ref() else {
        return if snapshot.guard.connected { Server::Down } else { Server::Unknown };
    };
    let own = snapshot.heard.get(&snapshot.me).and_then(|own| own.observation.database.as_ref());
    Server::of(process.pid, own, snapshot.serves(snapshot.record.generation))
}
