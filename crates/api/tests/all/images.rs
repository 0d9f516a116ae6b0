//! Tests of the state, warnings and notifications of disk images.

use crate::{
    common::{NOW, change_record, id},
    repositories::{proof, warnings, with_repository},
};
use sempre_api::Snapshot;
use sempre_model::{
    Command,
    backup::{BackupChange, BackupKey, BackupResult, DiskImage, ImageChange},
    command::Change,
    webhook::{Subject, Url, WebhookChange},
};

const HOUR: u64 = 3_600_000;

/// Applies a change, and returns whether it was accepted.
fn apply(snapshot: &mut Snapshot, change: Change) -> bool {
    let mut is_accepted = false;
    let command = Command { at_unix_ms: NOW, change };
    change_record(snapshot, |record| is_accepted = record.apply(&command).is_ok());
    is_accepted
}

fn backup(change: BackupChange) -> Change {
    Change::Backup(Box::new(change))
}

fn image(change: ImageChange) -> Change {
    backup(BackupChange::Image { name: "vm".into(), change })
}

fn with_image() -> Snapshot {
    let mut snapshot = with_repository();
    let (repository, path, interval_ms) = ("main".into(), "/dev/vdb".into(), Some(HOUR));
    let disk = DiskImage { repository, member: id("m2"), path, bitmap: None, interval_ms };
    let add = image(ImageChange::Add(disk));
    assert!(apply(&mut snapshot, add));
    snapshot
}

fn run(snapshot: &mut Snapshot, outcome: Result<BackupResult, String>) {
    let order = image(ImageChange::Order { full: false });
    assert!(apply(snapshot, order.clone()) && !apply(snapshot, order), "one at a time");
    let rotate = BackupChange::Rotate { repository: "main".into(), next: BackupKey("new".into()) };
    assert!(!apply(snapshot, backup(rotate)), "no key rotation during a backup");
    let version = snapshot.record.version;
    let end = image(ImageChange::End { version, outcome, notes: Vec::new() });
    assert!(apply(snapshot, end.clone()) && !apply(snapshot, end), "it ends once");
}

#[test]
fn cancelled_backup_raises_no_warning() {
    let mut snapshot = with_image();
    run(&mut snapshot, Err(sempre_model::operation::BY_OPERATOR.into()));
    assert_eq!(warnings(&snapshot), [""; 0]);
}

#[test]
fn cancelled_backup_is_no_failure_in_the_metrics() {
    let mut snapshot = with_image();
    for (why, value) in [("unreadable", " 1"), (sempre_model::operation::BY_OPERATOR, " 0")] {
        run(&mut snapshot, Err(why.into()));
        let page = sempre_api::metrics::render(&snapshot, &[]);
        let line = page.lines().find(|line| line.starts_with("sempre_image_last_failed{"));
        assert!(line.unwrap().ends_with(value), "{why}: {line:?}");
    }
}

#[test]
fn failures_warn_and_notify_once() {
    let mut snapshot = with_image();
    let webhook = WebhookChange::Put { name: "a".into(), url: Url("secret".into()) };
    assert!(apply(&mut snapshot, Change::Webhook(webhook)));
    run(&mut snapshot, Err("unreadable".into()));
    assert!(apply(&mut snapshot, image(ImageChange::Prove(Err("no boot".into())))));
    assert_eq!(warnings(&snapshot).len(), 2);
    assert!(apply(&mut snapshot, image(ImageChange::Prove(proof(1)))));
    let queue = Vec::from_iter(snapshot.record.webhooks.queue.iter().map(|entry| &entry.subject));
    assert!(
        matches!(
            queue[..],
            [Subject::BackupFailed { image: Some(a), .. }, Subject::DrillFailed { image: Some(b), .. }]
                if a == "vm" && b == "vm"
        ),
        "{queue:?}"
    );
    snapshot.now_unix_ms += 2 * HOUR + 1;
    assert!(warnings(&snapshot).concat().contains("the newest backup of image vm is 2 h"));
}

#[test]
fn mass_deletion_guard_of_an_image_is_separate_from_the_database() {
    let mut snapshot = with_image();
    let made = BackupResult {
        id: "b".into(),
        bytes: 1,
        stored_bytes: 1,
        took_ms: 1,
        alarms: Vec::new(),
        kept_from: Some("too many".into()),
        there: Some(9),
        ..Default::default()
    };
    run(&mut snapshot, Ok(made));
    assert!(warnings(&snapshot).concat().contains("retention in image vm is held back"));
    let accept = |repository| backup(BackupChange::Accept { repository, backup: "b".into() });
    assert!(!apply(&mut snapshot, accept("main".into())));
    assert!(apply(&mut snapshot, accept("images:vm".into())));
    assert!(apply(&mut snapshot, image(ImageChange::Order { full: false })));
    let order = snapshot.record.backups.images["vm"].order.clone().unwrap();
    assert_eq!((order.may_forget_many, order.there), (true, Some(9)));
    assert!(!snapshot.record.backups.may_forget_many.contains("main"));

    assert!(apply(&mut snapshot, backup(BackupChange::RemoveRepository { name: "main".into() })));
    assert_eq!(snapshot.record.backups, Default::default());
}
