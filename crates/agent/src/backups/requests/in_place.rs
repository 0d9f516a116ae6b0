//! Handles requests to restore the cluster in place to an earlier point in time.

use super::{Answer, BackupRequestHandler, resolve_name};
use sempre_api::codes;
use sempre_decide::archive::SILENT;
use sempre_engine::AgentSnapshot;
use sempre_member::clock;
use sempre_model::{
    ClusterState, MemberId,
    backup::{BackupChange, InPlaceChange, RecoveryTarget},
};

impl BackupRequestHandler {
    /// Requests the restore, unless the target is already known to be unreachable.
    pub(super) async fn restore_in_place(
        &self,
        snapshot: &AgentSnapshot,
        repository: Option<&str>,
        member: Option<MemberId>,
        moment: RecoveryTarget,
    ) -> Answer {
        let what = "nothing was restored";
        let name = resolve_name(&snapshot.record, repository)?.to_owned();
        let opened = self.open(&snapshot.record, Some(&name)).await?;
        let check = async { self.engine.required()?.check_in_place_target(&opened, &moment).await };
        check.await.map_err(|error| {
            codes::NOT_RESTORED
                .error(what, error.to_string())
                .next("Choose a recovery target that `sempre backup list` shows as restorable.")
        })?;
        // The heartbeats have aged while the repository was read.
        let snapshot = &*self.snapshot.borrow().clone();
        let member = match member {
            Some(member) => member,
            None => restore_member(snapshot, &name).ok_or_else(|| {
                let kind = if needs_standby(&snapshot.record) { "standby" } else { "member" };
                let able = format!("{kind} that can become primary");
                codes::NOT_RESTORED
                    .error(what, format!("no live {able} has access to repository {name}"))
                    .next(format!("Start a {able} and has access to the repository."))
            })?,
        };
        let state = &snapshot.record;
        let needs_trial =
            state.primary.as_ref() == Some(&member) && !state.topology().restores_beside_data();
        let request = InPlaceChange::Order {
            member: member.clone(),
            repository: name.clone(),
            moment,
            needs_trial,
        };
        self.start(BackupChange::InPlace(request), name, member).await
    }

    pub(super) async fn cancel_restore(&self) -> Answer {
        let change = InPlaceChange::GiveUp {
            version: None,
            why: "an operator cancelled the restore".into(),
        };
        self.change(BackupChange::InPlace(change)).await
    }
}

/// Whether the primary must keep serving, because another member can take its place.
fn needs_standby(state: &ClusterState) -> bool {
    let Some(primary) = &state.primary else { return false };
    !state.topology().restores_beside_data()
        && state.data_members().any(|m| m.name != *primary && m.can_lead())
}

/// The default member for a restore in place: an asynchronous standby, otherwise a synchronous one,
/// and the primary only if there is no other.
fn restore_member(snapshot: &AgentSnapshot, repository: &str) -> Option<MemberId> {
    let record = &snapshot.record;
    let stored = record.backups.repositories.get(repository)?;
    let (now, limit) = (clock::now_ms(), record.policy.detect_ms * SILENT);
    let is_live = |name: &MemberId| {
        *name == snapshot.me
            || snapshot.heard.get(name).is_some_and(|h| now.saturating_sub(h.at) < limit)
    };
    let able = record.data_members().filter(|m| m.can_lead() && stored.is_reached_by(&m.name));
    let able = able.filter(|m| record.primary.as_ref() != Some(&m.name) || !needs_standby(record));
    let rank = |name: &MemberId| {
        let primary = record.primary.as_ref() == Some(name);
        (primary, record.sync.members.contains(name), name.clone())
    };
    able.map(|m| &m.name).filter(|name| is_live(name)).min_by_key(|name| rank(name)).cloned()
}
