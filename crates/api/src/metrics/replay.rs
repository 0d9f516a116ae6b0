//! Metrics of replay on the standbys.

use super::{Page, seconds};
use crate::snapshot::Snapshot;
use sempre_model::observation::{ProcessState, Replay, Role};

pub(super) fn write(snapshot: &Snapshot, page: &mut Page) {
    let mut gauge = |name: &str, help: &str, value: fn(&Replay) -> f64| {
        page.head(name, "gauge", help);
        for member in snapshot.record.members.keys().filter(|member| !snapshot.is_silent(member)) {
            let running = snapshot.database(member).filter(|d| d.process == ProcessState::Running);
            if let Some(standby) = running.filter(|d| d.role == Role::Standby) {
                page.sample(&[("member", member.as_str())], value(&standby.replay));
            }
        }
    };
    gauge("sempre_replay_paused", "1 if replay is paused on the standby.", |r| r.paused.into());
    gauge(
        "sempre_replay_delay_seconds",
        "Age of the oldest change that the standby has received but not replayed.",
        |replay| seconds(replay.delay_ms),
    );
    let name = "sempre_replay_intended_delay_seconds";
    page.head(name, "gauge", "The tag replay_delay_ms of the member; 0 without the tag.");
    for member in snapshot.record.data_members() {
        let labels = [("member", member.name.as_str())];
        page.sample(&labels, seconds(member.tags.replay_delay_ms));
    }
}
