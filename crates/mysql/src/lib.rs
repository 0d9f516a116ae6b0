//! Controls one MariaDB or MySQL server, with GTID replication and lossless semi-synchronous
//! commit.
//!
//! The cluster's decision rules use timelines and positions. Both map onto MariaDB's GTIDs
//! ([`gtid`]): the primary of a generation uses the generation as its `server_id`. The server id in
//! a GTID is therefore a timeline, the sequence number is a position, and `gtid_binlog_state` is
//! the timeline history.
//!
//! | module | purpose |
//! |---|---|
//! | `flavour` | terminology differences between MariaDB and MySQL |
//! | `gtid`, `gtid_set` | GTID histories, and MySQL's GTID sets |
//! | `installation` | discovery of the binaries |
//! | `instance`, `init` | directories, start command and initialization of a server |
//! | `settings` | the generated option file |
//! | `parameters`, `validate` | cluster parameters, and their validation with the server |
//! | `enforced` | settings that the agent restores when they are changed |
//! | `client`, `login` | a minimal protocol client |
//! | `access` | the agent's connections, and its reserve connection |
//! | `accounts` | repairs of the agent's and the replication accounts |
//! | `restore_account` | the account that restores a table into the primary |
//! | `addresses` | trusted proxies, and accounts that depend on a client address |
//! | `observe`, `health` | monitoring, and the state that the periodic audit reads |
//! | `primary`, `standby` | operations in each role |
//! | `site` | the place of a server in a pair of sites |
//! | `unmanaged` | a source of a standby site that sempre does not manage |
//! | `acknowledge` | acknowledgements that a MariaDB standby does not repeat |
//! | `reconnect` | reconnecting a standby while it applies |
//! | `stop` | stopping replication without waiting for the primary |
//! | `blockers` | locks and delays that hold up a standby |
//! | `busy` | detection of active client statements and transactions |
//! | `reset` | detection and repair of a reset binary log |
//! | `outside_run` | binary logs that a server wrote outside sempre |
//! | `harmless` | removal of errant transactions that changed no data |
//! | `outsiders` | replicas that acknowledge commits although they are not members |
//! | `inventory`, `load` | data that were written without the binary log |
//! | `lockout` | restoring the agent's account at a start |
//! | `schedule` | scheduled events, which follow the primary |
//! | `tables` | scan for unsupported tables |
//! | `commit_markers` | the outcome of an unanswered COMMIT |
//! | `disk` | inspection of the data directory |
//! | `events`, `binlog` | parsing and searching binary logs |
//! | `relay`, `unapplied` | applying relay logs after a restart |
//! | `relay_sync` | how often a standby syncs its relay log |
//! | `salvage` | export of diverged transactions |
//! | `saved_copy` | the copy of a data directory with unlogged changes |
//! | `copy`, `clone` | cloning with `mariadb-backup` and with `CLONE INSTANCE` |
//! | `adopt`, `running` | adoption of existing servers |
//! | `restored` | a restored backup as the data directory |
//! | `options`, `effective` | the settings of a server before adoption |
//! | `process`, `private`, `resources`, `orphans` | temporary servers and tools, their limits, and their cleanup after an agent crash |
//! | `group`, `galera`, `group_replication` | the group topology |
//! | `lineage` | the bootstraps of a group that the data have passed through |

mod access;
mod accounts;
mod acknowledge;
mod addresses;
mod adopt;
mod binlog;
mod blockers;
mod busy;
mod certificates;
mod client;
mod clone;
mod commit_markers;
mod copy;
mod disk;
mod effective;
mod enforced;
mod error;
mod events;
mod flavour;
mod galera;
mod group;
mod group_replication;
pub mod gtid;
mod gtid_set;
mod harmless;
mod health;
mod init;
mod installation;
mod instance;
mod inventory;
mod lineage;
mod load;
mod lockout;
mod login;
mod net_timeout;
mod observe;
mod options;
mod orphans;
mod outside_run;
mod outsiders;
mod parameters;
mod primary;
mod private;
mod process;
mod public_socket;
mod reconnect;
mod relay;
mod relay_sync;
mod reset;
mod resources;
mod restore_account;
mod restored;
mod running;
mod salvage;
mod saved_copy;
mod schedule;
mod settings;
mod site;
mod spool;
mod standby;
mod stop;
mod tables;
mod unapplied;
mod unmanaged;
mod validate;

pub use access::{Repairs, Shared};
pub use accounts::Definitions;
pub use acknowledge::{Credentials, SourcePosition};
pub use addresses::{PROXY_NETWORKS, proxy_networks};
pub use adopt::{Old, server_on};
pub use busy::Busy;
pub use client::{Packets, RowStream, Rows, Session};
pub use commit_markers::CommitMarkers;
pub use copy::{PreparedCopy, Source, Target};
pub use disk::{Data, MarkerFile};
pub use error::{Error, Result};
pub use flavour::Flavour;
pub use galera::{
    GaleraPosition, StateTransfer,
    options::{PROVIDER_OPTIONS, has_default_suspect_timeout},
};
pub use group::{GroupSettings, GroupWatch, Peer};
pub use group_replication::Others;
pub use gtid::History;
pub use gtid_set::Set;
pub use health::{Health, StandbyHealth};
pub use installation::Installation;
pub use instance::{Command, Instance, Layout, error_lines};
pub use inventory::Table;
pub use lineage::{Bootstrap, Lineage};
pub use load::LoadWatch;
pub use observe::{Watch, flushed, version};
pub use options::{Options, filters, outside, shared};
pub use outside_run::RecordedLogs;
pub use outsiders::ACCOUNTS_WITH_UNDO;
pub use parameters::{Outcome, check_parameter};
pub use process::Process;
pub use reconnect::Receiver;
pub use resources::{
    data_bytes, open_files_limit, open_files_option, prepare_options, tablespace_count,
    working_memory_bytes,
};
pub use restore_account::{RESTORE_ACCOUNT, RESTORE_ACCOUNT_CALL};
pub use restored::{Staged, mark_restored};
pub use saved_copy::is_disk_full;
pub use schedule::{EventPlan, SCHEDULER, scheduler_wanted};
pub use settings::{Recovery, Settings};
pub use site::Site;
pub use standby::{ReplicationState, Upstream};
pub use unmanaged::{SOURCE_ACCOUNT, SourceFacts};

use sempre_model::MemberId;

/// The agent's account.
pub const ADMIN: &str = "sempre";

/// The account that reads the binary log for backups. It belongs to no member, so it is never
/// locked or counted as a standby. Its name keeps it from being counted as a client.
pub const ARCHIVER: &str = "sempre_nosync_archiver";

/// The replication account of a member. The account shows whether the member is in the sync set
/// (`counts`), so the primary can refuse a login that does not match.
pub fn account(member: &MemberId, counts: bool) -> String {
    let kind = if counts { SYNC } else { ASYNC };
    format!("{kind}{member}")
}

/// The member that owns a replication account.
fn member_of(account: &str) -> Option<MemberId> {
    let name = account.strip_prefix(SYNC).or_else(|| account.strip_prefix(ASYNC))?;
    MemberId::new(name).ok()
}

/// The account prefix of a synchronous standby.
const SYNC: &str = "sempre_sync_";
/// The account prefix of an asynchronous standby.
const ASYNC: &str = "sempre_async_";

/// Quotes text as an SQL string literal.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
