//! Commits that wait for an acknowledgement.

use crate::{
    common::{cluster::data, until},
    mariadb::rig::{MARIADB, Writer, administer, cluster, cluster_with, connect, has_rows, trust},
};
use sempre_model::Condition;
use tokio::{runtime::Runtime, task::JoinHandle};

/// The second commit group holds the lock of the binary log, so the primary cannot write another
/// transaction to request an acknowledgement.
#[test]
fn two_commit_groups_return_although_their_acknowledgements_are_lost() {
    let cluster = cluster(&MARIADB, &["a", "b", "c"]);
    let runtime = Runtime::new().unwrap();
    let (primary, trust) = (cluster.member("a"), trust(&cluster));
    let address = (primary.address.clone(), primary.port);
    let sessions = [1, 2].map(|id| (id, runtime.block_on(connect(&address, &trust)).unwrap()));

    // The receivers reconnect without semi-synchronous replication, and acknowledge nothing.
    for standby in ["b", "c"] {
        let reconnect = "STOP SLAVE IO_THREAD; SET GLOBAL rpl_semi_sync_slave_enabled = 0; START SLAVE IO_THREAD";
        administer(&cluster, standby, reconnect);
    }
    let position = || administer(&cluster, "a", "SELECT @@gtid_binlog_pos");
    let commits = sessions.map(|(id, mut session)| {
        let before = position();
        let insert = format!("INSERT INTO t.w VALUES ({id})");
        let commit = runtime.spawn(async move { session.run([insert]).await });
        until("the commit is logged", || (position() != before).then_some(()));
        commit
    });

    until("both commits return", || commits.iter().all(JoinHandle::is_finished).then_some(()));
    for commit in commits {
        runtime.block_on(commit).unwrap().unwrap();
    }
    let unacknowledged = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_no_tx'";
    assert!(administer(&cluster, "a", unacknowledged).trim().ends_with("\t0"));
}

#[test]
fn commits_that_no_connected_standby_acknowledges_are_reported() {
    let members = vec![data("a"), data("b"), data("c").tags("no_sync = true")];
    let mut cluster = cluster_with(&MARIADB, "standbys", members);
    cluster.ok(&["config", "set", "strict=true"]);
    let writer = Writer::only(&cluster, "a", 1);
    writer.until_written(10);
    cluster.stop("b");
    cluster.until_condition(Condition::StatementsBlocked, "a/commits");
    cluster.run("b");
    cluster.until_healthy();
    writer.until_written(10);
    has_rows(&cluster, "b", &writer.stop());
}
