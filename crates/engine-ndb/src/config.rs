//! The configuration of the management node and the data nodes. The module is pure.

use sempre_api::units::show_bytes;
use sempre_engine::member_settings::Parameters;
use sempre_model::ndb::{CHECKPOINT_INTERVAL_MS, DataNodeId, PARAMETER_PREFIX, Place};

/// The node ID of the management node.
pub const MANAGER_ID: usize = 49;
/// The node IDs of `ndb_restore` and other tools. NDB releases an ID only some time after its use.
pub const TOOL_IDS: std::ops::RangeInclusive<usize> = 61..=64;
/// The memory of an SQL node, and that of a data node without its configurable pools.
const BASE_MEMORY_BYTES: u64 = 1400 << 20;
/// An allowance for the buffers of each thread beyond the two of NDB's default.
const THREAD_MEMORY_BYTES: u64 = 64 << 20;
/// NDB's default of `NoOfFragmentLogParts`.
pub const DEFAULT_LOG_PARTS: u64 = 4;
/// NDB's default of `RedoBuffer`. Each part of the redo log has one.
const DEFAULT_REDO_BUFFER_BYTES: u64 = 32 << 20;
/// The largest ratio of the heartbeat intervals of two data nodes. A node excludes its neighbor after
/// four of its own intervals, so this leaves half of that time for delays.
const HEARTBEAT_RATIO_MAX: u64 = 2;
/// The parameter of that interval.
pub const HEARTBEAT: &str = "heartbeatintervaldbdb";

/// The defaults that parameters can override.
const DEFAULTS: [(&str, &str); 14] = [
    ("DataMemory", "256M"),
    ("SharedGlobalMemory", "128M"),
    ("DiskPageBufferMemory", "16M"),
    // A node is excluded after four to five intervals.
    ("HeartbeatIntervalDbDb", "400"),
    ("HeartbeatIntervalDbApi", "400"),
    // A transaction outlasts the detection of a failure, so it ends with the true cause.
    ("TransactionDeadlockDetectionTimeout", "3000"),
    // A stalled disk stops the checkpoints, while commits continue in memory.
    ("TimeBetweenGlobalCheckpointsTimeout", "10000"),
    // A data node that is cut off must exit before it accepts SQL nodes again, which it does after
    // 3 s. An SQL node that reached it would wait forever for its failure to be handled.
    ("ArbitrationTimeout", "2000"),
    // If that still happens, the restarted data node makes the SQL node reconnect after this time.
    ("RestartSubscriberConnectTimeout", "10000"),
    ("MaxNoOfTables", "1024"),
    ("MaxNoOfAttributes", "10000"),
    ("MaxNoOfOrderedIndexes", "2048"),
    ("MaxNoOfUniqueHashIndexes", "512"),
    ("MaxNoOfConcurrentOperations", "100000"),
];

/// The prefixes of the parameters on which the layout, the security or the safety depends.
const MANAGED: [&str; 17] = [
    "backupdatadir",
    "datadir",
    "dedicated",
    "diskless",
    "encryptedfilesystem",
    "executeoncomputer",
    "filesystempath",
    "hostname",
    "nodeid",
    "noofreplicas",
    "require",
    "serverport",
    "startnonodegroup",
    "startpartitioned",
    "stoponerror",
    "tcpbind",
    "useshm",
];

/// The parameters whose change would need a start without the node's files.
pub const FIXED: [&str; 6] = [
    "fragmentlogfilesize",
    "initfragmentlogfiles",
    "initiallogfilegroup",
    "initialtablespace",
    "nooffragmentlogfiles",
    "nooffragmentlogparts",
];

/// The parameters that give the size of the redo log.
pub const REDO_LOG: [&str; 3] =
    ["fragmentlogfilesize", "nooffragmentlogfiles", "nooffragmentlogparts"];

/// The parameters that give the number of threads.
pub const THREADS: [&str; 4] =
    ["automaticthreadconfig", "maxnoofexecutionthreads", "numcpus", "threadconfig"];

/// The node ID of the SQL node beside a data node.
pub fn sql_node_id(data_node: DataNodeId) -> usize {
    50 + data_node
}

/// Checks a parameter of the data nodes. `name` is in lower case, and has no prefix.
pub fn check_parameter(name: &str, value: &str) -> Result<(), String> {
    if name.is_empty() || !name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_') {
        return Err(format!(
            "`{name}` is not the name of a data node parameter, such as DataMemory"
        ));
    }
    if MANAGED.iter().any(|start| name.starts_with(start))
        || ["arbitration", "id", "nodegroup"].contains(&name)
    {
        return Err(format!(
            "`{name}` is managed by sempre, because the cluster's safety depends on it"
        ));
    }
    if value.is_empty() || value.contains(|it: char| it.is_control() || it == '#') {
        return Err(format!("the value of `{name}` must be one line of text without `#`"));
    }
    let is_decimal = bytes(value).is_some() && (value == "0" || !value.starts_with('0'));
    if name.ends_with("memory") && name != "lockpagesinmainmemory" && !is_decimal {
        return Err(format!("`{value}` is not a size, such as 512M or 4G"));
    }
    let is_interval = ["timebetweenglobalcheckpoints", HEARTBEAT].contains(&name);
    if is_interval && !(is_decimal && value.parse::<u64>().is_ok()) {
        return Err(format!("`{value}` is not a number of milliseconds"));
    }
    Ok(())
}

/// The risk of a value that [`check_parameter`] accepts.
pub fn risk(name: &str, value: &str) -> Option<&'static str> {
    if THREADS.contains(&name) {
        return Some(
            "existing tables keep their number of partitions, and may not use all threads",
        );
    }
    let is_raised = bytes(value).is_none_or(|it| it > size(&Parameters::new(), name));
    (name == "arbitrationtimeout" && is_raised).then_some(
        "with a value above the default, writes can hang after a short network partition",
    )
}

fn bytes(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit =
        ["", "K", "M", "G"].iter().position(|it| text[digits.len()..].eq_ignore_ascii_case(it))?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * unit))
}

/// The parameters of the data nodes, with the defaults.
fn of_data_nodes(parameters: &Parameters) -> Parameters {
    let mut all =
        Parameters::from_iter(DEFAULTS.map(|(name, value)| (name.to_lowercase(), value.into())));
    all.insert("timebetweenglobalcheckpoints".into(), CHECKPOINT_INTERVAL_MS.to_string());
    let own = parameters.iter().filter_map(|(name, value)| {
        Some((name.strip_prefix(PARAMETER_PREFIX)?.into(), value.clone()))
    });
    all.extend(own);
    all
}

/// The value of a numeric parameter, or 0 if only NDB has a default for it.
pub fn size(parameters: &Parameters, name: &str) -> u64 {
    of_data_nodes(parameters).get(name).and_then(|value| bytes(value)).unwrap_or(0)
}

/// The value of `DataMemory`.
pub fn data_memory_bytes(parameters: &Parameters) -> u64 {
    size(parameters, "datamemory")
}

/// The data memory that holds this much data. NDB keeps 5 % free, and a start needs some more.
pub fn memory_for(used_bytes: u64) -> u64 {
    used_bytes + used_bytes / 10
}

/// The value of `NoOfFragmentLogParts`.
pub fn log_parts(parameters: &Parameters) -> u64 {
    size(parameters, "nooffragmentlogparts").max(DEFAULT_LOG_PARTS)
}

/// Checks that a data node with the parameters `new` can join nodes that have the `others`.
pub fn check_heartbeat(others: &[&Parameters], new: &Parameters) -> Result<(), String> {
    let to = size(new, HEARTBEAT);
    let is_far = |from: &u64| to.max(*from) > to.min(*from).saturating_mul(HEARTBEAT_RATIO_MAX);
    // An earlier release has accepted notations that count as 0 here.
    let mut known = others.iter().map(|it| size(it, HEARTBEAT)).filter(|from| to.min(*from) > 0);
    known.find(is_far).map_or(Ok(()), |from| {
        Err(format!(
            "a data node with `ndbd.HeartbeatIntervalDbDb` = {to} and one with {from} could \
             declare each other dead; set a value from {} to {}, run `sempre restart --rolling`, \
             and repeat that",
            from.div_ceil(HEARTBEAT_RATIO_MAX),
            from.saturating_mul(HEARTBEAT_RATIO_MAX)
        ))
    })
}

/// The memory of a data node and an SQL node.
pub fn memory_needed(parameters: &Parameters) -> u64 {
    let pools = ["datamemory", "sharedglobalmemory", "diskpagebuffermemory", "transactionmemory"];
    let threads = size(parameters, "maxnoofexecutionthreads").saturating_sub(2);
    let redo_buffers = size(parameters, "redobuffer")
        .max(DEFAULT_REDO_BUFFER_BYTES)
        .saturating_mul(log_parts(parameters));
    let more = [
        threads.saturating_mul(THREAD_MEMORY_BYTES),
        redo_buffers - DEFAULT_LOG_PARTS * DEFAULT_REDO_BUFFER_BYTES,
    ];
    let sizes = pools.map(|name| size(parameters, name));
    sizes.into_iter().chain(more).fold(BASE_MEMORY_BYTES, u64::saturating_add)
}

/// Checks that a machine has the memory for a data node and an SQL node.
pub fn check_memory(parameters: &Parameters, machine_bytes: u64) -> Result<(), String> {
    let needed = memory_needed(parameters);
    match needed <= machine_bytes {
        true => Ok(()),
        false => Err(format!(
            "a data node and an SQL node need {} of memory, and the machine has {}; add memory, or \
             lower the parameter `ndbd.DataMemory` ({})",
            show_bytes(needed),
            show_bytes(machine_bytes),
            show_bytes(data_memory_bytes(parameters))
        )),
    }
}

/// The text of `config.ini`. Each node keeps its files in its working directory.
pub fn render(manager: &Place, data_nodes: &[Place], parameters: &Parameters) -> String {
    let mut text = format!(
        "# Written by sempre before each start. Change parameters with `sempre config edit`.\n\
         [tcp default]\nAllowUnresolvedHostnames=true\n[ndbd default]\nNoOfReplicas={}\nRequireTls=true\n",
        data_nodes.len().min(2)
    );
    text.extend(of_data_nodes(parameters).iter().map(|(name, value)| format!("{name}={value}\n")));
    text += &format!(
        "[ndb_mgmd]\nNodeId={MANAGER_ID}\nHostName={}\nPortNumber={}\nRequireTls=true\n",
        manager.host, manager.port
    );
    for (id, Place { host, port, .. }) in (1..).zip(data_nodes) {
        text += &format!("[ndbd]\nNodeId={id}\nHostName={host}\nServerPort={port}\n");
    }
    text.extend(
        (1..=4).map(|id| format!("[mysqld]\nNodeId={}\nDedicated=true\n", sql_node_id(id))),
    );
    text.extend(TOOL_IDS.map(|id| format!("[api]\nNodeId={id}\n")));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_cannot_add_lines_or_weaken_the_cluster() {
        assert_eq!(check_parameter("datamemory", "4G"), Ok(()));
        assert_eq!(check_parameter("arbitrationtimeout", "3000"), Ok(()));
        for (name, value) in [
            ("maxnooftables", "1\nRequireTls=0"),
            ("requiretls", "0"),
            ("arbitration", "Disabled"),
            ("a=b", "1"),
            ("datamemory", "4 GB"),
            ("datamemory", "99999999999999G"),
            ("timebetweenglobalcheckpoints", "2K"),
            ("heartbeatintervaldbdb", "0x1388"),
        ] {
            assert!(check_parameter(name, value).is_err(), "{name}={value}");
        }
    }

    #[test]
    fn longer_arbitration_is_a_risk() {
        assert!(risk("arbitrationtimeout", "7500").is_some());
        assert_eq!(risk("arbitrationtimeout", "2000"), None);
        assert_eq!(risk("datamemory", "4G"), None);
    }

    #[test]
    fn heartbeat_interval_is_at_most_doubled_or_halved() {
        let with = |ms: u64| Parameters::from([(format!("ndbd.{HEARTBEAT}"), ms.to_string())]);
        let (default, raised) = (Parameters::new(), with(800));
        for (ms, is_safe) in [(399, false), (400, true), (800, true), (801, false), (5000, false)] {
            assert_eq!(check_heartbeat(&[&default, &raised], &with(ms)).is_ok(), is_safe, "{ms}");
        }
        assert!(check_heartbeat(&[&with(5000)], &default).unwrap_err().contains("2500 to 10000"));
        assert_eq!(check_heartbeat(&[], &with(5000)), Ok(()));
    }

    #[test]
    fn memory_check_counts_the_data_memory() {
        let large = Parameters::from([("ndbd.datamemory".into(), "4g".into())]);
        assert_eq!(check_memory(&Parameters::new(), 2 << 30), Ok(()));
        assert!(check_memory(&Parameters::new(), 1 << 30).is_err());
        assert!(check_memory(&large, 5 << 30).is_err());
        assert_eq!(check_memory(&large, 6 << 30), Ok(()));
    }
}
