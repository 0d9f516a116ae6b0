//! Command-line definitions of `sempre backup`.

use super::{BucketOptions, CredentialOptions, FilesTask, ImagesTask, Location};
use clap::Subcommand;
use sempre_model::MemberId;
use std::path::PathBuf;

/// `sempre backup ...`.
#[derive(Debug, Subcommand)]
pub enum BackupTask {
    /// Create a backup repository and start continuous archiving to it
    Init {
        /// Repository name
        name: String,
        /// Directory of the repository. It must be empty or absent, and writable by the members'
        /// system user. Use another host or disk than the databases, such as a network file system
        #[arg(long = "dir", visible_alias = "folder", value_name = "DIR")]
        #[arg(required_unless_present = "remote", conflicts_with = "remote")]
        folder: Option<PathBuf>,
        /// The member that has the directory and serves it to the others. Its config file must
        /// allow this
        #[arg(long, value_name = "MEMBER", requires = "folder")]
        on: Option<MemberId>,
        /// Create a copy of this repository instead, which `backup copy` fills
        #[arg(long, value_name = "REPOSITORY")]
        copy_of: Option<String>,
        #[command(flatten)]
        bucket: Box<BucketOptions>,
        /// A member that can access the repository; may be repeated [default: every member]
        #[arg(long = "member", value_name = "MEMBER")]
        members: Vec<MemberId>,
    },
    /// Attach an existing repository of this database, such as one that was detached
    Attach {
        /// Name of the repository in this cluster
        name: String,
        /// The member that has the directory and serves it to the others
        #[arg(long, value_name = "MEMBER", requires = "folder")]
        on: Option<MemberId>,
        /// A member that can access the repository; may be repeated [default: every member]
        #[arg(long = "member", value_name = "MEMBER")]
        members: Vec<MemberId>,
        /// If the repository belongs to another cluster, fence that cluster out of it
        #[arg(long)]
        take_over: bool,
        /// Attach it as a copy of this repository
        #[arg(long, value_name = "REPOSITORY", conflicts_with = "take_over")]
        copy_of: Option<String>,

        #[command(flatten)]
        location: Box<Location>,
    },
    /// Replace the credentials of a repository, after testing the new ones
    Credentials {
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
        /// File with a new token of the repository server
        #[arg(long, value_name = "FILE")]
        server_token: Option<PathBuf>,
        #[command(flatten)]
        credentials: CredentialOptions,
    },
    /// Send a copy what it lacks of its repository, or repair a repository from its copy
    ///
    /// `backup init --copy-of` creates a copy. A member runs the job, which continues if the command
    /// is interrupted.
    Copy(super::copies::CopyArgs),
    /// Show or set the retention of one repository, copy, file set or image
    Retention {
        /// A repository or a copy, `files:SET` or `images:IMAGE`
        name: Option<String>,
        /// Rules such as `last=3 daily=7 monthly=12 window=14d`; or `all`, or `default`
        rules: Vec<String>,
    },
    /// On a repository server, manage the machines that may store their backups
    Machines {
        /// The subcommand.
        #[command(subcommand)]
        task: super::copies::MachinesTask,
    },
    /// Stop using a repository; its contents are not deleted
    Detach {
        /// Repository name
        name: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Take a base backup, from a standby if there is one; without a database, back up all file sets and images
    Run {
        /// Destination repository, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
        /// Take the backup from this member
        #[arg(long, value_name = "MEMBER")]
        member: Option<MemberId>,
        /// Take a full backup, which depends on no older backup, instead of an incremental one
        #[arg(long)]
        full: bool,
        /// Back up this file set instead of the database (see `backup files list`)
        #[arg(long, value_name = "NAME", conflicts_with_all = ["repository", "member"])]
        files: Option<String>,
        /// Back up this disk image instead of the database (see `backup images list`)
        #[arg(long, value_name = "NAME", conflicts_with_all = ["repository", "member", "files"])]
        images: Option<String>,
    },
    /// End the backup or the scheduled drill that is running
    Cancel {
        /// Its repository, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
        /// End the job of this file set instead of the database's
        #[arg(long, value_name = "NAME", conflicts_with = "repository")]
        files: Option<String>,
        /// End the job of this disk image instead of the database's
        #[arg(long, value_name = "NAME", conflicts_with_all = ["repository", "files"])]
        images: Option<String>,
        /// End the scheduled drill instead of the backup
        #[arg(long)]
        drill: bool,
    },
    /// Manage backups of block devices, raw files and NBD exports
    Images {
        /// The subcommand.
        #[command(subcommand)]
        task: ImagesTask,
    },
    /// Manage backups of files outside the database, such as uploads or configuration
    Files {
        /// The subcommand.
        #[command(subcommand)]
        task: FilesTask,
    },
    /// List the backups and show the time ranges that can be restored
    List {
        /// List only this repository
        #[arg(long, value_name = "NAME", conflicts_with_all = ["folder", "place", "remote"])]
        repository: Option<String>,
        #[command(flatten)]
        location: Box<Location>,
    },
    /// Show the details of a backup
    Show {
        /// Backup name, a prefix of it, or `latest`
        backup: String,
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME", conflicts_with_all = ["folder", "place", "remote"])]
        repository: Option<String>,
        #[command(flatten)]
        location: Box<Location>,
    },
    /// List destructive transactions in the archived log: DROP, TRUNCATE, and large DELETE or UPDATE
    Find(Box<super::FindArgs>),
    /// Expire a backup, after reporting what can then no longer be restored
    Forget {
        /// Backup name, or a prefix of it
        backup: String,
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Undo `backup forget`, provided that none of the backup's data has been deleted
    Unforget {
        /// Backup name, or a prefix of it
        backup: String,
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
    },
    /// Protect a backup from expiry, or remove that protection
    Hold {
        /// Backup name, or a prefix of it
        backup: String,
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
        /// Reason for the hold
        #[arg(long, default_value = "", value_name = "TEXT")]
        reason: String,
        /// Release the hold
        #[arg(long)]
        release: bool,
    },
    /// Acknowledge the anomalies (alarms) of a backup as harmless
    Accept {
        /// Backup name, a prefix of it, or `latest`
        backup: String,
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
    },
    /// Read every object that backups use, and report damaged backups and gaps in the archive
    ///
    /// The cluster warns of damage until a later run finds none, and new backups do not refer to
    /// damaged data. With a location instead of a repository's name, nothing is written.
    Verify {
        /// Verify only this backup
        backup: Option<String>,
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME", conflicts_with_all = ["folder", "place", "remote"])]
        repository: Option<String>,
        #[command(flatten)]
        location: Box<Location>,
    },
    /// Delete expired backups and the archived log that is no longer needed
    ///
    /// The policy keys `backup_keep_*` and `backup_window_ms` define what is retained. Pruning also
    /// runs automatically after each backup.
    Prune {
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
        /// Show what would be deleted, and why the rest is retained
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Print the encryption key of a repository; store it away from the cluster's hosts
    Key {
        /// Repository name, if there are several
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
        /// Generate a new key first. The old key no longer opens the repository
        #[arg(long)]
        rotate: bool,
    },
}
