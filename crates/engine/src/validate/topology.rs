//! Validation of a policy against a topology.

use sempre_model::{Engine, Policy, Topology};

/// The policy keys that have no effect on a replica set, with the reason.
const NOT_IN_REPLICA_SET: [(&[&str], &str); 5] = [
    (
        &["durability", "sync_count", "sync_spares", "sync_across_zones"],
        "a write waits for a majority of the replica set, unless its client asks for less",
    ),
    (
        &["fast_promotion", "on_crash", "write_anywhere", "agent_restart_ms"],
        "a replica set elects its one primary by its own votes, without a lease",
    ),
    (
        &["max_lag_bytes", "switchover_max_lag_bytes", "route_max_lag_bytes"],
        "the lag of a replica set is measured in time, and its limit is 10 s",
    ),
    (&["slot_max_wal_bytes"], "the size of the oplog is a parameter of the database"),
    (&["client_tls", "route_tls"], "the servers always offer TLS, and routing passes it through"),
];

/// The same for an NDB Cluster.
const NOT_IN_NDB: [(&[&str], &str); 5] = [
    (
        &["durability", "strict", "sync_count", "sync_spares", "sync_across_zones"],
        "an NDB commit waits for the running data nodes of its node groups",
    ),
    (
        &["fast_promotion", "on_crash", "agent_restart_ms"],
        "every SQL node has all commits, so clients move to another one without a promotion",
    ),
    (&["compare_interval_ms", "compare_schedule"], "all SQL nodes read the same data nodes"),
    (
        &["max_lag_bytes", "switchover_max_lag_bytes", "route_max_lag_bytes", "slot_max_wal_bytes"],
        "the SQL nodes have no replication log, and no lag",
    ),
    (
        &["backup_rpo_ms", "archive_flush_interval_ms", "recover_from_backup"],
        "the log of an NDB Cluster is not archived",
    ),
];

/// Why the engine cannot run in this topology with this policy.
pub fn unsupported_topology(engine: Engine, topology: Topology, policy: &Policy) -> Option<String> {
    match engine.topology_for(topology) {
        Topology::Standbys => {
            let why = "`write_anywhere`: only the members of a group can all accept writes";
            policy.write_anywhere.then(|| why.into())
        }
        Topology::Group if !engine.capabilities().group => {
            Some(format!("`--topology group`: {} has no group replication", engine.name()))
        }
        Topology::Group => unsupported_in_group(policy).map(str::to_owned),
        Topology::ReplicaSet => first_ineffective(&NOT_IN_REPLICA_SET, policy),
        Topology::Ndb if !engine.default_topology().has_separate_nodes() => {
            Some("`--topology ndb` needs `--engine mysql`".into())
        }
        Topology::Ndb => first_ineffective(&NOT_IN_NDB, policy),
    }
}

fn first_ineffective(table: &[(&[&str], &str)], policy: &Policy) -> Option<String> {
    policy.changed_keys().find_map(|key| {
        let (_, why) = table.iter().find(|(keys, _)| keys.contains(&key.name))?;
        Some(format!("`{}`: {why}", key.name))
    })
}

fn unsupported_in_group(policy: &Policy) -> Option<&'static str> {
    let default = Policy::default();
    if policy.durability != default.durability || policy.strict || policy.fast_promotion {
        Some(
            "`durability`, `strict`, `fast_promotion`: all members of a group receive a commit before it is acknowledged",
        )
    } else if policy.sync_across_zones {
        Some("`sync_across_zones`: a commit in a group waits for the group, in all zones")
    } else {
        let why = "`on_crash`: a group always continues without a member that crashed";
        (policy.on_crash != default.on_crash).then_some(why)
    }
}
