//! Command-line definitions. The doc comments are the help text and the source of
//! docs/reference/cli.md.

#[cfg(test)]
mod advice;
mod backup;
pub mod cluster;
pub mod copies;
pub mod files;
pub mod help;
mod images;
mod leave;
mod plan;
#[cfg(test)]
mod reference;
mod repository;
pub mod rescue;
mod restore;
mod route;
pub mod setup;
#[cfg(test)]
mod tests;
mod tie_breaker;
mod time;
mod undo;
mod webhook;

pub use backup::BackupTask;
pub use files::FilesTask;
pub use images::{ImageArgs, ImagesTask};
pub use leave::LeaveArgs;
pub use plan::{CopyArgs, PlanFile, PlanTask};
pub use repository::{BucketOptions, CredentialOptions, Location};
pub use restore::{FromBackup, RestoreArgs, TargetArgs};
pub use route::{RouteArgs, RoutePool, RouteSplit, RouteStyle, RouteTask};
pub use setup::{NewDatabase, SetupArgs};
pub use tie_breaker::TieBreakerTask;
pub use time::parse_time;
pub use undo::{ExtractArgs, FindArgs};
pub use webhook::WebhookTask;

use clap::{Args, Parser, Subcommand};
use sempre_model::{Engine, MemberId, Topology};
use std::path::PathBuf;

/// High availability for PostgreSQL, MariaDB, MySQL and MongoDB: failover, client routing and backups
#[derive(Debug, Parser)]
#[command(name = "sempre", version = env!("SEMPRE_VERSION"))]
#[command(propagate_version = true, max_term_width = 100, mut_subcommands = help::accept_yes)]
#[command(
    after_help = "Exit codes: 0 success, 1 failure, 2 invalid input, 3 refused, 4 unreachable or no quorum, 5 timeout."
)]
pub struct Arguments {
    /// Config file of this member
    #[arg(
        long,
        global = true,
        env = "SEMPRE_CONFIG",
        default_value = "/etc/sempre/sempre.toml",
        value_name = "FILE"
    )]
    pub config: PathBuf,
    /// Print JSON instead of text
    #[arg(long, global = true)]
    pub json: bool,
    /// End as after SIGTERM when standard input is closed
    #[arg(long, hide = true)]
    pub end_with_input: bool,
    /// The command to run.
    #[command(subcommand)]
    pub task: Task,
}

/// A command.
#[derive(Debug, Subcommand)]
pub enum Task {
    /// Run a demo cluster with routing on this host; Ctrl-C stops it
    Demo(DemoArgs),
    /// Make this machine the first member of a cluster, or with --join a further one
    ///
    /// Proposes a name and addresses, finds an existing server, checks the machine, and shows its
    /// steps before it changes anything. A repeated run does only what is missing.
    Setup(Box<SetupArgs>),
    /// Describe the existing server that the config file names (started by `setup`)
    #[command(hide = true)]
    InspectServer {
        /// Database engine
        #[arg(value_parser = engine)]
        engine: Engine,
    },
    /// Manage the named tokens of people and programs
    Access {
        /// The subcommand.
        #[command(subcommand)]
        task: cluster::AccessTask,
    },
    /// List changes, reads of secrets and refused requests, with their callers
    Audit,
    /// Create a cluster with this member as its first member
    Init {
        /// Cluster name [default: `main`, `standby` with --standby-of, or the name in the backup]
        #[arg(long, value_name = "NAME")]
        cluster: Option<String>,
        /// Database engine: `postgresql`, `mariadb`, `mysql` or `mongodb` (see docs/engines/README.md),
        /// or `none` to back up only files and images [default: `postgresql`, or the engine of the primary site]
        #[arg(long, value_name = "ENGINE", value_parser = engine_or_none)]
        engine: Option<Engine>,
        /// Create the standby site of the cluster on which `sempre site token` printed this token,
        /// or of the unmanaged server `ENGINE://SUPERUSER@HOST:PORT`
        #[arg(long, value_name = "TOKEN|URI", conflicts_with_all = ["topology", "from_backup", "new_database"])]
        standby_of: Option<String>,
        /// Replication topology: `standbys` (one primary with standbys), `group` (Galera for MariaDB,
        /// Group Replication for MySQL) or `ndb` (MySQL NDB Cluster)
        #[arg(long, default_value = "standbys", value_name = "TOPOLOGY", value_parser = topology)]
        topology: Topology,
        /// Set a policy key, such as `durability=async` (see docs/reference/policy.md), or a
        /// database parameter, such as `parameters.max_connections=200`; may be repeated
        #[arg(long, value_name = "KEY=VALUE")]
        set: Vec<String>,
        /// Run the checks and list the settings that an adoption changes, but change nothing
        #[arg(long, conflicts_with_all = ["standby_of", "from_backup"])]
        dry_run: bool,
        #[command(flatten)]
        database: NewDatabase,
        #[command(flatten)]
        recovery: Box<FromBackup>,
    },
    /// Print a token with which one new member can join the cluster
    Token {
        /// How long the token is valid, such as `30min`, `1h` or `2d`
        #[arg(long, default_value = "1h", value_name = "DURATION")]
        ttl: String,
    },
    /// Join an existing cluster
    Join {
        /// Join token, as printed by `sempre token` on a member of the cluster
        token: String,
        /// Seed the database from a backup repository instead of another member. The name can be
        /// omitted if there is only one repository
        #[arg(long, value_name = "REPOSITORY", num_args = 0..=1, default_missing_value = "")]
        from_backup: Option<String>,
    },
    /// Translate the configuration of another failover manager
    Import {
        /// The subcommand.
        #[command(subcommand)]
        from: setup::Source,
    },
    /// Run the daemon of this member
    Run(RunArgs),
    /// Supervise the database process and enforce its lease (started by `run`)
    #[command(hide = true)]
    Guard {
        /// Directory of the guard's socket
        #[arg(long)]
        dir: PathBuf,
    },
    /// Show the role, state and replication lag of each member, and any warnings
    Status {
        /// Refresh every second
        #[arg(long)]
        watch: bool,
    },
    /// Switch the primary role to a standby without losing commits
    Switchover {
        /// The new primary [default: the best standby]
        #[arg(long, value_name = "MEMBER")]
        to: Option<MemberId>,
        /// Schedule the switchover for this time, such as `2026-01-31T03:00:00Z`
        #[arg(long, value_name = "TIME", conflicts_with = "cancel")]
        at: Option<String>,
        /// Cancel a switchover that has not started
        #[arg(long, conflicts_with = "to")]
        cancel: bool,
        /// Do not wait for long transactions or for sessions that cannot migrate, and accept that tables stay behind
        #[arg(long, conflicts_with = "cancel")]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Promote a member manually, even if the primary is unreachable
    Failover {
        /// The new primary
        #[arg(long, value_name = "MEMBER")]
        to: MemberId,
        /// Promote the member even if acknowledged commits are lost
        #[arg(long)]
        allow_data_loss: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Pause automatic failover and scheduled jobs. A failed standby is still restarted
    Pause,
    /// Resume automatic actions after `pause`
    Resume,
    /// Enter or leave maintenance mode, in which agents can be stopped and no member is promoted
    Maintenance {
        /// Enter (`on`) or leave (`off`) maintenance mode
        #[arg(value_parser = ["on", "off"])]
        mode: String,
        /// With `off`: do not wait for the primary's agent, because its host is down
        #[arg(long)]
        force: bool,
    },
    /// Let a repository decide which of two members continues after a failure
    TieBreaker {
        #[command(subcommand)]
        task: TieBreakerTask,
    },
    /// Restart the database of a member, or of all members in turn
    Restart {
        /// The member whose database is restarted
        #[arg(required_unless_present = "rolling")]
        member: Option<MemberId>,
        /// Restart the standbys one at a time, switch over, and restart the former primary. Stops
        /// at the first failure
        #[arg(long, conflicts_with_all = ["member", "at", "cancel"])]
        rolling: bool,
        /// With --rolling: restart only the members on which a changed parameter requires it
        #[arg(long, requires = "rolling", conflicts_with = "member")]
        pending: bool,
        /// With --rolling: do not wait for long transactions or for sessions that cannot migrate, and accept that tables stay behind
        #[arg(long, requires = "rolling", conflicts_with = "member")]
        force: bool,
        /// Schedule the restart for this time, such as `2026-01-31T03:00:00Z`
        #[arg(long, value_name = "TIME", conflicts_with = "cancel")]
        at: Option<String>,
        /// Cancel a restart that was scheduled with --at
        #[arg(long)]
        cancel: bool,
    },
    /// Reload the config file of this member and the configuration of its database
    Reload,
    /// Discard the data of a member and clone it again
    Reinit {
        /// The member to reinitialize
        member: MemberId,
        /// Restore over the existing data from a backup repository instead of cloning another
        /// member. The name can be omitted if there is only one repository
        #[arg(long, value_name = "REPOSITORY", num_args = 0..=1, default_missing_value = "")]
        from_backup: Option<String>,
        /// Has no effect. The command always waits until the member runs again
        #[arg(long)]
        wait: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Remove a member from the cluster
    Remove {
        /// The member to remove
        member: MemberId,
        /// Remove the member even if it is the primary, has the last intact copy of the data, or its
        /// removal endangers the quorum
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Replace the REST token, the internal database passwords and the CA without downtime
    ///
    /// The members first accept the new secrets besides the old ones. The command then says what
    /// clients need, and asks before the old secrets are dropped. Repeat it to resume a rotation.
    Rotate(cluster::RotateArgs),
    /// Check that the members hold the same rows, definitions and accounts
    ///
    /// The application can keep writing. The exit code is 0 if the members agree, and 1 if they
    /// differ or something is undecided. Nothing is repaired.
    Compare(cluster::CompareArgs),
    // Its help is the comment of its arguments.
    Scrub(cluster::ScrubArgs),
    /// Show or change the cluster-wide configuration: policy, database parameters and access rules
    Config {
        /// The subcommand.
        #[command(subcommand)]
        task: ConfigTask,
    },
    /// Manage the webhooks that are told of failovers, warnings and failed backups
    Webhook {
        /// The subcommand.
        #[command(subcommand)]
        task: WebhookTask,
    },
    /// List the clients of every member's routing ports, with their addresses and backends
    Clients,
    /// List past switchovers and failovers, with the measured write stall
    History,
    /// List long operations and their outcomes, wait for one, or cancel one
    Operations(cluster::OperationsArgs),
    /// List cluster events, with the rule that caused each
    Events {
        /// Keep running and print new events
        #[arg(long, short)]
        follow: bool,
    },
    /// Give this member's database back to the service of its package
    Leave(LeaveArgs),
    /// Stop a member that leaves, and detach its database (started by `leave`)
    #[command(hide = true)]
    DetachDatabase,
    /// Block the packaged service that the member replaces (started by systemd and the package)
    #[command(hide = true)]
    BlockService,
    /// Re-form the cluster from this member alone after a permanent loss of quorum
    ///
    /// Reports what may be lost, then asks for confirmation. The daemon of this member must be
    /// stopped.
    Recover {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Manage a standby cluster at a second site
    Site {
        /// The subcommand.
        #[command(subcommand)]
        task: cluster::SiteTask,
    },
    /// Upgrade PostgreSQL to a new major version
    ///
    /// Checks every member first, and holds routed clients while pg_upgrade runs. Any failure or
    /// interruption before all members are converted returns to the old version.
    Upgrade(cluster::UpgradeArgs),
    /// Manage backup repositories and backups
    Backup {
        /// The subcommand.
        #[command(subcommand)]
        task: BackupTask,
    },
    /// Restore a backup, with point-in-time recovery (PITR)
    ///
    /// With --target, the database is restored into a separate directory and the cluster keeps
    /// running. When started as root, the command runs as the `user` of the config file.
    Restore(Box<RestoreArgs>),
    /// Write a bootable ISO file that restores a system onto empty disks
    ///
    /// The file comes from a snapshot, so any machine with the repository and its key can write it. It
    /// has the location of the repository, but not the key (see docs/guides/file-backup.md).
    RescueImage(Box<rescue::RescueImageArgs>),
    /// In a booted rescue image: restore a system onto this machine's disks
    ///
    /// The command asks for what its options do not give. With --disk it asks for no confirmation.
    Rescue(Box<rescue::RescueArgs>),
    /// Test a failover, or that backups can be restored
    Drill {
        /// The subcommand.
        #[command(subcommand)]
        task: DrillTask,
    },
    /// Check, rehearse or run a recovery plan (see docs/guides/disaster-recovery.md)
    Plan {
        /// The subcommand.
        #[command(subcommand)]
        task: PlanTask,
    },
    /// Run one job for an agent (started by `run`)
    #[command(hide = true)]
    Worker,
    /// Validate every collection of a private MongoDB server (started by a drill)
    #[command(hide = true)]
    ValidateMongodb {
        /// Socket of the server
        socket: PathBuf,
    },
    /// Fetch one WAL file for a server in recovery (its `restore_command`)
    #[command(hide = true)]
    RestoreWal {
        /// Spool directory of the running `restore`
        spool: PathBuf,
        /// Name of the WAL file
        file: String,
        /// Destination path
        target: PathBuf,
    },
    /// Run a standalone router, for example on an application host
    Route {
        /// The subcommand.
        #[command(subcommand)]
        task: RouteTask,
    },
    /// Check this member and its machine, and say what to fix
    ///
    /// Works before and after the member joins, and changes nothing. The exit code is 1 if there
    /// is a problem.
    Doctor {
        /// Before `init` or `join`: the database engine to check for [default: that of the cluster,
        /// or the one that the config file implies]
        #[arg(long, value_name = "ENGINE", value_parser = engine_or_none)]
        engine: Option<Engine>,
        /// Before `join`: also check the members that this join token names. The token stays valid
        #[arg(long, value_name = "TOKEN")]
        token: Option<String>,
    },
    /// Write every member's status, events, configuration and recent logs into one .tar.gz file
    ///
    /// The file goes into the current directory. It has no password, token or key, and the logs of the
    /// databases have no statements. The command names each member that does not answer, and then
    /// still reads the files of this machine. It needs the role admin.
    SupportBundle,
    /// Explain an error code or the ID of a warning, or list them all
    Explain {
        /// The error code, such as `SEMPRE-0026` or `26`, or the ID, such as `member_silent`
        code: Option<String>,
    },
    /// Print the completion script for a shell
    Completions {
        /// The shell: `bash`, `zsh`, `fish`, `elvish` or `powershell`
        shell: clap_complete::Shell,
    },
    /// Write the man pages (used by `make package`)
    #[command(hide = true)]
    ManPages {
        /// Destination directory
        dir: PathBuf,
    },
}

/// `sempre config ...`.
#[derive(Debug, Subcommand)]
pub enum ConfigTask {
    /// Show the policy, database parameters, pg_hba.conf lines (PostgreSQL) and pending restarts
    Show,
    /// Change policy keys and database parameters
    Set {
        /// A policy key (`lease_ttl_ms=3s`) or a database parameter
        /// (`parameters.max_connections=200`). An empty value resets a parameter. The prefixes
        /// `postgresql.`, `postgresql.parameters.`, `mariadb.`, `mysql.` and `mongodb.` are also accepted
        #[arg(required = true, value_name = "KEY=VALUE")]
        changes: Vec<String>,
    },
    /// List, add and remove the access rules of PostgreSQL (pg_hba.conf)
    Hba {
        /// The subcommand.
        #[command(subcommand)]
        task: Option<cluster::HbaTask>,
    },
    /// Edit the configuration in $VISUAL or $EDITOR
    Edit,
    /// Make the policy, parameters, access rules and webhooks equal to a file
    ///
    /// The command shows the differences and asks for confirmation. A part that the file lacks stays
    /// as it is. Within a part, whatever the file does not list is reset or removed. See
    /// docs/guides/configuration.md.
    Apply {
        /// The TOML file, as `sempre config export` prints it. `-` reads standard input
        file: PathBuf,
        /// Show the differences, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Print the configuration without its secrets, as a file for `sempre config apply`
    Export,
}

/// `sempre drill ...`.
#[derive(Debug, Subcommand)]
pub enum DrillTask {
    /// Write through routing while the primary changes, and report what clients saw
    ///
    /// The drill has its own user and database, `sempre_drill`, and removes them afterwards. It
    /// reports the longest stall, the rows lost and the sessions ended. Applications are affected as
    /// by any switchover or crash. The exit code is 1 if a row was lost.
    Failover(cluster::FailoverArgs),
    /// Restore a system into a QEMU guest without a network, boot it, and record how long it took
    Boot(Box<rescue::BootArgs>),
    /// Restore and check the latest backup, and record how long it took
    ///
    /// Restores the latest backup and the archived log into a scratch directory, starts the
    /// database, and checks it (PostgreSQL with pg_amcheck). `sempre status` compares the measured
    /// time with `backup_rto_ms`.
    Restore {
        /// Scratch directory. It must be empty or absent, with enough free space for the database
        /// [default: a new directory in /var/tmp]
        #[arg(long, value_name = "DIR")]
        target: Option<PathBuf>,
        /// Restore this disk image instead of the database, to the file NAME.img in --target, which
        /// defaults to /var/tmp. Each --check gets the file's path in SEMPRE_IMAGE
        #[arg(long, value_name = "NAME", conflicts_with_all = ["bin_dir"])]
        images: Option<String>,
        /// Restore this file set instead of the database, to the directory NAME.files in --target,
        /// which defaults to /var/tmp. Each --check gets the directory's path in SEMPRE_FILES
        #[arg(long, value_name = "NAME", conflicts_with_all = ["bin_dir", "images"])]
        files: Option<String>,
        /// Repository to restore from
        #[arg(long, value_name = "NAME")]
        repository: Option<String>,
        /// Run this command as an additional check, with PGHOST, PGPORT, PGUSER and PGDATABASE set.
        /// The drill fails if the command fails. May be repeated
        #[arg(long, value_name = "COMMAND")]
        check: Vec<String>,
        /// Keep the restored files
        #[arg(long)]
        keep: bool,
        /// Number of threads that restore files, as for `sempre restore`
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
        threads: Option<u16>,
        /// Directory of the PostgreSQL binaries [default: detected automatically]
        #[arg(long, value_name = "DIR")]
        bin_dir: Option<PathBuf>,
    },
}

/// `sempre run ...`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// On shutdown, switch over and also stop the database and its guard. By default both keep
    /// running
    #[arg(long)]
    pub stop_database: bool,
    /// Log format. SEMPRE_LOG sets the filter, such as `debug` or `sempre_agent=trace,info`
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    pub log_format: LogFormat,
    /// Stop the agent and the database when standard input closes, so that a supervisor leaves no
    /// process behind however it exits
    #[arg(long, hide = true)]
    pub stop_with_input: bool,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// `sempre demo ...`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Keep the cluster in this directory [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// First port. Routing uses this port and the next; the ports of member i start at PORT + 10*i
    #[arg(long, default_value_t = 7400, value_name = "PORT")]
    pub base_port: u16,
    /// Database engine: `postgresql`, `mariadb`, `mysql` or `mongodb`
    #[arg(long, default_value = "postgresql", value_name = "ENGINE", value_parser = engine)]
    pub engine: Engine,
    /// Replication topology: `standbys` (one primary with standbys), `group` (Galera for MariaDB,
    /// Group Replication for MySQL) or `ndb` (MySQL NDB Cluster)
    #[arg(long, default_value = "standbys", value_name = "TOPOLOGY", value_parser = topology)]
    pub topology: Topology,
    /// Number of members of each site; with `--topology ndb`, 3 or 5, of which one is the witness
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub members: u8,
    /// With --members 2: make a directory the tie-breaker
    #[arg(long, conflicts_with = "sites")]
    pub tie_breaker: bool,
    /// Number of sites: 1, or 2 for a primary site `east` and a standby site `west`
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=2))]
    pub sites: u8,
    /// A setting for `[route]` in the members' config files, such as `prepare_threshold=5`; may be
    /// repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub route: Vec<String>,
    /// Start nothing, and print a fact about the current primary of the demo that runs in --dir
    #[arg(long, value_name = "FACT", requires = "dir")]
    pub primary: Option<PrimaryFact>,
}

/// What `sempre demo --primary` prints.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum PrimaryFact {
    /// The process ID of its database
    DatabasePid,
    /// The process ID of its agent
    AgentPid,
    /// The path of its config file
    Config,
}

fn engine_or_none(text: &str) -> Result<Engine, String> {
    if text == "none" { Ok(Engine::None) } else { engine(text).map_err(|why| why + ", `none`") }
}

fn engine(text: &str) -> Result<Engine, String> {
    let key = if text == "postgres" { "postgresql" } else { text };
    Engine::ALL.into_iter().find(|engine| engine.capabilities().key == key).ok_or_else(|| {
        let keys = Engine::ALL.map(|engine| format!("`{}`", engine.capabilities().key));
        format!("unknown engine; expected one of {}", keys.join(", "))
    })
}

fn topology(text: &str) -> Result<Topology, String> {
    match text {
        "standbys" => Ok(Topology::Standbys),
        "group" | "galera" => Ok(Topology::Group),
        "ndb" => Ok(Topology::Ndb),
        _ => Err("unknown topology; expected `standbys`, `group` or `ndb`".into()),
    }
}
