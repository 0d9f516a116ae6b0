//! The agent's own access to its server.

use super::{count_events, wait_for_event, wait_for_value};
use crate::{
    common::{cluster::Cluster, conditions::warning, until},
    mariadb::rig::{administer, connect, trust},
};
use sempre_model::Condition;
use tokio::runtime::Runtime;

pub fn accounts_are_repaired(cluster: &Cluster) {
    let changes = [
        "ALTER USER sempre@localhost IDENTIFIED BY 'other'",
        "ALTER USER sempre@localhost ACCOUNT LOCK",
        "ALTER USER sempre@localhost PASSWORD EXPIRE",
        "REVOKE RELOAD ON *.* FROM sempre@localhost",
        "DROP USER sempre@localhost",
    ];
    for change in changes {
        let repairs = |member| count_events(cluster, member, "the account `sempre`");
        let before = ["a", "b"].map(repairs);
        // The statement is replicated, so it breaks the standby's account too.
        administer(cluster, "a", change);
        until(&format!("`{change}` is undone"), || {
            (repairs("a") > before[0] && repairs("b") > before[1]).then_some(())
        });
    }

    administer(cluster, "a", "ALTER USER sempre_sync_b@'%' IDENTIFIED BY 'other'");
    wait_for_event(cluster, "a", "restored: sempre_sync_b");
    administer(cluster, "a", "DROP USER sempre_sync_a@'%'");
    wait_for_event(cluster, "b", "sempre_sync_a");
    cluster.until_healthy();
}

/// Clients use every connection of the primary while its agent restarts and while it is demoted.
pub fn exhausted_connections_cause_no_failover(cluster: &mut Cluster, primary: &str, other: &str) {
    cluster.ok(&["config", "set", "postgresql.max_connections=20"]);
    wait_for_value(cluster, primary, "SELECT @@global.max_connections", "20");
    let generation = cluster.until_healthy()["generation"].as_u64().unwrap();
    let runtime = Runtime::new().unwrap();
    let address = (cluster.member(primary).address.clone(), cluster.member(primary).port);
    let trust = trust(cluster);
    let mut crowd = Vec::new();
    let mut fill = || {
        until("the server refuses clients", || {
            loop {
                match runtime.block_on(connect(&address, &trust)) {
                    Ok(session) => crowd.push(session),
                    Err(error) => return error.to_string().contains("1040").then_some(()),
                }
            }
        });
    };
    fill();
    cluster
        .until_condition(Condition::ConnectionsNearlyExhausted, "connections are nearly exhausted");

    cluster.kill_agent(primary);
    fill();
    cluster.run(primary);
    until("the new agent has logged in", || {
        let status = cluster.status_at(primary)?;
        warning(&status, Condition::ConnectionsNearlyExhausted, &format!("on {primary}")).map(drop)
    });
    cluster.switchover(&["--to", other]);
    assert_eq!(cluster.primary_is(other)["generation"], generation + 1);
    assert_eq!(cluster.last_change()["cause"], "switchover");
}
