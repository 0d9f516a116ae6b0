//! Clusters and members that are built from a repository.

use super::fixture::Setup;
use crate::{
    common::text,
    mariadb::rig::{Writer, administer},
};

/// Deletes the cluster, and builds it again from the repository and its key. One member joins from
/// the backup.
pub fn from_repository(mut setup: Setup) {
    // Some members have the names of former ones, whose accounts are in the backup.
    setup.cluster = setup.restored(&["a", "b"], &["--take-over"]);
    let status = setup.cluster.primary_is("a");
    assert_eq!(status["members"][0]["database"]["group"].is_object(), setup.is_group);
    assert_eq!(setup.rows(), setup.expected);
    assert_eq!(setup.cluster.json(&["config", "show"])["policy"]["backup_keep_last"], 7);
    setup.insert(-4);
    setup.archived();
    assert_eq!(setup.restored_rows(&[]), setup.rows());

    setup.cluster.ok(&["backup", "run"]);
    let writer = Writer::direct(&setup.cluster, 1_000_000);
    writer.until_written(20);
    let token = setup.cluster.ok(&["token"]);
    setup.cluster.ok_at("b", &["join", token.trim(), "--from-backup"]);
    setup.cluster.run("b");
    setup.until_streaming();
    let event = setup.cluster.until_event("MB fetched");
    assert!(event.starts_with("b "), "{event}");
    let written = writer.stop();
    // A commit for which the writer stopped waiting ends before this one.
    setup.insert(-5);
    let rows = setup.rows();
    assert!(written.iter().all(|row| rows.contains(row)));
    setup.all_have(&["b"], &rows);
    setup.expect_no_clone("b");
}

/// A cluster without `--take-over` has the data and the parameters, and runs no events.
pub fn as_a_copy(setup: Setup) {
    setup.cluster.ok(&[
        "config",
        "set",
        "mariadb.event_scheduler=ON",
        "mariadb.max_connections=77",
    ]);
    setup.sql("CREATE EVENT t.e ON SCHEDULE EVERY 1 SECOND DO REPLACE INTO t.w VALUES (5)");
    setup.all_have(&["a"], &[5].into());
    setup.cluster.ok(&["backup", "run"]);

    let copy = setup.restored(&["a"], &[]);
    copy.primary_is("a");
    let state = "DELETE FROM t.w; DO SLEEP(3); SELECT COUNT(*), @@event_scheduler, @@max_connections FROM t.w";
    assert_eq!(administer(&copy, "a", state), "0\tOFF\t77\n");

    // The original now uses the generation with which the copy began.
    setup.until_archive_leaves(&setup.restore_in_place(&["--to-latest"])["previous_timeline"]);
    setup.archived();
    let (repository, key) = (setup.repository(), setup.key());
    let at = ["--dir", text(&repository), "--key-file", text(&key)];
    let attach = [&["backup", "attach", "main", "--take-over"][..], &at].concat();
    assert!(copy.refused(&attach, "SEMPRE-0013").contains("would be confused"));
}
