//! Finds and repairs the damaged pages of this member. `sempre_decide::scrub` makes the decisions.
//!
//! The engine's calls run on a thread of their own, because a sick disk can block them for ever.
//! Three loops follow the tracker: one reports to the control loop, one stores the tracker in the
//! member directory, and one proposes its events.

use crate::{event::Event, proposal};
use anyhow::Result;
use sempre_decide::{
    LeaderView,
    scrub::{Action, CopyId, Outcome, Tracker},
};
use sempre_engine::{
    ClusterHandle, Host, Instance,
    scrub::{Noticed, Repair, START, Scrubber, Start, Started},
};
use sempre_member::{
    clock,
    member_dir::{read_json, write_json},
};
use sempre_model::{MemberId, command::Change, integrity::Integrity};
use sempre_net::RpcError;
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc, oneshot, watch},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

/// The tracker's file in the member directory.
const FILE: &str = "scrub.json";
/// The timeout of a request to another member.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest time between two reports to the control loop.
const REPORT_PAUSE: Duration = Duration::from_millis(20);
/// The shortest time between two writes of the file.
const STORE_PAUSE: Duration = Duration::from_millis(200);
/// The same if only the position has changed. A restart repeats the work of this time.
const POSITION_PAUSE: Duration = Duration::from_secs(5);
/// The pause after a proposal that failed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// This member's scrubs and repairs.
pub struct Scrubs {
    host: Arc<Host>,
    /// Absent if the member has no data.
    instance: Option<Arc<dyn Instance>>,
    tracker: watch::Sender<Tracker>,
    requested: Notify,
}

impl Scrubs {
    /// Loads what the last agent knew.
    pub fn open(host: Arc<Host>, instance: Option<Arc<dyn Instance>>) -> Arc<Self> {
        let instance = instance.filter(|_| host.has_database());
        let stored = read_json::<Tracker>(&file(&host)).unwrap_or_else(|error| {
            tracing::warn!(%error, "the known damage and the position of the scrub are lost");
            None
        });
        let tracker = watch::Sender::new(stored.unwrap_or_default());
        Arc::new(Self { host, instance, tracker, requested: Notify::new() })
    }

    /// The report for the heartbeats, unless the member has no data.
    pub fn report(&self) -> Option<Integrity> {
        self.instance.as_ref().map(|_| self.tracker.borrow().report())
    }

    /// Starts a scrub of this member. It waits for no disk.
    pub fn start(&self, request: Start) -> Result<Started, RpcError> {
        if self.instance.is_none() {
            return Err(RpcError::Refused("the member has no database".into()));
        }
        let run = self.update(|it| it.start(request.is_unthrottled, clock::now_unix_ms()));
        self.requested.notify_one();
        Ok(Started { run })
    }

    /// Starts a scrub of any member, including this one. The error says why none was started.
    pub async fn start_on(&self, member: &MemberId, request: Start) -> Result<Started, String> {
        if *member == self.host.config.name {
            return self.start(request).map_err(|error| error.to_string());
        }
        let body = serde_json::to_vec(&request).map_err(|error| error.to_string())?;
        match self.host.peers.call(member, START, body.into(), CALL_TIMEOUT).await {
            Ok(answer) => serde_json::from_slice(&answer).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Runs until the agent stops.
    pub async fn run(self: Arc<Self>, cluster: ClusterHandle, events: mpsc::Sender<Event>) {
        let Some(instance) = self.instance.clone() else { return };
        // The thread ends when this future is dropped, and the agent does not wait for it.
        let (_running, stopped) = oneshot::channel::<()>();
        let (this, handle, runtime) = (self.clone(), cluster.clone(), Handle::current());
        let thread = spawn_blocking(move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    () = this.drive(instance.scrubber(), &handle) => {}
                }
            });
        });
        let watch_thread = async {
            if let Err(error) = thread.await {
                tracing::error!(%error, "the search for damaged pages has stopped");
            }
        };
        tokio::join!(watch_thread, self.publish(events), self.store(), self.announce(&cluster));
    }

    fn update<T>(&self, change: impl FnOnce(&mut Tracker) -> T) -> T {
        let mut result = None;
        self.tracker.send_modify(|tracker| result = Some(change(tracker)));
        result.expect("send_modify calls its argument")
    }

    /// Calls `decide` with a tracker that knows of the control loop's latest jobs.
    fn decide<T>(
        &self,
        cluster: &ClusterHandle,
        decide: impl FnOnce(&mut Tracker, &LeaderView) -> T,
    ) -> T {
        let snapshot = cluster.snapshot.borrow().clone();
        snapshot.with_view(|view| {
            self.update(|tracker| {
                tracker.observe(snapshot.data_changes, view.now_unix_ms);
                decide(tracker, view)
            })
        })
    }

    async fn drive(&self, mut scrubber: Box<dyn Scrubber>, cluster: &ClusterHandle) {
        loop {
            let outcome = match self.decide(cluster, |tracker, view| tracker.next_action(view)) {
                Action::Wait(ms) => {
                    let _ = timeout(Duration::from_millis(ms), self.requested.notified()).await;
                    continue;
                }
                Action::Poll => {
                    let data_file = self.host.record().capabilities().data_file;
                    let copy = copy_id(&self.host.dir.data().join(data_file));
                    let noticed = match copy {
                        Some(_) => logged(scrubber.noticed().await).unwrap_or_default(),
                        None => Noticed::default(),
                    };
                    Outcome::Polled(copy, noticed)
                }
                Action::ReadChecksums => Outcome::Checksums(logged(scrubber.has_checksums().await)),
                Action::Check(mut damage) => {
                    let is_damaged = logged(scrubber.is_damaged(&damage).await);
                    if is_damaged != Some(false) && damage.table.is_none() {
                        scrubber.name(&mut damage).await;
                    }
                    Outcome::Checked(damage, is_damaged)
                }
                Action::Repair(damage) => {
                    let repair = scrubber.repair(&damage, cluster).await;
                    let repair = repair.unwrap_or_else(|error| Repair::Later(format!("{error:#}")));
                    tracing::info!(%damage, ?repair, "attempted a repair");
                    Outcome::Repaired(damage, repair)
                }
                Action::Scan { from, budget_bytes } => {
                    let scanned = scrubber.scan(&from, budget_bytes).await;
                    Outcome::Scanned(scanned.map_err(|error| format!("{error:#}")))
                }
            };
            self.decide(cluster, |tracker, view| tracker.apply(outcome, view));
            // An engine whose calls never wait must not keep the agent's stop from being seen.
            tokio::task::yield_now().await;
        }
    }

    async fn publish(&self, events: mpsc::Sender<Event>) {
        let (mut changes, mut sent) = (self.tracker.subscribe(), None);
        loop {
            let current = {
                let tracker = changes.borrow_and_update();
                (tracker.report(), tracker.replaced())
            };
            if sent.as_ref() != Some(&current) {
                let _ = events.send(Event::Integrity(Box::new(current.0.clone()), current.1)).await;
                sent = Some(current);
                sleep(REPORT_PAUSE).await;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn store(&self) {
        let mut changes = self.tracker.subscribe();
        let (mut stored, mut stored_at) = (Tracker::default(), Instant::now());
        // Whatever a restart must not lose shows in the report or in the events.
        let essence = |tracker: &Tracker| {
            let report = tracker.report();
            let run = report.running.map(|running| running.run);
            (Integrity { running: None, ..report }, run, tracker.first_event())
        };
        while changes.changed().await.is_ok() {
            sleep(STORE_PAUSE).await;
            let current = changes.borrow_and_update().clone();
            let is_due = essence(&current) != essence(&stored)
                || (stored_at.elapsed() >= POSITION_PAUSE
                    && serde_json::to_vec(&current).ok() != serde_json::to_vec(&stored).ok());
            if !is_due {
                continue;
            }
            let path = file(&self.host);
            match spawn_blocking(move || write_json(&path, &current).map(|()| current)).await {
                Ok(Ok(written)) => (stored, stored_at) = (written, Instant::now()),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "could not store the state of the scrub; retrying");
                    sleep(POSITION_PAUSE).await;
                }
                Err(_) => return,
            }
        }
    }

    async fn announce(&self, cluster: &ClusterHandle) {
        let mut changes = self.tracker.subscribe();
        loop {
            let first = changes.borrow_and_update().first_event();
            let Some((kind, text)) = first else {
                if changes.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let text = format!("{}: {text}", self.host.config.name);
            tracing::warn!(rule = kind.rule(), "{text}");
            let change = Change::Note { rule: kind.rule().into(), text: text.clone() };
            let (consensus, snapshot) = (&*cluster.consensus, &cluster.snapshot);
            while proposal::propose(consensus, snapshot, change.clone()).await.is_err() {
                sleep(RETRY_PAUSE).await;
                // A proposal that timed out may have been committed.
                if self.host.record().events.iter().any(|event| event.text == text) {
                    break;
                }
            }
            self.update(Tracker::remove_first_event);
        }
    }
}

fn file(host: &Host) -> PathBuf {
    host.dir.root().join(FILE)
}

fn copy_id(data_file: &Path) -> Option<CopyId> {
    let metadata = fs::metadata(data_file).ok()?;
    let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    Some((metadata.ino(), created.and_then(|at| u64::try_from(at.as_millis()).ok())))
}

/// These calls fail routinely while the server is down, and are repeated.
fn logged<T>(result: Result<T>) -> Option<T> {
    result.inspect_err(|error| tracing::debug!("could not check for damage: {error:#}")).ok()
}
