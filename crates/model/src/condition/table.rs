//! The table of conditions.
//!
//! An entry has the explanation, the ID, the severity, and the remedies in the order in which an
//! operator should try them. A released ID never changes and is never used for something else.

use super::{
    Remedy::{self, Discard, Reinit, Run, Wait},
    Severity,
};

macro_rules! conditions {
    ($($area:literal {
        $($(#[doc = $line:literal])+ $name:ident = $id:literal, $severity:ident $(, $remedy:expr)*;)+
    })+) => {
        /// A kind of problem that the status reports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Condition {
            $($($(#[doc = $line])+ $name,)+)+
        }

        impl Condition {
            /// All conditions, by area.
            pub const ALL: &[Self] = &[$($(Self::$name,)+)+];
        }

        const TABLE: &[Entry] = &[$($(Entry {
            area: $area,
            id: $id,
            severity: Severity::$severity,
            explanation: concat!($($line),+),
            remedies: &[$($remedy),*],
        },)+)+];
    };
}

struct Entry {
    area: &'static str,
    id: &'static str,
    severity: Severity,
    explanation: &'static str,
    remedies: &'static [Remedy],
}

impl Condition {
    /// The stable ID.
    pub fn id(self) -> &'static str {
        TABLE[self as usize].id
    }

    /// The part of the product that it concerns.
    pub fn area(self) -> &'static str {
        TABLE[self as usize].area
    }

    /// How urgent it is.
    pub fn severity(self) -> Severity {
        TABLE[self as usize].severity
    }

    /// What it means.
    pub fn explanation(self) -> &'static str {
        TABLE[self as usize].explanation.trim_start()
    }

    /// The steps that its advice can name. Those that discard data come last.
    pub fn remedies(self) -> &'static [Remedy] {
        TABLE[self as usize].remedies
    }
}

conditions! {
    "The cluster" {
        /// This member has no cluster state. It has neither founded a cluster nor joined one.
        NotInitialized = "not_initialized", Warning, Run("init"), Run("join");
        /// The member does not reach a majority of the voters. No failover is possible, and the
        /// primary's lease runs out.
        NoQuorum = "no_quorum", Critical, Discard("recover");
        /// The first member creates or adopts its data directory. The cluster has no primary until
        /// then.
        Forming = "forming", Info, Wait;
        /// The primary is being replaced. A standby is promoted once enough members of the sync set
        /// are fenced.
        NoPrimary = "no_primary", Critical, Wait, Discard("failover"), Discard("restore");
        /// A standby is being promoted. It accepts clients once the sync set has caught up with it.
        Promoting = "promoting", Critical, Wait;
        /// The primary has no confirmed lease. It renews the lease, or a failover follows.
        NoLease = "no_lease", Critical, Wait;
        /// The database of the primary is down or starts again, and no other member replaces it. In
        /// a replica set, the primary is unreachable, has stepped down, or hears no majority.
        PrimaryNotServing = "primary_not_serving", Critical, Wait;
        /// The primary runs, but no standby replicates from it. The usual cause is a firewall that
        /// closes its database port.
        PrimaryUnreachable = "primary_unreachable", Warning;
        /// A switchover waits for its scheduled time.
        SwitchoverScheduled = "switchover_scheduled", Info, Run("switchover");
        /// A switchover waits until its target has caught up.
        SwitchoverPending = "switchover_pending", Info, Wait, Run("switchover");
        /// The primary is being demoted for a switchover. The routers hold new transactions.
        SwitchoverRunning = "switchover_running", Info, Wait;
        /// The databases are stopped while the members convert their data to a new major version.
        /// They then start with that version. The primary stays the same.
        UpgradeRunning = "upgrade_running", Warning, Wait;
        /// An in-place restore returns the cluster to a recovery target.
        RestoreRunning = "restore_running", Warning, Wait, Run("restore");
        /// A rotation of passwords or certificates has begun and has not finished.
        RotationUnfinished = "rotation_unfinished", Info, Run("rotate"), Run("site remove");
        /// An operator has paused automatic failover and the scheduled jobs.
        Paused = "paused", Warning, Run("resume");
        /// The cluster is in maintenance mode. Agents may be stopped, and no member is promoted.
        Maintenance = "maintenance", Warning, Run("maintenance off");
        /// An agent was stopped while the primary kept running. No failover is possible until that
        /// agent runs again.
        LeaseHeld = "lease_held", Warning, Discard("maintenance off");
        /// The reachable members have older data than the cluster has acknowledged, as after a
        /// return to a snapshot. Writes are refused.
        DataWentBack = "data_went_back", Critical,
            Run("maintenance off"), Run("resume"),
            Discard("site failover"), Discard("restore"), Discard("failover");
        /// The member has commits that the primary has lost. It is not repaired, so that they can
        /// be copied from it.
        MemberAhead = "member_ahead", Critical;
    }
    "Durability and voters" {
        /// `strict` is set, and too few synchronous standbys are available. Commits wait.
        WritesBlocked = "writes_blocked", Critical, Run("config set");
        /// Commits wait for no standby. The loss of the primary's disk can lose acknowledged
        /// commits.
        NoSynchronousStandby = "no_synchronous_standby", Warning;
        /// Commits wait for fewer standbys than `sync_count` requires.
        TooFewSynchronousStandbys = "too_few_synchronous_standbys", Warning;
        /// The sync set lacks a spare. Another failure can stall writes briefly.
        SyncSetIncomplete = "sync_set_incomplete", Warning;
        /// The primary has not yet applied the sync set of the cluster state.
        SyncSetChanging = "sync_set_changing", Warning;
        /// `sync_across_zones` is set, but standbys in the primary's zone can acknowledge a commit
        /// alone.
        SyncSetInOneZone = "sync_set_in_one_zone", Warning;
        /// No member in `preferred_zone` can become the primary.
        PreferredZoneUnusable = "preferred_zone_unusable", Warning, Run("config set");
        /// `preferred_member` names no member that can become the primary.
        PreferredMemberUnusable = "preferred_member_unusable", Warning, Run("config set");
        /// The cluster has two voters and cannot use a tie-breaker. The loss of either stops
        /// writes.
        TwoVoters = "two_voters", Warning;
        /// The cluster has two voters and no tie-breaker. The loss of either stops writes.
        TieBreakerMissing = "tie_breaker_missing", Warning, Run("tie-breaker set");
        /// A third member has joined but does not vote yet. The tie-breaker is not used meanwhile.
        TieBreakerUnused = "tie_breaker_unused", Warning;
        /// The member cannot use the store of the tie-breaker, so it cannot continue alone.
        TieBreakerFailing = "tie_breaker_failing", Warning, Run("backup credentials");
        /// The member has lost the other voter, and may not continue alone.
        TieBreakerWaiting = "tie_breaker_waiting", Critical,
            Run("resume"), Discard("maintenance off"), Discard("failover"), Discard("recover");
        /// The member has won the tie-breaker and is the only voter. No member takes over if it
        /// fails.
        OnlyVoter = "only_voter", Warning;
    }
    "Members" {
        /// No heartbeat arrives from the member. Its host, its agent or every network path to it is
        /// down.
        MemberSilent = "member_silent", Warning;
        /// No heartbeat arrives from the member on one of its network paths.
        NetworkPathDown = "network_path_down", Warning;
        /// A member or a standalone router cannot open a connection to a port of the member's
        /// database or arbiter, although its agent answers at that address. The usual cause is a
        /// firewall. Existing connections may still work. A closed database port makes the member
        /// a poor primary, unless another network reaches it.
        PortUnreachable = "port_unreachable", Warning;
        /// A host name of the member resolves to a loopback address, which other machines cannot
        /// reach.
        LoopbackAddress = "loopback_address", Warning;
        /// The member runs a release of sempre before 0.4.0. The other members refuse it until it is
        /// upgraded.
        AgentTooOld = "agent_too_old", Warning;
        /// A second machine started with a copy of the member directory, and was refused.
        DuplicateMember = "duplicate_member", Warning;
        /// Another server replicated with a copy of the member's settings.
        DuplicateReplica = "duplicate_replica", Warning;
        /// The member's certificate expires within a week. Automatic renewal should have replaced
        /// it.
        CertificateExpiring = "certificate_expiring", Warning;
        /// The member's certificate has expired, so the other members refuse its connections.
        CertificateExpired = "certificate_expired", Critical;
        /// The certificate that the administrator gave the member's database has expired or is not
        /// valid yet, or the server would reject its key file.
        DatabaseCertificateInvalid = "database_certificate_invalid", Warning;
        /// A viewer's token expires soon. A standalone router may depend on it.
        TokenExpiring = "token_expiring", Warning, Run("access remove");
        /// A viewer's token has expired. A standalone router with that token admits no remote
        /// client.
        TokenExpired = "token_expired", Warning, Run("access remove");
        /// A test write on one of the member's file systems failed or took too long, or the file
        /// system is full. A primary gives way if a standby has sound disks, and stays otherwise.
        DiskFailing = "disk_failing", Critical;
        /// A file system of the member has little free space, or few free inodes.
        DiskNearlyFull = "disk_nearly_full", Warning;
        /// A file system of the member fills steadily, and will be full within a day.
        DiskFilling = "disk_filling", Warning;
        /// Test writes on a file system of the member persistently take much longer than on the
        /// other members. This causes no failover.
        DiskSlow = "disk_slow", Warning;
        /// A job of the member's agent fails repeatedly. The agent keeps trying.
        JobFailing = "job_failing", Warning;
        /// A hook failed on the member. It is not repeated.
        HookFailed = "hook_failed", Warning, Run("reload");
        /// The receiver of a webhook does not accept notifications.
        WebhookFailing = "webhook_failing", Warning, Run("webhook add");
        /// The member has a tag that has no effect with this engine.
        TagUnused = "tag_unused", Warning;
        /// A restart of the member waits for its scheduled time.
        RestartScheduled = "restart_scheduled", Info, Run("restart");
        /// An operator has requested a restart of the member's database.
        RestartPending = "restart_pending", Info, Wait;
        /// A new clone of the member was requested, or its old data wait for the end of one.
        ReinitPending = "reinit_pending", Info, Run("operations");
        /// The member keeps transactions that a failover discarded. They are old or large, or will
        /// soon be removed.
        SalvageKept = "salvage_kept", Warning;
        /// The member could not move rolled-back writes to its salvage directory.
        SalvageFailed = "salvage_failed", Warning;
    }
    "Databases" {
        /// The member's database has crashed, hangs, is stopping or is stopped. The agent restarts it
        /// unless the cluster is paused.
        DatabaseDown = "database_down", Warning,
            Wait, Run("maintenance off"), Run("resume"), Run("restart");
        /// The member's database exits with an error when it is started.
        DatabaseDoesNotStart = "database_does_not_start", Warning, Run("restart"), Reinit;
        /// The member's database starts, and exits shortly afterwards, again and again. The warning
        /// quotes its log. MongoDB does that if it cannot roll back the writes that only this member
        /// has, for example because they span more than `rollbackTimeLimitSecs`.
        DatabaseKeepsExiting = "database_keeps_exiting", Warning, Reinit;
        /// No member has a data directory, so neither a restart nor a failover is possible.
        DataMissing = "data_missing", Critical, Discard("restore");
        /// The primary runs, but a new client cannot log in and write.
        NotWritable = "not_writable", Critical;
        /// Statements have waited 10 s for `LOCK TABLES`, a backup lock, or the metadata lock of a
        /// transaction. Other statements can write.
        StatementsBlocked = "statements_blocked", Warning;
        /// The agent cannot log in to its database, so the member cannot be fenced or promoted.
        DatabaseLoginFails = "database_login_fails", Warning;
        /// The agent's checks of its database do not complete. Other warnings about the member may
        /// be old or missing.
        ChecksStalled = "checks_stalled", Warning;
        /// The agent cannot check or restore the accounts and settings that sempre needs.
        AccountRepairFailed = "account_repair_failed", Warning;
        /// The member's database has few free connections.
        ConnectionsNearlyExhausted = "connections_nearly_exhausted", Warning, Run("config edit");
        /// A Unix socket that local programs used before the adoption does not exist.
        SocketMissing = "socket_missing", Warning, Run("restart");
        /// Changed parameters take effect only after a restart of the member's database.
        RestartNeeded = "restart_needed", Warning, Run("restart");
        /// The programs of the member's database were replaced, usually by a package upgrade. The
        /// server runs the old version until it is restarted.
        ProgramsReplaced = "programs_replaced", Warning,
            Run("maintenance off"), Run("resume"), Run("restart");
        /// The programs of a standby were replaced, and its running server cannot load the new
        /// library for replication. The agent restarts it unless the cluster is paused.
        ProgramsIncompatible = "programs_incompatible", Warning, Wait, Run("restart");
        /// The member's database did not start with the current configuration. It runs with the
        /// last one that worked.
        ConfigurationRejected = "configuration_rejected", Warning, Run("config edit");
        /// The member's database has refused a parameter of the cluster.
        ParameterRefused = "parameter_refused", Warning, Run("config edit");
        /// `ALTER SYSTEM` or `SET GLOBAL` overrides a parameter of the cluster on one member.
        ParameterOverridden = "parameter_overridden", Warning, Run("config edit");
        /// The members run different versions of the database.
        DatabaseVersionsDiffer = "database_versions_differ", Warning, Run("restart");
        /// The members have different versions of a collation library, so an index can miss rows
        /// after a failover.
        CollationsDiffer = "collations_differ", Warning;
        /// The member lacks extensions or plugins that another member has.
        ExtensionsMissing = "extensions_missing", Warning;
        /// The program of the member's database, a preloaded library, or that of an installed
        /// extension, plugin or component, is missing or broken, or lacks a library that it depends
        /// on.
        LibraryDoesNotLoad = "library_does_not_load", Warning;
    }
    "Replication" {
        /// The standby receives no changes. The agent reconnects, rewinds or clones it.
        NotReplicating = "not_replicating", Warning, Wait, Reinit;
        /// The member was the primary and has not rejoined yet. It receives no routed clients and
        /// cannot commit.
        FormerPrimary = "former_primary", Warning;
        /// The standby receives changes more slowly than the primary writes them.
        ReceiveLag = "receive_lag", Warning;
        /// The standby replays changes too slowly, or a query blocks its replay.
        ReplayLag = "replay_lag", Warning;
        /// An operator or the server has paused replay on the standby. On that server, run
        /// `SELECT pg_wal_replay_resume()`, or `START REPLICA SQL_THREAD` for MariaDB and MySQL.
        ReplayPaused = "replay_paused", Warning;
        /// The standby does not replicate from the member that its tag `replicate_from` names.
        UpstreamUnused = "upstream_unused", Warning, Wait;
        /// The primary retains much log for a member that does not receive it.
        LogRetained = "log_retained", Warning, Discard("remove");
        /// The member lacks more WAL than its slot may retain. It will need a repository or a new
        /// clone.
        LogBeyondLimit = "log_beyond_limit", Warning, Discard("remove");
        /// A replica that is not a member streams from the member. A failover disregards it.
        ForeignReplica = "foreign_replica", Warning;
        /// A replica that is not a member could acknowledge commits, and was disconnected.
        ForeignReplicaStopped = "foreign_replica_stopped", Warning;
        /// A MariaDB or MySQL replica that is not a member has the server ID of the present primary
        /// or of a later one. It can skip the transactions of that primary without an error.
        ReplicaServerId = "replica_server_id", Warning;
        /// Only one server has the contents of some objects. They are missing after a change of
        /// primary.
        UnreplicatedObjects = "unreplicated_objects", Warning;
        /// A comparison found that the member's data are damaged or differ from those of the
        /// primary.
        DataDiffers = "data_differs", Critical, Run("compare"), Reinit;
        /// PostgreSQL has logged a read beyond the end of a table's or index's file in the last 24
        /// hours, and the file is still that short.
        DataFileShort = "data_file_short", Critical, Run("compare");
        /// The last scheduled comparison could not read a member or a table. Or a Galera member may
        /// have changes that were not replicated, and no comparison has ended since.
        ComparisonIncomplete = "comparison_incomplete", Warning, Run("compare");
        /// Pages of the member's database fail their checksum or cannot be read. sempre repairs them
        /// in place if it can, and otherwise clones the member. If every data member has damage that
        /// cannot be repaired, sempre changes nothing, and only a backup has the data.
        DamagedPages = "damaged_pages", Critical, Wait, Run("maintenance off"), Run("resume"),
            Run("restore"), Reinit, Discard("failover"), Discard("restore --in-place"),
            Discard("init --from-backup");
        /// The member's scrub has not advanced for a minute. It continues when the cause is gone.
        ScrubFailing = "scrub_failing", Warning;
        /// The member's scrub began more than two weeks ago, and has not ended.
        ScrubOverdue = "scrub_overdue", Warning, Run("config set"), Run("scrub");
    }
    "Virtual IPs" {
        /// No member is known to hold the virtual IP.
        VirtualIpUnassigned = "virtual_ip_unassigned", Critical;
        /// Only the current holder can hold the virtual IP.
        VirtualIpWithoutStandby = "virtual_ip_without_standby", Warning;
        /// The member could not add the virtual IP to its interface.
        VirtualIpFailed = "virtual_ip_failed", Warning;
        /// The holder of the virtual IP hears no other member on that network, so clients may not
        /// reach it.
        VirtualIpIsolated = "virtual_ip_isolated", Warning;
        /// The members that can hold the virtual IP have different routing ports.
        VirtualIpPortsDiffer = "virtual_ip_ports_differ", Warning;
    }
    "Sites" {
        /// This standby site receives no report from the primary site.
        PrimarySiteUnreachable = "primary_site_unreachable", Critical, Discard("site failover");
        /// The primary site has no serving primary.
        PrimarySiteNotWritable = "primary_site_not_writable", Critical, Discard("site failover");
        /// This primary site receives no report from the standby site, which may have taken over.
        StandbySiteUnreachable = "standby_site_unreachable", Warning, Discard("site remove");
        /// The standby site is behind. A site failover would lose that much.
        SiteLag = "site_lag", Warning;
        /// The standby site is not ready for a site switchover.
        SiteSwitchoverNotReady = "site_switchover_not_ready", Warning, Wait;
        /// Only one site has committed a major upgrade, so the standby site does not follow.
        SiteVersionsDiffer = "site_versions_differ", Warning, Discard("site remove");
        /// The primary site has no repository, and a standby site makes no backups.
        SiteWithoutBackups = "site_without_backups", Warning;
        /// This site was removed from its pair. Its databases stay stopped.
        SiteRemoved = "site_removed", Warning, Run("init");
    }
    "Backups" {
        /// The machine has a repository, but no file set and no image.
        NothingBackedUp = "nothing_backed_up", Warning, Run("backup files add");
        /// The last backup of the database, a file set or an image failed.
        BackupFailed = "backup_failed", Warning, Run("backup run");
        /// The newest backup is older than its schedule allows.
        BackupOverdue = "backup_overdue", Warning, Run("backup run");
        /// A file set or an image has no schedule, and has had no backup for eight days.
        BackupNotScheduled = "backup_not_scheduled", Warning, Run("config set");
        /// A SQLite database changed during each of three attempts to copy it with its journal. It
        /// may be corrupt after a restore, so a drill of that snapshot fails.
        BackupInconsistent = "backup_inconsistent", Warning, Run("backup run");
        /// The last snapshot of a system has all files, but `sempre rescue` cannot recreate its
        /// disks from it.
        SystemNotRestorable = "system_not_restorable", Warning, Run("backup run");
        /// The member that backs up a file set or an image has left the cluster.
        BackupMemberRemoved = "backup_member_removed", Warning,
            Run("backup files remove"), Run("backup images remove");
        /// The newest backup has a time in the future, which delays the schedule.
        BackupInFuture = "backup_in_future", Warning;
        /// A backup differs unusually from the previous ones. Retention removes nothing until it is
        /// accepted.
        BackupAnomaly = "backup_anomaly", Warning, Run("scrub"), Run("backup accept");
        /// Most of the backups have disappeared from the repository.
        BackupsGone = "backups_gone", Critical, Run("backup unforget"), Run("backup accept");
        /// Expired backups or their data could not be removed after the last backup.
        RetentionFailed = "retention_failed", Warning, Run("backup prune");
        /// Retention would remove unusually many backups, and waits for an operator.
        RetentionHeld = "retention_held", Warning,
            Discard("backup prune"), Discard("backup accept");
        /// `backup_retention` names something that is not backed up.
        RetentionNameUnknown = "retention_name_unknown", Warning;
        /// The member lacks the time zone of the schedules, and follows them in UTC. With a daily or
        /// longer rule, its retention removes no backup.
        TimeZoneMissing = "time_zone_missing", Warning;
        /// No member archives the log to the repository. Newer commits cannot be restored.
        ArchiveStopped = "archive_stopped", Critical;
        /// The member that archives the log is silent, and no other member has taken over.
        ArchiverSilent = "archiver_silent", Critical;
        /// The archive is further behind than `backup_rpo_ms` allows.
        ArchiveLag = "archive_lag", Warning;
        /// A part of the log is missing in the repository. Later commits cannot be restored until a
        /// new base backup exists.
        ArchiveGap = "archive_gap", Critical;
        /// A verification or a restore found damaged objects in the repository.
        RepositoryDamaged = "repository_damaged", Critical,
            Run("backup copy"), Run("backup accept"), Discard("backup prune");
        /// The repository has a history that the database has lost. Nothing is archived to it.
        RepositoryDiverged = "repository_diverged", Critical, Run("restore"), Discard("failover");
        /// Some backups depend on objects whose Object Lock retention has expired.
        ObjectLockExpired = "object_lock_expired", Warning, Run("backup run");
        /// A rotation of the repository's key has begun and has not finished.
        KeyRotationUnfinished = "key_rotation_unfinished", Warning, Run("backup key");
        /// The last scheduled verification of a repository or a copy failed.
        VerificationFailed = "verification_failed", Warning;
        /// A repository or a copy was not verified as its schedule requires.
        VerificationOverdue = "verification_overdue", Warning;
        /// The last transfer to or from a copy of a repository failed.
        CopyFailed = "copy_failed", Warning;
        /// No run of the copy has completed for too long.
        CopyOutdated = "copy_outdated", Warning, Run("backup copy");
        /// A verification found damaged objects in the copy.
        CopyDamaged = "copy_damaged", Warning, Run("backup copy");
        /// The repository from which the copy is made was detached.
        CopySourceDetached = "copy_source_detached", Warning, Run("backup detach");
        /// The last restore drill failed, so the backups may not be restorable.
        DrillFailed = "drill_failed", Critical, Run("drill restore");
        /// The last restore drill could not compare the restored data with the primary.
        DrillInconclusive = "drill_inconclusive", Warning, Run("drill restore");
        /// No restore drill has run as the schedule requires.
        DrillOverdue = "drill_overdue", Warning, Run("drill restore");
        /// `backup_rto_ms` is set, but no drill has measured a restore from the repository.
        RestoreUntested = "restore_untested", Warning, Run("drill restore");
        /// The last restore drill took longer than `backup_rto_ms` allows.
        RestoreTooSlow = "restore_too_slow", Warning;
        /// A directory that receives the backups of other machines is missing, has no token or is
        /// nearly full.
        ServedDirectoryNotReady = "served_directory_not_ready", Warning, Run("backup machines add");
        /// A machine has missed its backups on this repository server. The limit is the one that
        /// the machine has reported, else eight days, or two days for the first backup.
        MachineOverdue = "machine_overdue", Warning, Run("backup machines remove");
    }
    "PostgreSQL" {
        /// The server has refused the cluster's `pg_hba.conf`, and uses the previous rules.
        HbaNotApplied = "hba_not_applied", Warning, Run("config edit");
        /// A configuration file has an error. The server can neither reload it nor start with it.
        ConfigurationFileInvalid = "configuration_file_invalid", Warning;
        /// A setting on which replication or durability depends was changed, and sempre could not
        /// set it back.
        ManagedParameterChanged = "managed_parameter_changed", Warning;
        /// A role, a database or a subscription has a `synchronous_commit` with which a failover can
        /// lose acknowledged commits.
        SynchronousCommitWeakened = "synchronous_commit_weakened", Warning;
        /// sempre was not tested with this major version of PostgreSQL.
        UntestedVersion = "untested_version", Warning;
        /// Few WAL senders are free. The server refuses standbys and backups when none is.
        WalSendersNearlyExhausted = "wal_senders_nearly_exhausted", Warning;
        /// Few replication slots are free. The server refuses new standbys when none is.
        SlotsNearlyExhausted = "slots_nearly_exhausted", Warning;
        /// The disk of `pg_wal` has less free space than `max_wal_size`.
        WalDiskNearlyFull = "wal_disk_nearly_full", Warning;
        /// `archive_command` fails or is stuck, so WAL accumulates.
        ArchiveCommandFailing = "archive_command_failing", Warning;
        /// A replication slot without a consumer retains much WAL.
        InactiveSlot = "inactive_slot", Warning;
        /// The standby has no usable copy of a logical slot. The slot is lost if that standby is
        /// promoted.
        LogicalSlotsNotReady = "logical_slots_not_ready", Warning;
        /// `physical_slots` does not name a slot of the primary, so it does not survive a failover.
        PhysicalSlotUndeclared = "physical_slot_undeclared", Warning, Run("config set");
        /// A declared physical slot has lost WAL, because its consumer fell too far behind.
        PhysicalSlotLost = "physical_slot_lost", Warning;
        /// The standby's copy of a physical slot is ahead of the consumer, which could miss WAL
        /// after a failover.
        PhysicalSlotCopyAhead = "physical_slot_copy_ahead", Warning;
        /// An unused physical slot on a standby keeps VACUUM on the primary from removing rows.
        PhysicalSlotHoldsXmin = "physical_slot_holds_xmin", Warning;
        /// A replication slot remains on a standby from before a change of roles. Nothing uses it,
        /// and it retains WAL.
        SlotLeftBehind = "slot_left_behind", Warning, Reinit;
        /// The agent could not maintain the slots that `physical_slots` names.
        PhysicalSlotsFailed = "physical_slots_failed", Warning;
        /// An old transaction or a slot keeps VACUUM from removing rows.
        VacuumBlocked = "vacuum_blocked", Warning;
        /// A database has old transaction IDs. The server refuses writes before they wrap around.
        TransactionIdsOld = "transaction_ids_old", Warning;
        /// A delayed standby replays without its delay, because a major upgrade was prepared.
        ReplayDelaySuspended = "replay_delay_suspended", Info, Wait;
    }
    "MariaDB and MySQL" {
        /// The primary's database has lost the quorum of its replication group.
        GroupWithoutQuorum = "group_without_quorum", Critical, Discard("failover");
        /// Commits wait on the primary of a replication group, and none has completed for 5 s. A
        /// very large transaction can cause that. If it begins within 20 s of a change of the
        /// group's members and lasts for 20 s, a MySQL server is restarted.
        GroupStalled = "group_stalled", Critical, Run("restart");
        /// A MySQL group has `write_anywhere`, and clients have set savepoints on the member since
        /// its server started. MySQL forgets at a savepoint that a write on another member has
        /// aborted the transaction. The COMMIT then succeeds, but this member lacks the rows.
        GroupSavepoints = "group_savepoints", Warning;
        /// The replication group has expelled the member's database, which rejoins by itself.
        ExpelledFromGroup = "expelled_from_group", Warning;
        /// A member applies transactions too slowly, so flow control delays commits.
        FlowControl = "flow_control", Warning;
        /// Some tables do not use InnoDB or, in a group, have no primary key. They can differ
        /// between members.
        UnsupportedTables = "unsupported_tables", Warning;
        /// The member lacks tables or rows that another member has.
        TablesDiffer = "tables_differ", Warning, Reinit;
        /// MariaDB cannot read tables of the schema `mysql` on the member, so its routines, events or
        /// accounts may not work. The member can still become the primary.
        DamagedSystemTables = "damaged_system_tables", Warning, Reinit;
        /// MariaDB has `require_secure_transport`, but the member's router offers no TLS, so no
        /// routed client can log in.
        TlsNotOffered = "tls_not_offered", Warning, Run("config set");
        /// The primary cannot check or repair the position of its binary log.
        BinaryLogUnchecked = "binary_log_unchecked", Warning;
        /// A dump is being loaded without the binary log. The standbys are cloned again afterwards.
        DumpLoading = "dump_loading", Warning;
        /// The standby has a replication delay that sempre did not set.
        ReplicationDelaySet = "replication_delay_set", Warning, Run("restart");
        /// Some accounts depend on the client's address, but MySQL sees the router's address.
        AccountsDependOnAddress = "accounts_depend_on_address", Warning;
        /// The server may not trust the routers, and then sees their addresses instead of the
        /// clients'.
        ClientAddressesHidden = "client_addresses_hidden", Warning, Run("config edit");
        /// The agent cannot restore or save the status of scheduled events.
        EventStatusFailed = "event_status_failed", Warning;
        /// Scheduled events are disabled on the primary, and their earlier status is unknown.
        EventsDisabled = "events_disabled", Warning;
        /// `event_scheduler` was changed on the primary only.
        EventSchedulerDiffers = "event_scheduler_differs", Warning, Run("config edit");
        /// The data directory has logs from before its adoption, which never expire.
        OldLogsKept = "old_logs_kept", Warning;
        /// The member has nearly more tables than a backup or a clone may open.
        OpenFilesNearlyExhausted = "open_files_nearly_exhausted", Warning;
    }
    "NDB Cluster" {
        /// The NDB Cluster lacks members that it needs to start.
        NdbMembersMissing = "ndb_members_missing", Warning, Run("token"), Run("join");
        /// A node group has no data node that serves, so writes are unavailable.
        NdbNodeGroupDown = "ndb_node_group_down", Critical, Wait, Discard("failover");
        /// The member's data node does not serve. Its agent starts it.
        NdbDataNodeDown = "ndb_data_node_down", Warning;
        /// The member's data node fails when it is started.
        NdbDataNodeDoesNotStart = "ndb_data_node_does_not_start", Warning, Reinit;
        /// The member's NDB program is of another release series than the cluster. Planned restarts
        /// are refused, and a new node group waits. A node that stops for another reason starts with
        /// the installed program.
        NdbUpgradeRefused = "ndb_upgrade_refused", Warning;
        /// The management node is not connected. No node can start, and the loss of half of the
        /// data nodes stops the others.
        NdbArbitratorDown = "ndb_arbitrator_down", Warning;
        /// The member's SQL node cannot write an NDB table, and receives no clients.
        NdbSqlNodeCannotWrite = "ndb_sql_node_cannot_write", Warning;
        /// The data memory of the member's data node is nearly full.
        NdbMemoryNearlyFull = "ndb_memory_nearly_full", Warning, Run("restart");
        /// sempre cannot read the data node's checkpoint, so it would not notice a return to a
        /// snapshot.
        NdbCheckpointUnreadable = "ndb_checkpoint_unreadable", Warning;
        /// A second node group is being added.
        NdbGroupBeingAdded = "ndb_group_being_added", Info, Wait;
        /// A step of adding a node group failed. The agent keeps trying.
        NdbGrowthFailed = "ndb_growth_failed", Warning;
        /// Some tables exist on one SQL node only. They have no second copy and no backup.
        NdbLocalTables = "ndb_local_tables", Warning;
        /// Local tables of an SQL node hide NDB tables of the same name.
        NdbTablesHidden = "ndb_tables_hidden", Warning;
        /// Some tables have `NOLOGGING`, and lose all rows when the data nodes stop.
        NdbTablesUnlogged = "ndb_tables_unlogged", Warning;
        /// An SQL node cannot publish its changes of accounts and stored programs, or cannot create
        /// some of the primary's, such as a view of a table that it lacks. Its agent keeps trying.
        /// Or a primary has failed, and its last changes may be missing until it returns. That
        /// warning also ends when the member is removed or reinitialized, which loses them.
        NdbObjectsNotCopied = "ndb_objects_not_copied", Warning;
        /// The agent has undone a change of an account or a stored program, because it was not made
        /// on the primary, or because the primary failed before it was copied. Or it has copied an
        /// account only after a failover, or has not run a one-time event that was due at a
        /// failover. The file `sql/sempre.review` in the data directory has the definitions, and
        /// the warning ends when it is removed.
        NdbChangesToReview = "ndb_changes_to_review", Warning;
        /// Tables, views, stored programs, grants, plugins, components or loadable functions differ
        /// between two SQL nodes.
        NdbObjectsDiffer = "ndb_objects_differ", Warning;
        /// The event scheduler stays off, because another SQL node runs without a reachable agent.
        NdbSchedulerOff = "ndb_scheduler_off", Warning;
        /// The member keeps its earlier files, from before it was cloned again.
        NdbFilesKept = "ndb_files_kept", Warning;
    }
    "MongoDB" {
        /// The primary replicates to too few voters for a majority write.
        MajorityWritesBlocked = "majority_writes_blocked", Critical,
            Run("config set"), Discard("recover");
        /// The primary does not replicate to a voter. Another failure can stop writes.
        VoterNotReplicating = "voter_not_replicating", Warning;
        /// The member's server is cloning, recovering, rolling back or outside the replica set.
        SecondaryNotReady = "secondary_not_ready", Warning, Wait, Reinit;
        /// The member gets its vote and its priority after it has caught up.
        NotElectable = "not_electable", Info, Discard("recover");
        /// The member has no data, and there is no primary to clone.
        NoCloneSource = "no_clone_source", Critical;
        /// The server of a removed member is still in the replica set.
        RetiredServerInSet = "retired_server_in_set", Info, Wait;
        /// The replica set has a server that is not a member of the cluster.
        UnmanagedServerInSet = "unmanaged_server_in_set", Warning, Run("join");
        /// `db.fsyncLock()` has locked a secondary. Majority writes may wait for it.
        ServerLocked = "server_locked", Warning;
        /// `security.transitionToAuth` gives every client full access without a login.
        LoginOptional = "login_optional", Warning, Run("restart");
        /// The oplog covers a short time. A member that is down for longer must be cloned again.
        OplogShort = "oplog_short", Warning;
        /// The server does not save the writes that a failover rolls back.
        RollbackFilesDisabled = "rollback_files_disabled", Warning;
        /// The agent cannot close its server's connections to a lost primary, so a failover takes
        /// longer.
        DisconnectUnavailable = "disconnect_unavailable", Warning;
        /// A `mongorestore` has not finished, so its collections may lack their indexes.
        MongorestoreUnfinished = "mongorestore_unfinished", Warning;
        /// A MongoDB index build waits for a voter that is down or was removed.
        IndexBuildWaits = "index_build_waits", Warning;
    }
    "Other releases" {
        /// A release before 0.4.0 has stored the warning without an ID, or a repository server does not
        /// know its ID.
        Unclassified = "unclassified", Warning;
    }
}
