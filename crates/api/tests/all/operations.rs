//! The list of long operations.

use crate::common::{NOW, change_record, id, silence, snapshot};
use sempre_api::{operations::OperationList, render::render_operations};
use sempre_model::backup::{
    FileSet, KeptFiles, PendingDrill, PendingFileBackup,
    copies::{RepositoryJob, RepositoryWork},
};

#[test]
fn file_backups_drills_and_copies_are_listed_while_they_run() {
    let mut snapshot = snapshot("m1");
    assert!(OperationList::of(&snapshot).jobs.is_empty());
    change_record(&mut snapshot, |state| {
        let (paths, excludes) = Default::default();
        let set = FileSet { repository: "main".into(), member: id("m2"), paths, excludes };
        let (full, may_forget_many, there) = Default::default();
        let order = PendingFileBackup { full, version: 3, at_unix_ms: NOW, may_forget_many, there };
        let drill = PendingDrill { member: id("m2"), version: 1, at_unix_ms: NOW };
        let files =
            KeptFiles { order: Some(order), drill: Some(drill), ..KeptFiles::new(set, NOW) };
        state.backups.files.insert("uploads".into(), files);
        let work = RepositoryWork::Copy;
        let copy = RepositoryJob { member: id("m1"), work, max_bytes_per_s: 0, version: 2 };
        state.backups.jobs.entry("far".into()).or_default().running = Some(copy);
    });
    silence(&mut snapshot, "m2", 60_000);
    let list = OperationList::of(&snapshot);
    let jobs = Vec::from_iter(list.jobs.iter().map(|job| (job.title.as_str(), job.why.as_str())));
    let expected = [
        ("drill of file set uploads", "it waits for m2"),
        ("copy to far", "m1 runs it"),
        ("backup of file set uploads", "it waits for m2"),
    ];
    assert_eq!(jobs, expected);
    assert!(render_operations(&list, false, 160).contains("copy to far"));
}
