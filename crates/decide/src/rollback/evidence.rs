//! The positions that the last primary's log is known to have reached.

use super::{fence_of, is_ahead, watermark::record_end};
use crate::{LeaderView, site};
use sempre_model::{
    Lsn, MemberId, Phase, Timeline, Topology,
    cluster_state::Fenced,
    observation::Role,
    rollback::{ArchivedEnd, HistoryReport, Watermark},
    site::LogPosition,
};

/// One piece of evidence.
pub struct Seen {
    pub position: LogPosition,
    /// The source, as the words that precede the position in a message.
    pub by: String,
}

pub fn position_of(fenced: &Fenced) -> LogPosition {
    LogPosition { timeline: fenced.timeline, lsn: fenced.lsn }
}

/// A position in an oplog. Timestamps rise across terms.
pub fn timestamp(lsn: Lsn) -> LogPosition {
    LogPosition { timeline: Timeline(0), lsn }
}

/// The last report of each member. Evidence stays true when its member falls silent.
pub fn reports<'a>(
    view: &'a LeaderView,
) -> impl Iterator<Item = (&'a MemberId, &'a HistoryReport)> {
    let members = view.record.members.keys();
    members.filter_map(|m| Some((m, view.heard.get(m)?.observation.history.as_deref()?)))
}

/// The members' copies of the watermark that belong to the current history.
pub fn watermarks<'a>(view: &'a LeaderView) -> impl Iterator<Item = (&'a MemberId, &'a Watermark)> {
    reports(view).filter_map(|(member, report)| {
        let (mark, served) = (report.watermark.as_ref()?, view.record.history.last()?);
        let is_current = match view.record.topology() {
            Topology::Standbys => mark.generation == served.generation,
            Topology::Ndb => false,
            Topology::Group => mark.timeline == served.timeline,
            Topology::ReplicaSet => mark.generation >= view.record.archive_intact_since(),
        };
        (is_current && !mark.is_abandoned).then_some((member, mark))
    })
}

/// What the members remember of the primary.
pub fn written(view: &LeaderView) -> Vec<Seen> {
    let seen = |(member, mark): (&MemberId, &Watermark)| Seen {
        position: LogPosition { timeline: mark.timeline, lsn: mark.written },
        by: format!("the agent of {member} has seen"),
    };
    watermarks(view).filter(|(_, mark)| mark.written > Lsn(0)).map(seen).collect()
}

fn archives<'a>(view: &'a LeaderView) -> impl Iterator<Item = (&'a String, &'a ArchivedEnd)> {
    let all = reports(view).flat_map(|(_, report)| &report.archives);
    all.filter(|(name, _)| view.record.backups.repositories.contains_key(*name))
}

fn archived((name, end): (&String, &ArchivedEnd)) -> Option<Seen> {
    Some(Seen { position: end.position?, by: format!("repository {name} has") })
}

/// What the repositories and the other site have of the last primary's timeline.
pub fn outside(view: &LeaderView) -> Vec<Seen> {
    let Some(served) = view.record.history.last() else { return Vec::new() };
    let site = site::current_report(view).filter(|report| report.follows == served.generation);
    let site = site.and_then(|report| report.end);
    let site = site.filter(|end| record_end(view.record, end.lsn).is_some());
    let site = site.map(|position| Seen { position, by: "the standby site has".into() });
    let all = archives(view).filter_map(archived).chain(site);
    all.filter(|seen| seen.position.timeline == served.timeline).collect()
}

/// Everything that a primary with standbys must have.
pub fn of_primary(view: &LeaderView) -> Vec<Seen> {
    let record = view.record;
    let Some(served) = record.history.last() else { return Vec::new() };
    let seen = |lsn, by| Seen { position: LogPosition { timeline: served.timeline, lsn }, by };
    let began = record_end(record, served.lsn).map(|lsn| seen(lsn, "it was promoted at".into()));
    let standbys = record.data_members().map(|m| &m.name).filter_map(|name| {
        let database = view.database(name).filter(|d| d.fits >= served.generation)?;
        let (timeline, lsn) = match fence_of(view, name) {
            Some(fenced) => (fenced.timeline, fenced.lsn),
            None if database.role == Role::Standby && record.phase == Phase::Serving => {
                let replayed = database.replay_lsn.min(database.lsn);
                (database.timeline, record_end(record, database.lsn).unwrap_or(replayed))
            }
            None => return None,
        };
        let counts = timeline == served.timeline && !is_ahead(view, name);
        counts.then(|| seen(lsn, format!("the standby {name} has")))
    });
    began.into_iter().chain(written(view)).chain(outside(view)).chain(standbys).collect()
}

/// Everything that a majority of a replica set has committed.
pub fn of_set(view: &LeaderView) -> Vec<Seen> {
    let since = view.record.archive_intact_since();
    let current = archives(view).filter(|(_, end)| end.generation >= since);
    let all = written(view).into_iter().chain(current.filter_map(archived));
    all.map(|seen| Seen { position: timestamp(seen.position.lsn), ..seen }).collect()
}

/// Describes a repository with the log of a primary that the cluster state has never had.
pub fn later_generation(view: &LeaderView) -> Option<String> {
    let first_unused = match view.record.phase {
        Phase::Fencing { .. } => view.record.generation,
        _ => view.record.generation.next(),
    };
    let (name, end) = archives(view).find(|(_, end)| end.generation >= first_unused)?;
    Some(format!(
        "repository {name} has the log of generation {}, which the members have forgotten",
        end.generation
    ))
}
