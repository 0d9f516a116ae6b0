//! Command-line definitions of `sempre restore` and `sempre init --from-backup`.

use super::Location;
use clap::Args;
use std::path::{Path, PathBuf};

/// `sempre restore ...`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Directory to restore into; it becomes a data directory
    #[arg(long, value_name = "DIR", required_unless_present_any = ["in_place", "database"])]
    target: Option<PathBuf>,
    /// Restore the cluster itself. One standby is restored while the other members keep serving; it
    /// then becomes the primary, and the others follow it. Commits after the recovery target are
    /// discarded
    #[arg(long, conflicts_with_all = ["target", "files", "delta", "instant", "folder", "place", "remote",
        "tablespaces", "original_tablespaces", "bin_dir"])]
    #[arg(group = "restored")]
    pub in_place: bool,
    /// The member to restore [default: a standby that can access the repository]
    #[arg(long, value_name = "MEMBER", requires = "in_place")]
    pub member: Option<sempre_model::MemberId>,
    /// Cancel an in-place restore
    #[arg(long, requires = "in_place", conflicts_with_all = ["goal", "member", "backup", "timeline"])]
    pub cancel: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Restore this file set instead of a database. Each file is restored at its original path
    /// below the target. When run as root, ownership is restored too
    #[arg(long, value_name = "NAME", conflicts_with_all = ["backup", "timeline", "delta", "instant", "tablespaces"])]
    pub files: Option<String>,
    /// Snapshot of the file set: a name, or a prefix of it [default: the latest]
    #[arg(long, value_name = "ID", requires = "files", conflicts_with = "goal")]
    pub snapshot: Option<String>,
    /// Restore only this file or directory of the file set; may be repeated
    #[arg(long = "path", value_name = "PATH", requires = "files")]
    pub paths: Vec<PathBuf>,
    /// Restore the file set over the files in the target, which may be `/`. Only what differs is written
    #[arg(long, requires = "files")]
    pub overwrite: bool,
    /// With --overwrite: also delete the files that the snapshot lacks, except excluded ones
    #[arg(long, requires = "overwrite")]
    pub delete: bool,
    /// With --overwrite: list the changes, and make none
    #[arg(long, requires = "overwrite")]
    pub dry_run: bool,
    #[command(flatten)]
    pub image: super::ImageArgs,
    #[command(flatten)]
    pub target_point: TargetArgs,
    /// Delta restore over the contents of the target: keep matching files, replace differing ones,
    /// and delete the rest. The target must be a data directory or an interrupted restore
    #[arg(long)]
    pub delta: bool,
    /// Number of threads that restore files. From S3, at least 8 are used [default: the number of
    /// CPUs, at most 8]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64), conflicts_with_all = ["in_place", "instant"])]
    pub threads: Option<u16>,
    /// Instant restore: start the server immediately on a FUSE mount of the backup, and copy the
    /// files in the background. Keep this command running until it reports that the server uses its
    /// own files. With --images, show the backup as a file with a temporary write overlay, until
    /// Ctrl-C
    #[arg(long, conflicts_with = "delta")]
    pub instant: bool,
    /// Port of the server that --instant starts
    #[arg(long, value_name = "PORT", default_value_t = 5432, requires = "instant")]
    pub port: u16,
    /// Listen addresses of the server that --instant starts
    #[arg(long, value_name = "ADDRESSES", default_value = "localhost", requires = "instant")]
    pub listen_addresses: String,
    /// Repository of the cluster to restore from
    #[arg(long, value_name = "NAME", conflicts_with_all = ["folder", "place", "remote"])]
    pub repository: Option<String>,
    /// Directory for the tablespace with this OID [default: inside the target]
    #[arg(long = "tablespace", value_name = "OID=DIR")]
    pub tablespaces: Vec<String>,
    /// Restore tablespaces without --tablespace into their original directories, which must be
    /// empty
    #[arg(long)]
    pub original_tablespaces: bool,
    /// Directory of the database binaries [default: detected automatically]
    #[arg(long, value_name = "DIR")]
    pub bin_dir: Option<PathBuf>,
    /// System user to restore as, when started as root without a config file [default: postgres,
    /// mysql or mongodb, by the engine of the repository]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    #[command(flatten)]
    pub part: super::ExtractArgs,
    #[command(flatten)]
    pub location: Location,
}

/// The point to which a database is restored.
#[derive(Debug, Args)]
pub struct TargetArgs {
    /// Recover to this time, such as `2026-01-31T03:00:00Z`; later commits are excluded
    #[arg(long, value_name = "TIME", group = "goal")]
    pub to_time: Option<String>,
    /// PostgreSQL: recover to this WAL position
    #[arg(long, value_name = "LSN", group = "goal")]
    pub to_lsn: Option<sempre_model::Lsn>,
    /// PostgreSQL: recover to a restore point created with `pg_create_restore_point`
    #[arg(long, value_name = "NAME", group = "goal")]
    pub to_name: Option<String>,
    /// PostgreSQL: recover up to and including this transaction
    #[arg(long, value_name = "XID", group = "goal")]
    pub to_transaction: Option<u64>,
    /// PostgreSQL: recover up to, but not including, this transaction
    #[arg(long, value_name = "XID", group = "goal")]
    pub before_transaction: Option<u64>,
    /// MariaDB and MySQL: recover up to and including this transaction
    #[arg(long, value_name = "GTID", group = "goal")]
    pub to_gtid: Option<String>,
    /// MariaDB and MySQL: recover up to, but not including, this transaction
    #[arg(long, value_name = "GTID", group = "goal")]
    pub before_gtid: Option<String>,
    /// MongoDB: recover up to and including this oplog timestamp
    #[arg(long, value_name = "SECONDS:COUNTER", group = "goal", value_parser = oplog_timestamp)]
    pub to_oplog: Option<(u32, u32)>,
    /// MongoDB: recover up to, but not including, this oplog timestamp
    #[arg(long, value_name = "SECONDS:COUNTER", group = "goal", value_parser = oplog_timestamp)]
    pub before_oplog: Option<(u32, u32)>,
    /// Recover only to the end of the base backup
    #[arg(long, group = "goal")]
    pub to_backup: bool,
    /// Recover to the end of the archive. This is the default, but --in-place requires an explicit
    /// target
    #[arg(long, group = "goal")]
    pub to_latest: bool,
    /// Base backup to start from: a name, a prefix of it, or `latest` [default: the latest before
    /// the recovery target]
    #[arg(long, value_name = "BACKUP")]
    pub backup: Option<String>,
    /// Timeline to follow, to reach a state that a failover or an earlier restore abandoned
    /// [default: the timeline that served last]
    #[arg(long, value_name = "TIMELINE")]
    pub timeline: Option<u32>,
    /// If a part of the log before the target is missing, restore to the nearest reachable point; later commits are lost
    #[arg(long)]
    pub stop_at_gap: bool,
}

/// `sempre init --from-backup ...`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Disaster recovery")]
pub struct FromBackup {
    /// Restore the database, its configuration and the policy from a repository
    #[arg(long, conflicts_with_all = ["engine", "topology", "new_database"])]
    pub from_backup: bool,
    /// Replace the original cluster: fence it out of the repository and continue archiving there.
    /// Without this option, the new cluster is a copy with no repository, archiving, subscriptions
    /// or jobs
    #[arg(long, requires = "from_backup")]
    pub take_over: bool,
    /// Name of the repository in the new cluster
    #[arg(long, value_name = "NAME", default_value = "main", requires = "take_over")]
    pub repository: String,
    /// Delta restore over the contents of the data directory, such as the files of an earlier
    /// attempt
    #[arg(long, requires = "from_backup")]
    pub delta: bool,
    /// Number of threads that restore files, as for `sempre restore`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64), requires = "from_backup")]
    pub threads: Option<u16>,
    /// Directory for the tablespace with this OID [default: its original directory]
    #[arg(long = "tablespace", value_name = "OID=DIR", requires = "from_backup")]
    pub tablespaces: Vec<String>,
    #[command(flatten)]
    pub target_point: TargetArgs,
    #[command(flatten)]
    pub location: Location,
}

fn oplog_timestamp(text: &str) -> Result<(u32, u32), &'static str> {
    let parts = text.split_once(':').and_then(|(s, n)| Some((s.parse().ok()?, n.parse().ok()?)));
    parts.ok_or("write it like 1769828400:1")
}

impl RestoreArgs {
    /// An option that only another kind of restore reads, and the option that selects that kind. clap
    /// waives `requires` if the required option conflicts with one that was given.
    pub fn misplaced_option(&self) -> Option<(&'static str, &'static str)> {
        let of_files = [
            ("--dry-run", self.dry_run),
            ("--delete", self.delete),
            ("--overwrite", self.overwrite),
            ("--path", !self.paths.is_empty()),
            ("--snapshot", self.snapshot.is_some()),
        ];
        let of_cluster = [("--cancel", self.cancel), ("--member", self.member.is_some())];
        let first = |options: &[(&'static str, bool)]| Some(options.iter().find(|it| it.1)?.0);
        let files = first(&of_files).filter(|_| self.files.is_none()).zip(Some("--files"));
        files.or(first(&of_cluster).filter(|_| !self.in_place).zip(Some("--in-place")))
    }

    /// The directory to restore into; empty with `in_place`.
    pub fn target(&self) -> &Path {
        self.target.as_deref().unwrap_or(Path::new(""))
    }
}
