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
//! | `gtid` | GTID histories |
//! | `client`, `login` | a minimal protocol client |
//! | `server` | one server: its installation, configuration, accounts, adoption and monitoring |
//! | `replication` | operations on a primary and on a standby, and their logs |
//! | `repair` | detection of data that diverged, and their repair or replacement |
//! | `group` | the group topology: Galera and Group Replication |

mod client;
mod error;
mod flavour;
mod group;
pub mod gtid;
mod login;
mod repair;
mod replication;
mod server;

pub use client::{Packets, RowStream, Rows, Session};
pub use error::{Error, Result};
pub use flavour::Flavour;
pub use group::galera::{
    GaleraPosition, StateTransfer,
    options::{PROVIDER_OPTIONS, has_default_suspect_timeout},
};
pub use group::group_replication::{Others, Prepared};
pub use group::lineage::{Bootstrap, Lineage};
pub use group::{GroupSettings, GroupWatch, Peer, galera::LOCAL_CHANGES};
pub use gtid::History;
pub use repair::copy::{PreparedCopy, Source, Target};
pub use repair::inventory::Table;
pub use repair::load::LoadWatch;
pub use repair::outside_run::RecordedLogs;
pub use repair::restored::{Staged, mark_restored};
pub use repair::saved_copy::is_disk_full;
pub use replication::acknowledge::{Credentials, SourcePosition};
pub use replication::commit_markers::CommitMarkers;
pub use replication::events::{Event, Events};
pub use replication::gtid_set::Set;
pub use replication::outsiders::ACCOUNTS_WITH_UNDO;
pub use replication::reconnect::Receiver;
pub use replication::site::Site;
pub use replication::standby::{ReplicationState, Upstream};
pub use replication::unmanaged::{SOURCE_ACCOUNT, SourceFacts};
pub use sempre_wire::my::quote::{identifier, qualified};
pub use server::access::{Repairs, Shared};
pub use server::accounts::Definitions;
pub use server::addresses::{PROXY_NETWORKS, proxy_networks};
pub use server::adopt::{Old, server_on};
pub use server::busy::Busy;
pub use server::disk::{Data, MarkerFile};
pub use server::health::{Health, StandbyHealth};
pub use server::installation::Installation;
pub use server::instance::{Command, Instance, Layout, error_lines};
pub use server::locks::{LockFindings, LockWatch};
pub use server::observe::{Watch, flushed, version};
pub use server::options::{Options, filters, option_lines, outside, shared};
pub use server::parameters::{Outcome, check_parameter, is_same, keeps_ddl_local};
pub use server::process::Process;
pub use server::resources::{
    backup_options, data_bytes, open_files_limit, open_files_option, prepare_options,
    tablespace_count, working_memory_bytes,
};
pub use server::restore_account::{RESTORE_ACCOUNT, RESTORE_ACCOUNT_CALL};
pub use server::schedule::{EventPlan, SCHEDULER, scheduler_wanted};
pub use server::settings::adoption::{AdoptedSettings, MYSQL_OWN_DEFAULTS};
pub use server::settings::{Recovery, Settings};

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
