//! Runs this member's checks for a major upgrade in the background, because their duration grows
//! with the schema. A check lasts as long as it is polled.

use sempre_engine::{
    Host, Instance,
    peer_call::{read, write},
    upgrade::{CHECK, CheckPoll, CheckRequest, CheckState, Checked},
};
use sempre_net::RpcError;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, Notify, watch},
    time::timeout,
};

/// A check that is not polled for this long is cancelled and forgotten.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);
/// The longest wait of a poll.
const POLL_WAIT: Duration = Duration::from_secs(1);
/// The number of checks that may run or wait for their turn.
const RUNNING_MAX: usize = 4;

/// The result of a check once it has one, and the signal of its polls.
type Run = (watch::Receiver<Option<Result<Checked, String>>>, Arc<Notify>);

/// This member's checks.
pub struct UpgradeChecks {
    host: Arc<Host>,
    instance: Option<Arc<dyn Instance>>,
    runs: Mutex<BTreeMap<(u64, u64), Run>>,
}

impl UpgradeChecks {
    pub fn new(host: Arc<Host>, instance: Option<Arc<dyn Instance>>) -> Arc<Self> {
        Arc::new(Self { host, instance, runs: Mutex::default() })
    }

    /// Starts the check if that is requested, and waits briefly for its result.
    pub async fn poll(self: Arc<Self>, CheckPoll { key, start }: CheckPoll) -> CheckState {
        let mut runs = self.runs.lock().await;
        let running = runs.values().filter(|(result, _)| result.borrow().is_none()).count();
        let (mut result, polled) = match (runs.get(&key).cloned(), start) {
            (Some(run), _) => run,
            (None, None) => return CheckState::Unknown,
            (None, Some(_)) if running >= RUNNING_MAX => {
                return CheckState::Ended(Err(format!("it already runs {RUNNING_MAX} checks")));
            }
            (None, Some(request)) => {
                runs.entry(key).or_insert(self.clone().start(key, request)).clone()
            }
        };
        drop(runs);
        polled.notify_one();
        drop(timeout(POLL_WAIT, result.wait_for(Option::is_some)).await);
        let result = result.borrow().clone();
        let step = *self.host.upgrade_step.borrow();
        result.map_or_else(|| CheckState::Running(step.to_owned()), CheckState::Ended)
    }

    fn start(self: Arc<Self>, key: (u64, u64), request: CheckRequest) -> Run {
        let ((sender, result), polled) = (watch::channel(None), Arc::new(Notify::new()));
        let run = (result, polled.clone());
        tokio::spawn(async move {
            let abandoned =
                || async { while timeout(ABANDONED_AFTER, polled.notified()).await.is_ok() {} };
            tokio::select! {
                checked = self.check(&request) => {
                    sender.send_replace(Some(checked.unwrap_or_else(|e| Err(e.to_string()))));
                    abandoned().await;
                }
                () = abandoned() => tracing::info!("the check for a major upgrade was cancelled"),
            }
            self.runs.lock().await.remove(&key);
        });
        run
    }

    /// Runs a check to its end.
    async fn check(&self, request: &CheckRequest) -> Result<Result<Checked, String>, RpcError> {
        let body = write(request)?;
        let unknown = || RpcError::UnknownMethod(CHECK.into());
        let instance = self.instance.as_ref().ok_or_else(unknown)?;
        let answer = instance.peer_call(CHECK, &self.host.config.name, &body).await;
        read(&answer.ok_or_else(unknown)??)
    }
}
