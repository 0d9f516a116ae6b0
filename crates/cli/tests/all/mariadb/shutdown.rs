//! The ends of the agent's sessions and of a server, as the server's log shows them.

use crate::{
    common::cluster::Cluster,
    mariadb::{
        operations::wait_for_value,
        rig::{MARIADB, administer, cluster, mysql},
    },
};

fn server_log(cluster: &Cluster, member: &str, file: &str) -> String {
    std::fs::read_to_string(cluster.member(member).dir.join("log").join(file)).unwrap()
}

#[test]
fn mariadb_logs_no_aborted_connection_of_the_agent() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    cluster.switchover(&["--to", "b"]);
    cluster.until_healthy();
    // The server ends the sessions of `a` when it shuts down.
    let log = server_log(&cluster, "b", "mariadb.log");
    let aborted = log.lines().filter(|line| line.contains("Aborted connection"));
    let of_agent = aborted.filter(|line| line.contains("user: 'sempre'")).collect::<Vec<_>>();
    assert!(of_agent.is_empty(), "{of_agent:#?}");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_is_shut_down_cleanly_for_a_restart_that_holds_up_no_standby() {
    let cluster = cluster(&mysql(), &["a", "b"]);
    let restart = |cluster: &Cluster, member| {
        let shutdowns =
            || server_log(cluster, member, "mysql.log").matches("Shutdown complete").count();
        let before = shutdowns();
        cluster.ok(&["restart", member]);
        assert_eq!(shutdowns(), before + 1, "{member}");
    };
    restart(&cluster, "b");
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    wait_for_value(&cluster, "b", "SELECT COUNT(*) FROM t.w", "1");
    drop(cluster);

    let alone = self::cluster(&mysql(), &["a"]);
    restart(&alone, "a");
    administer(&alone, "a", "INSERT INTO t.w VALUES (1)");
}
