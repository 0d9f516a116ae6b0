//! Reports refused machines, and shuts out a replica that streams in this member's place.

use super::Admission;
use crate::event::Event;
use sempre_decide::{Millis, identity::replica_in_my_place};
use sempre_engine::AgentSnapshot;
use sempre_member::clock;
use sempre_model::{Condition, Warning, command::Change};
use std::{sync::Arc, time::Duration};
use tokio::sync::{mpsc, watch};

const INTERVAL: Duration = Duration::from_secs(1);
/// How long status shows a machine that was shut out, ms. The event remains.
const WARN_MS: u64 = 60_000;
/// Another replica must be seen in this many checks in a row.
const CHECKS: u32 = 6;

/// Runs until the control loop ends.
pub async fn watch_other_machines(
    admission: Arc<Admission>,
    snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    events: mpsc::Sender<Event>,
) {
    let mut shown: Vec<(Millis, Warning)> = Vec::new();
    let (mut seen, mut reported) = (0, Vec::new());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut found = admission.take_refusals();
        let note = |w: &Warning| Change::Note { rule: "refuse-copy".into(), text: w.what.clone() };
        let mut changes: Vec<_> = found.iter().map(note).collect();

        let snapshot = snapshot.borrow().clone();
        let (record, me) = (&snapshot.record, &snapshot.me);
        let applies = record.topology().has_standbys();
        let replica = snapshot.with_view(replica_in_my_place).filter(|_| applies);
        seen = if replica.is_some() { seen % CHECKS + 1 } else { 0 };
        if let Some(address) = replica.filter(|_| seen == CHECKS) {
            let why = format!("another server, at {address}, replicated as {me}");
            found.push(Condition::DuplicateReplica.of(me).warning(
                &why,
                format!(
                    "it has a copy of the settings of {me}, which now replicates under new ones"
                ),
                "stop that server, or give it a replication account of its own",
            ));
            let expect = record.incarnation(me).number;
            changes.push(Change::RenewIncarnation { member: me.clone(), expect, why });
        }

        let now = clock::now_ms();
        shown.retain(|(since, warning)| now < since + WARN_MS && !found.contains(warning));
        shown.extend(found.into_iter().map(|warning| (now, warning)));
        // The Raft leader calls every member. Without a leader, each member does.
        let reports =
            snapshot.standing.leader.is_none_or(|node| node == admission.consensus.node());
        let mut warnings = if reports { admission.levels.warnings(record) } else { Vec::new() };
        warnings.extend(shown.iter().map(|(_, warning)| warning.clone()));
        if warnings != reported
            && events.send(Event::OtherMachines(warnings.clone())).await.is_err()
        {
            return;
        }
        reported = warnings;
        for change in changes {
            if let Err(error) = admission.consensus.propose(clock::stamp(change)).await {
                tracing::warn!(%error, "could not record a machine that uses a member's identity");
            }
        }
    }
}
