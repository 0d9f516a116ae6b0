//! Tests of repositories in the sync set: promotion, and fetching their WAL.

use crate::common::*;
use sempre_decide::{
    LeaderView,
    leader::{self, desired_sync},
    member::{self, DataDir, Local, Step},
    operations::abandoned_backup,
    promote::{Choice, Grounds, choose},
};
use sempre_model::{
    Command, Generation, Lsn, SyncSet, Timeline,
    backup::{ArchiveView, BackupChange, OnMember, StoreAt},
    cluster_state::{Fenced, HistoryEntry},
    command::Change,
    observation::{Database, ProcessState, Role},
};

/// The generation of the failover.
const NEXT: Generation = Generation(4);

/// A serving cluster with a connected archiver.
fn archiving() -> Cluster3 {
    let mut cluster = Cluster3::serving("m0");
    cluster.keep_archive();
    let view = ArchiveView {
        unprotected: 0,
        timeline: Timeline(3),
        flushed: END,
        server: END,
        gap: None,
        behind_ms: 0,
    };
    cluster.observation("m2").archives.insert("main".into(), view);
    cluster.database("m0").downstreams.insert(name(ARCHIVE), streaming());
    cluster
}

fn wished(cluster: &Cluster3) -> SyncSet {
    let view = cluster.view();
    desired_sync(&view, &name("m0"), view.database(&name("m0")).unwrap())
}

fn relying(end: Lsn) -> Cluster3 {
    Cluster3::relying_on_archive("m1", end)
}

fn archived(lsn: Lsn) -> Fenced {
    fenced(ARCHIVE, NEXT, lsn)
}

#[test]
fn repository_replaces_only_missing_standbys() {
    let mut cluster = archiving();
    assert_eq!(wished(&cluster), set(1, &["m1", "m2"]), "enough without it");
    cluster.record.policy.sync_count = 3;
    assert_eq!(wished(&cluster), set(3, &["m1", "m2", ARCHIVE]));
    cluster.record.policy.sync_count = 1;
    for standby in ["m1", "m2"] {
        cluster.database("m0").downstreams.remove(&name(standby));
    }
    assert_eq!(wished(&cluster), set(1, &[ARCHIVE]));
    let without = |change: &dyn Fn(&mut Cluster3)| {
        let mut cluster = archiving();
        cluster.record.sync = SyncSet::default();
        cluster.database("m0").downstreams.retain(|name, _| name.as_str() == ARCHIVE);
        assert_eq!(wished(&cluster), set(1, &[ARCHIVE]));
        change(&mut cluster);
        assert_eq!(wished(&cluster), SyncSet::default());
    };
    without(&|c| c.record.policy.archive_in_sync_set = false);
    without(&|c| c.record.backups.newest_unix_ms.clear());
    without(&|c| c.observation("m2").archives.clear());
    without(&|c| {
        c.observation("m2").archives.get_mut("main").unwrap().gap = Some((Lsn(1), Lsn(2)))
    });
    without(&|c| {
        let at = OnMember { member: name("m0"), folder: "/r".into() };
        c.record.backups.repositories.get_mut("main").unwrap().store = StoreAt::Member(at);
    });
    without(&|c| drop(c.database("m0").downstreams.remove(&name(ARCHIVE))));
    without(&|c| {
        let slow = c.database("m0").downstreams.get_mut(&name(ARCHIVE)).unwrap();
        slow.reply_age_ms = 60_000;
    });
}

#[test]
fn repository_stays_in_the_sync_set_while_its_archiver_changes() {
    let mut cluster = archiving();
    cluster.record.sync = set(1, &[ARCHIVE]);
    cluster.database("m0").downstreams.clear();
    assert_eq!(wished(&cluster), set(1, &[ARCHIVE]));
    cluster.silent_for("m2", 1_900);
    assert_eq!(wished(&cluster), set(1, &[ARCHIVE]), "another one is about to take its place");
    cluster.silent_for("m2", 5_000);
    assert_eq!(wished(&cluster), SyncSet::default());
}

#[test]
fn promotion_requires_the_wal_of_the_repository() {
    let cluster = relying(END);
    let Choice::Promote { to, grounds, .. } = choose(&cluster.view()) else { panic!() };
    assert_eq!((to, grounds), (name("m1"), Grounds::Quorum), "a standby that is as far on");
    let mut cluster = relying(Lsn(END.0 + 10));
    let Choice::Wait(why) = choose(&cluster.view()) else { panic!("no member has all WAL") };
    assert!(why.iter().any(|w| w.contains("to fetch it")), "{why:?}");
    // One standby has fetched the WAL.
    cluster.observation("m2").fenced.as_mut().unwrap().lsn = Lsn(END.0 + 10);
    let Choice::Promote { to, .. } = choose(&cluster.view()) else { panic!() };
    assert_eq!(to, name("m2"));
    // The repository is not fenced yet, or is fenced for another generation.
    for word in [None, Some(Generation(3))] {
        let mut cluster = relying(END);
        cluster.observation("m2").fenced_archives.clear();
        if let Some(generation) = word {
            let old = Fenced { generation, ..archived(END) };
            cluster.observation("m2").fenced_archives.insert("main".into(), old);
        }
        assert!(matches!(choose(&cluster.view()), Choice::Wait(_)), "{word:?}");
    }
}

#[test]
fn members_and_repositories_of_one_set_are_both_needed() {
    let mut cluster = relying(END);
    cluster.record.sync = set(1, &["m1", ARCHIVE]);
    let further = Lsn(END.0 + 10);
    cluster.observation("m1").fenced.as_mut().unwrap().lsn = further;
    let Choice::Promote { to, .. } = choose(&cluster.view()) else { panic!() };
    assert_eq!(to, name("m1"), "it has what m2 and the repository have, and more");
    cluster.observation("m1").fenced = None;
    let Choice::Wait(why) = choose(&cluster.view()) else { panic!("m1 may have more") };
    assert!(why.iter().any(|w| w.contains("waiting for m1")), "{why:?}");
}

#[test]
fn a_timeline_that_never_served_does_not_count() {
    // m1 has the start of timeline 4, whose primary failed before it served. The last primary
    // continued on timeline 3, and m2 followed it.
    let mut cluster = Cluster3::fencing("m1");
    let m1 = cluster.observation("m1").fenced.as_mut().unwrap();
    (m1.timeline, m1.lsn) = (Timeline(4), Lsn(END.0 + 100));
    m1.ancestors = vec![(Timeline(3), Lsn(END.0 - 10))];
    let Choice::Promote { to, .. } = choose(&cluster.view()) else { panic!() };
    assert_eq!(to, name("m2"));
    // Once that timeline has served, it counts.
    let served = HistoryEntry { timeline: Timeline(4), ..cluster.record.history[0].clone() };
    cluster.record.history.push(served);
    let Choice::Promote { to, .. } = choose(&cluster.view()) else { panic!() };
    assert_eq!(to, name("m1"));
}

#[test]
fn fenced_standby_fetches_missing_wal() {
    let further = Lsn(END.0 + 10);
    let wanted =
        Step::TakeArchived { repository: "main".into(), timeline: Timeline(3), lsn: further };
    let standby = Database {
        process: ProcessState::Running,
        role: Role::Standby,
        has_data: true,
        ..Database::default()
    };
    let data = || DataDir::Present { was_primary: false };
    let step =
        |cluster: &Cluster3| member::next(&local(cluster, &standby, data())).map(|next| next.step);
    assert_eq!(step(&relying(further)), Some(wanted));
    assert_eq!(step(&relying(END)), None, "it has it");
    let mut other_way = relying(further);
    let mine = other_way.observation("m1").fenced.as_mut().unwrap();
    mine.timeline = Timeline(9);
    assert_eq!(step(&other_way), None, "nothing that could be taken");
    let mut out_of_reach = relying(further);
    let place = out_of_reach.record.backups.repositories.get_mut("main").unwrap();
    place.members = [name("m2")].into();
    assert_eq!(step(&out_of_reach), None);
}

#[test]
fn member_without_data_restores_when_no_standby_is_left() {
    let mut cluster = relying(END);
    cluster.record.policy.recover_from_backup = true;
    cluster.since = NOW - 20_000;
    for m in ["m1", "m2"] {
        cluster.observation(m).fenced = None;
        *cluster.database(m) = Database::default();
    }
    let nothing = Database::default();
    let step = |cluster: &Cluster3| {
        member::next(&local(cluster, &nothing, DataDir::Missing)).map(|next| next.step)
    };
    let wanted = Step::Recover { repository: "main".into(), timeline: Timeline(3), lsn: END };
    cluster.silent_for("m0", 60_000);
    assert_eq!(step(&cluster), Some(wanted));
    cluster.since = NOW - 1_000;
    assert_eq!(step(&cluster), None, "the last primary is waited for");
    cluster.since = NOW - 20_000;
    cluster.record.policy.recover_from_backup = false;
    assert_eq!(step(&cluster), None, "by hand only");
    cluster.record.policy.recover_from_backup = true;
    cluster.database("m2").has_data = true;
    cluster.observation("m2").fenced = Some(fenced("m2", NEXT, Lsn(1)));
    assert_eq!(step(&cluster), None, "m2 can take over what it lacks");
    let began = cluster.record.history.last().unwrap().lsn;
    let m2 = cluster.observation("m2").fenced.as_mut().unwrap();
    (m2.timeline, m2.lsn) = (Timeline(2), Lsn(began.0 + 1));
    assert!(matches!(step(&cluster), Some(Step::Recover { .. })), "m2 has an abandoned history");
}

#[test]
fn standby_does_not_follow_a_last_primary_that_may_have_been_restored() {
    let mut cluster = Cluster3::promoting("m2");
    cluster.record.primary = Some(name("m0"));
    let standby = cluster.database("m2").clone();
    let follows = |cluster: &Cluster3| {
        let mut local = local(cluster, &standby, DataDir::Present { was_primary: false });
        (local.fenced, local.checked_for) = (Some(fenced("m2", NEXT, END)), Generation(3));
        member::next(&local).map(|next| next.step)
            == Some(Step::Follow { upstream: Some(name("m0")) })
    };
    assert!(follows(&cluster), "the last primary has the whole log of its timeline");
    cluster.record.policy.recover_from_backup = true;
    assert!(!follows(&cluster));
}

#[test]
fn spare_does_not_become_a_standby() {
    let mut cluster = Cluster3::serving("m1");
    let me = cluster.record.members.get_mut(&name("m1")).unwrap();
    me.tags.spare = true;
    let nothing = Database::default();
    let step = |cluster: &Cluster3| {
        let local = Local { promised: G, ..local(cluster, &nothing, DataDir::Missing) };
        member::next(&local).map(|next| next.step)
    };
    assert_eq!(step(&cluster), None);
    cluster.record.members.get_mut(&name("m1")).unwrap().tags.spare = false;
    assert!(matches!(step(&cluster), Some(Step::Clone { .. })));
}

#[test]
fn the_first_set_of_a_new_primary_may_be_a_repository() {
    let mut cluster = relying(END);
    cluster.observation("m2").fenced = None;
    let proposal = leader::decide(&cluster.view()).proposal.unwrap();
    let Change::Promote { to, sync, .. } = proposal.change else { panic!("{:?}", proposal.rule) };
    assert_eq!((to, sync), (name("m1"), set(1, &[ARCHIVE])));
}

#[test]
fn backup_outlasts_a_short_outage_of_its_member_and_ends_after_a_long_one() {
    let mut cluster = archiving();
    let order = BackupChange::Order { repository: "main".into(), member: name("m1"), full: false };
    cluster.record.apply(&Command { at_unix_ms: 1, change: Change::Backup(order.into()) }).unwrap();
    let mut after = |minutes: u64| {
        let now = cluster.heard[&name("m1")].at + minutes * 60_000;
        ["m0", "m2"].into_iter().for_each(|m| cluster.heard.get_mut(&name(m)).unwrap().at = now);
        abandoned_backup(&LeaderView { now, ..cluster.view() })
    };
    assert_eq!(after(9), None);
    let change = after(10).unwrap();
    cluster.record.apply(&Command { at_unix_ms: 2, change }).unwrap();
    let backups = &cluster.record.backups;
    assert!(backups.orders.is_empty());
    let outcome = &backups.ended["main"].outcome;
    assert!(
        outcome.as_ref().is_err_and(|why| why.contains("unreachable for 10 minutes")),
        "{outcome:?}"
    );
}
