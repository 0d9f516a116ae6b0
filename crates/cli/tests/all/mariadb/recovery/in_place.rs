//! In-place restores.

use super::fixture::Setup;
use crate::{
    common::{held::Held, told},
    mariadb::rig::{Writer, has_rows},
    scenario::database::Rows,
};
use std::{fs, path::Path};

const ALL: [&str; 3] = ["a", "b", "c"];

/// Undoes a `DELETE`. The member that is down meanwhile has the later transactions, and returns
/// after a power failure of all members.
pub fn while_a_member_is_down(mut setup: Setup) {
    setup.sql("INSERT INTO t.w VALUES (1), (2)");
    let gtid = setup.insert(3);
    setup.sql("DELETE FROM t.w WHERE id < 3");
    (100..110).for_each(|row| drop(setup.insert(row)));
    let discarded = setup.rows();
    setup.all_have(&ALL, &discarded);
    setup.archived();
    setup.cluster.kill_members(&["c"]);
    setup.cluster.until_silent("c");

    setup.cluster.fails(
        "a",
        &["restore", "--in-place", "--yes", "--to-gtid", "0-9-9"],
        "has no transaction",
    );
    let result = setup.restore_in_place(&["--to-gtid", &gtid, "--member", "b"]);
    assert_eq!((setup.primary().as_str(), setup.rows()), ("b", [1, 2, 3].into()));
    assert_eq!(setup.cluster.last_change()["cause"], "restored_in_place");
    // These transactions have the sequence numbers of discarded ones.
    (4..7).for_each(|row| drop(setup.insert(row)));
    let kept: Rows = (1..7).collect();
    setup.all_have(&["a"], &kept);

    setup.cluster.kill_members(&["a", "b"]);
    for member in ["c", "a", "b"] {
        setup.cluster.run(member);
    }
    setup.until_streaming();
    setup.all_have(&ALL, &kept);

    // The backup from before the restore leads to the new history, and so does a new one.
    setup.archived();
    assert_eq!(setup.restored_rows(&[]), kept);
    setup.cluster.ok(&["backup", "run"]);
    setup.insert(7);
    setup.archived();
    setup.cluster.kill_members(&ALL);
    assert_eq!(setup.restored_rows(&[]), (1..8).collect());
    let previous = result["previous_timeline"].to_string();
    assert_eq!(setup.restored_rows(&["--timeline", &previous]), discarded);
}

/// A restore fails on a damaged repository, and another is cancelled after its member was killed.
/// Clients write throughout.
pub fn fails_and_is_cancelled(mut setup: Setup) {
    let writer = Writer::direct(&setup.cluster, 0);
    writer.until_written(20);
    let words = ["restore", "--in-place", "--yes", "--to-backup", "--member", "c"];
    let (packs, away) = (setup.repository().join("packs"), setup.outside.path().join("packs"));
    let rename = |from: &Path, to: &Path| fs::rename(from, to).unwrap();
    rename(&packs, &away);
    setup.cluster.fails("a", &words, "c is not restored in place");
    rename(&away, &packs);
    setup.until_streaming();

    let held = Held::packs(&setup.repository());
    let mut waiting = setup.cluster.member("a").command();
    let waiting = waiting.args(words).stderr(std::process::Stdio::piped()).spawn().unwrap();
    setup.cluster.until("c restores", |cluster| {
        let status = cluster.status()?;
        status["members"][2]["busy"].as_str()?.starts_with("restoring").then_some(())
    });
    setup.cluster.kill_members(&["c"]);
    drop(held);
    setup.cluster.ok(&["restore", "--in-place", "--cancel", "--yes"]);
    let (code, _, error) = told(waiting.wait_with_output().unwrap());
    assert!(code != 0 && error.contains("cancelled the restore"), "{error}");
    setup.cluster.run("c");
    setup.until_streaming();
    writer.until_written(20);
    let written = writer.stop();
    assert_eq!(setup.primary(), "a");
    ALL.iter().for_each(|member| has_rows(&setup.cluster, member, &written));

    setup.cluster.ok(&["reinit", "c", "--from-backup", "--yes"]);
    setup.cluster.until_event("MB fetched");
    setup.until_streaming();
    setup.all_have(&ALL, &setup.rows());
}

/// The only member is restored to a backup with older passwords, and the restore is undone.
pub fn single_member(setup: Setup) {
    let gtid = setup.insert(1);
    if !setup.is_group {
        setup.cluster.ok(&["rotate", "--yes"]);
    }
    setup.insert(2);
    setup.archived();
    let result = setup.restore_in_place(&["--to-gtid", &gtid]);
    setup.insert(3);
    assert_eq!(setup.rows(), [1, 3].into());
    setup.until_archive_leaves(&result["previous_timeline"]);
    setup.archived();
    let previous = result["previous_timeline"].to_string();
    let result = setup.restore_in_place(&["--to-latest", "--timeline", &previous]);
    setup.insert(4);
    setup.until_archive_leaves(&result["previous_timeline"]);
    // The newest timeline does not lead to these data.
    setup.archived_after_gap(true);
    assert_eq!((setup.rows(), setup.restored_rows(&[])), ([1, 2, 4].into(), [1, 2, 4].into()));
}
