//! What a stored difference does to switchovers and automatic clones.

use super::{compare, findings, start, stored};
use crate::{
    mariadb::{
        operations::wait_for_event,
        rig::{MARIADB, administer},
    },
    scenario::database::Database,
};

#[test]
fn mariadb_row_that_only_the_primary_has_is_not_given_up_silently() {
    let cluster = start(&Database::Mysql(MARIADB, "standbys"), &["a", "b", "c"]);
    let sql = "INSERT INTO t.w VALUES (1); SET sql_log_bin = 0; INSERT INTO t.w VALUES (2)";
    administer(&cluster, "a", sql);
    assert_eq!(findings(&compare(&cluster, &[]).1, "differences"), ["b:w", "c:w"]);
    for (target, succeeds) in [(&[][..], false), (&["--to", "b"], true)] {
        let (code, out, err) = cluster.at("a", &[&["switchover", "--yes"], target].concat());
        assert_eq!(code == 0, succeeds, "{out}{err}");
        assert!(err.contains("differs in the rows of t.w"), "{out}{err}");
    }
    administer(&cluster, "b", "INSERT INTO t.w VALUES (2)");
    wait_for_event(&cluster, "a", "its data directory is saved in");
    cluster.until("no member differs from the new clone", |cluster| {
        findings(&stored(cluster), "differences").is_empty().then_some(())
    });
}
