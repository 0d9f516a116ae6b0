//! The reason for each setting that an adoption changes, on every engine.

/// The names of settings, and why they change. A name that ends with `*` is a prefix. The first row
/// that has a name applies.
const REASONS: &[(&str, &str)] = &[
    // Several engines.
    (
        "fsync full_page_writes sync_binlog sync_relay_log innodb_flush_log_at_trx_commit writeConcernMajorityJournalDefault",
        "acknowledged commits must survive a power failure",
    ),
    (
        "synchronous_commit synchronous_standby_names rpl_semi_sync_*",
        "a commit waits for the standbys of the sync set",
    ),
    (
        "listen_addresses bind_address networking skip_networking net.bindIp net.bindIpAll net.ipv6",
        "the other members connect to this member's addresses",
    ),
    ("port net.port", "the config file sets it in `[ports] database`"),
    (
        "ssl ssl_* skip_ssl net.tls.* net.ssl.*",
        "members encrypt their traffic, and verify each other",
    ),
    (
        "log_destination log_error systemLog.*",
        "the agent reads the server's log to report why it failed",
    ),
    ("pid_file processManagement.*", "the guard runs the server, so that it can fence it"),
    // PostgreSQL.
    ("cluster_name", "it names the member in the server's processes"),
    (
        "hba_file ident_file",
        "the agent adds the rules for its roles, and new members copy the rest",
    ),
    ("hot_standby", "the agent queries each standby"),
    (
        "hot_standby_feedback sync_replication_slots synchronized_standby_slots",
        "logical slots must survive a failover",
    ),
    ("max_replication_slots max_wal_senders wal_level", "each standby and clone streams WAL"),
    ("max_slot_wal_keep_size", "the slot of a member that is away must not fill the disk"),
    (
        "primary_conninfo primary_slot_name promote_trigger_file recovery_target* recovery_min_apply_delay",
        "the agent decides which server a standby follows, and when it is promoted",
    ),
    ("restart_after_crash", "the cluster decides between a restart and a failover"),
    ("unix_socket_directories", "the agent connects through a private socket"),
    ("wal_keep_size", "a standby that has no slot yet needs the WAL since its clone"),
    ("wal_log_hints", "pg_rewind needs it to rejoin a former primary"),
    ("wal_receiver_status_interval", "the agent judges a standby by the age of its last reply"),
    (
        "wal_receiver_timeout wal_retrieve_retry_interval slave_net_timeout replica_net_timeout setParameter.oplog*",
        "a standby must soon replace a dead connection to its primary",
    ),
    // MariaDB and MySQL.
    (
        "log_bin log_basename log_slave_updates log_replica_updates relay_log",
        "each member needs the whole binary log to become the primary, and the agent finds the logs by name",
    ),
    ("binlog_format", "a statement can have another effect on another member"),
    (
        "binlog_expire_logs_seconds max_binlog_size binlog_row_event_max_size",
        "the binary log is new, and must neither fill the disk nor delay the standbys",
    ),
    ("slave_connections_needed_for_purge", "the binary logs of a standby must expire too"),
    (
        "log_bin_trust_function_creators",
        "with a binary log, only a superuser could otherwise create functions and triggers",
    ),
    (
        "gtid_* enforce_gtid_consistency server_id binlog_order_commits replica_preserve_commit_order slave_preserve_commit_order",
        "a failover compares the members by their GTIDs",
    ),
    (
        "binlog_do_* binlog_ignore_* replicate_* replica_skip_errors slave_skip_errors",
        "every member must have all data",
    ),
    (
        "encrypt_binlog relay_log_recovery",
        "the relay logs of a crashed standby may hold acknowledged commits, which the agent recovers",
    ),
    (
        "slave_parallel_* replica_parallel_*",
        "a standby that applies with fewer threads may never catch up",
    ),
    (
        "skip_slave_start skip_replica_start slave_start replica_start init_rpl_role",
        "a server replicates only after the agent has checked its history",
    ),
    ("read_only super_read_only offline_mode", "the agent decides which member takes writes"),
    (
        "skip_name_resolve",
        "a DNS outage must not block the logins of standbys; it stays off if an account has a host name",
    ),
    ("plugin_load_add", "replication, clones and routing need these plugins"),
    ("proxy_protocol_networks", "the routers pass on the addresses of their clients"),
    (
        "persisted_globals_load",
        "values of SET PERSIST become cluster parameters, which all members get",
    ),
    ("mysqlx", "the X Protocol is not routed, so its clients would stay on a former primary"),
    (
        "tmpdir",
        "a starting server deletes temporary files, so members must not share the directory",
    ),
    (
        "init_file plugin_dir chroot",
        "it names a path of this machine, which the other members may lack",
    ),
    (
        "character_set_server secure_file_priv tcp_keepalive_*",
        "the server's value is not known, or names a directory that does not exist",
    ),
    (
        "wsrep_* group_replication_* innodb_autoinc_lock_mode report_host",
        "the agents form and repair the group",
    ),
    // MongoDB.
    ("replication.replSet*", "every cluster is a replica set"),
    ("security.*", "members and agents authenticate with the cluster's key"),
    (
        "net.maxIncomingConnectionsOverride",
        "the agent must connect when clients use all connections",
    ),
    (
        "setParameter.enableLocalhostAuthBypass",
        "a client of a local router could otherwise create the first user",
    ),
    (
        "setParameter.shutdownTimeoutMillisForSignaledShutdown",
        "a server that is stopped must not delay the failover",
    ),
    ("setParameter.initialSyncSourceReadPreference", "a new member copies the data in its zone"),
    ("settings.*", "the set must detect a failure and elect a primary within seconds"),
];

/// Why an adoption changes this setting.
pub(super) fn of(name: &str) -> &'static str {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    };
    let row = REASONS.iter().find(|(names, _)| names.split(' ').any(matches));
    row.map_or("the cluster cannot have this setting as a parameter", |(_, reason)| *reason)
}
