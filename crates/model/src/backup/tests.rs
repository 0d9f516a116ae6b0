//! Tests of the backup commands of the cluster state.

use super::*;

fn repository() -> Repository {
    Repository {
        store: StoreAt::Folder("/backup".into()),
        members: BTreeSet::new(),
        key: BackupKey("secret".into()),
        made_unix_ms: 1,
    }
}

#[test]
fn keys_are_not_shown_and_names_are_checked() {
    assert!(!format!("{:?}", repository()).contains("secret"));
    let mut record = ClusterState::default();
    for name in ["", "A", "a b", &"x".repeat(33)] {
        let change = BackupChange::PutRepository { name: name.into(), repository: repository() };
        assert!(record.change_backups(1, &change).is_err(), "{name}");
    }
}

#[test]
fn backup_request_is_ended_once_by_its_own_version() {
    let mut record = ClusterState::default();
    let put = BackupChange::PutRepository { name: "main".into(), repository: repository() };
    record.change_backups(1, &put).unwrap();
    let member = MemberId::new("m1").unwrap();
    let order =
        BackupChange::Order { repository: "main".into(), member: member.clone(), full: false };
    assert!(record.clone().change_backups(2, &order).is_err(), "there is no such member");
    let order_of = PendingBackup {
        member,
        full: false,
        version: 7,
        at_unix_ms: 2,
        may_forget_many: false,
        there: None,
    };
    record.backups.orders.insert("main".into(), order_of);
    assert!(record.change_backups(3, &order).is_err(), "one at a time");
    let end = |version, outcome| BackupChange::End { repository: "main".into(), version, outcome };
    assert!(record.change_backups(3, &end(6, Err("x".into()))).is_err(), "another order");
    record.change_backups(4, &end(7, Err("no space".into()))).unwrap();
    assert!(record.backups.orders.is_empty() && record.backups.newest_unix_ms.is_empty());
    assert!(record.change_backups(5, &end(7, Err("again".into()))).is_err());
}

/// Members of earlier releases apply the same commands, and must store the same state and events.
#[test]
fn jobs_of_each_kind_of_source_keep_their_stored_layout_and_event_texts() {
    let (m1, main) = (MemberId::new("m1").unwrap(), || "main".to_owned());
    let mut state = ClusterState::default();
    let member = crate::Member {
        name: m1.clone(),
        node: 1,
        kind: crate::MemberKind::Data,
        paths: Vec::new(),
        ports: Default::default(),
        zone: None,
        tags: Default::default(),
        own_certificate: false,
    };
    state.members.insert(m1.clone(), member);
    state.backups.repositories.insert(main(), repository());
    let (paths, path) = (vec!["/srv".into()], "/dev/vdb".into());
    let set = FileSet { repository: main(), member: m1.clone(), paths, excludes: Vec::new() };
    state.backups.files.insert("x".into(), KeptFiles::new(set, 0));
    let (bitmap, interval_ms) = (None, None);
    let image = DiskImage { repository: main(), member: m1.clone(), path, bitmap, interval_ms };
    state.backups.images.insert("x".into(), ImageState::new(image, 0));

    let mut events = Vec::new();
    for id in Vec::from_iter(state.backups.sources().map(|source| source.id)) {
        let made = BackupResult { id: "b".into(), ..BackupResult::default() };
        for change in [
            id.clone().request_backup(m1.clone(), false),
            id.clone().end_backup(1, Ok(made), vec!["note".into()]),
            id.clone().request_drill(m1.clone()),
            id.clone().end_drill(Err("no".into())),
            id.request_backup(m1.clone(), true),
        ] {
            events.push(state.change_backups(5, &change).unwrap().unwrap().1);
        }
    }
    assert_eq!(
        Vec::from_iter(events.chunks(5).map(|events| events[..4].join("; "))),
        [
            "m1 started a backup to main; backup b to main completed on m1; m1 started a restore \
             drill from main; restore drill from main failed: no",
            "m1 started a backup of file set x; backup of file set x completed on m1: snapshot b; \
             m1 started a restore drill of file set x; restore drill of file set x failed: no",
            "m1 started a backup of image x; backup b of image x completed on m1; m1 started a \
             restore drill of image x; restore drill of image x failed: no",
        ]
    );
    let (backups, failed) = (&state.backups, Some(Err("no".to_owned())));
    let (set, image) = (&backups.files["x"], &backups.images["x"]);
    assert!(backups.orders["main"].full && backups.drills.is_empty());
    assert!(set.order.as_ref().unwrap().full && image.order.as_ref().unwrap().full);
    assert_eq!([&backups.proved.get("main").cloned(), &set.proved, &image.proved], [&failed; 3]);
    assert_eq!((backups.newest_unix_ms["main"], set.newest_unix_ms), (5, Some(5)));
    assert_eq!((image.newest_unix_ms, &image.notes[..]), (Some(5), &["note".to_owned()][..]));

    state.change_backups(6, &BackupChange::RemoveRepository { name: main() }).unwrap();
    assert_eq!(state.backups, Backups::default());
}

#[test]
fn forgotten_backup_no_longer_counts_as_the_newest() {
    use crate::FeatureLevel;
    let backup = |id: &str, at_unix_ms| NewestBackup { id: id.into(), at_unix_ms };
    for (level, stored, previous, expected) in [
        (FeatureLevel::MACHINES, 9, Some(backup("a", 5)), Some(5)),
        (FeatureLevel::MACHINES, 9, None, None),
        (FeatureLevel::MACHINES, 0, Some(backup("a", 5)), Some(0)),
        (FeatureLevel::BACKUP_SAFEGUARDS, 9, None, Some(9)),
    ] {
        let mut state = ClusterState { feature_level: level, ..ClusterState::default() };
        let put = BackupChange::PutRepository { name: "main".into(), repository: repository() };
        state.change_backups(1, &put).unwrap();
        state.backups.newest.insert("main".into(), backup("b", 9));
        state.backups.newest_unix_ms.insert("main".into(), stored);
        let forget = BackupChange::Forgotten { scope: "main".into(), backup: "b".into(), previous };
        state.change_backups(10, &forget).unwrap();
        assert_eq!(state.backups.newest_unix_ms.get("main").copied(), expected);
    }
}
