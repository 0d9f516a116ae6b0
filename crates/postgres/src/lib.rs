//! Controls one PostgreSQL installation, data directory and server, for versions 14 to 19.
//!
//! The crate has three parts:
//! - Files: finding an [`Installation`]; initializing, inspecting, cloning and rewinding the data
//!   directory of an [`Instance`]; writing its configuration ([`Settings`]); reading its WAL.
//! - Formats: parsing and rendering without I/O ([`ControlData`], [`History`],
//!   `synchronous_standby_names`).
//! - The running server: a [`Session`] is a persistent connection over a private Unix-domain
//!   socket.
//!
//! The guard owns the server process; this crate only supplies the command line
//! ([`Instance::start_command`]). All code runs as the owner of the data directory, because
//! PostgreSQL refuses to run as root.

pub mod adopt;
mod command;
mod error;
mod files;
pub mod leave;
pub mod parameters;
pub mod patroni;
mod repair;
mod replication;
mod server;
pub mod unmanaged;
pub mod upgrade;

pub use adopt::ServerFiles;
pub use command::clean_environment;
pub use error::{Error, Result};
pub use parameters::{BadParameter, check_parameter, is_managed};
pub use repair::base_backup::{BackupEnded, BackupStart};
pub use repair::clone::{CloneOptions, PartialClone, Progress, is_checksum_failure};
pub use repair::saved_config::{ISOLATION_FILE, SavedConfiguration, write_rules};
pub use repair::wal_disk::{check_wal_disk, clear_wal_disk};
pub use replication::archiver::ArchiveBacklog;
pub use replication::logical::{LogicalSlot, Xid};
pub use replication::page_header::WalPageHeader;
pub use replication::protocol::{Identified, Replication, Streamed};
pub use replication::records::{TablespaceCreation, WalPages, WalRecord};
pub use replication::replay::{APPLY_DELAY, ReplayState, ReplayWait};
pub use replication::slot_copy::SlotCopy;
pub use replication::slots::Slot;
pub use replication::summaries::{Fork, Summarized, SummarizerState, WalSummary, read_wal_summary};
pub use replication::timeline::{Divergence, History, divergence};
pub use replication::tls::connect_as_client;
pub use sempre_wire::pg::listeners;
pub use server::access::{Access, HbaRule, Login};
pub use server::audit::{
    ArchiverFacts, Facts, FileError, Horizon, InactiveSlot, Replica, RoleDefault, Setting,
    SettingFacts, Usage, waits_for_standbys,
};
pub use server::config::Changed;
pub use server::control::{ControlData, ControlState};
pub use server::encryption::Encryption;
pub use server::hba::{BadLine, DELEGATION_ADDRESS, check_hba_line};
pub use server::in_use::user_of;
pub use server::inspect::{DataDir, Foreign};
pub use server::installation::{Installation, VERSIONS};
pub use server::instance::{Base, Instance, Layout, StartCommand, Upstream};
pub use server::log::RECEIVER_LIBRARY;
pub use server::open_transactions::OpenTransactions;
pub use server::private::PrivateServer;
pub use server::roles::{ADMIN_ROLE, REPLICATION_ROLE, RoleCheck, RoleFacts, verifier};
pub use server::sequences::SequencePositions;
pub use server::session::{ServerEntry, Session, admin_options};
pub use server::settings::{ServerRole, Settings, parse_sync, render_sync};
