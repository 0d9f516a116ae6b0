//! Controls one PostgreSQL installation, data directory and server, for versions 14 to 18.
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

mod access;
pub mod adopt;
mod archiver;
mod audit;
mod base_backup;
mod clone;
mod command;
mod config;
mod control;
mod encryption;
mod error;
mod external_dirs;
mod fence;
mod files;
mod hba;
mod in_use;
mod init;
mod inspect;
mod installation;
mod instance;
mod lock_table;
mod log;
mod logical;
mod lost_disk;
mod observe;
pub mod parameters;
pub mod patroni;
mod private;
mod records;
mod recovery_sync;
mod replay;
mod replication;
mod retained;
mod rewind;
mod roles;
mod salvage;
mod saved_config;
mod seed;
mod sender_timeout;
mod session;
mod settings;
mod slot_copy;
mod slots;
mod summaries;
mod timeline;
mod tls;
mod unlogged;
pub mod unmanaged;
pub mod upgrade;
mod wal;
mod wal_disk;
mod wal_sample;
mod wal_tail;

pub use access::{Access, HbaRule, Login};
pub use adopt::ServerFiles;
pub use archiver::ArchiveBacklog;
pub use audit::{
    ArchiverFacts, Facts, FileError, Horizon, InactiveSlot, Replica, RoleDefault, Setting,
    SettingFacts, Usage, waits_for_standbys,
};
pub use base_backup::{BackupEnded, BackupStart};
pub use clone::{CloneOptions, PartialClone, Progress};
pub use command::clean_environment;
pub use config::Changed;
pub use control::{ControlData, ControlState};
pub use encryption::Encryption;
pub use error::{Error, Result};
pub use hba::{BadLine, DELEGATION_ADDRESS, check_hba_line};
pub use in_use::user_of;
pub use inspect::{DataDir, Foreign};
pub use installation::{Installation, VERSIONS};
pub use instance::{Base, Instance, Layout, StartCommand, Upstream};
pub use logical::{LogicalSlot, Xid};
pub use parameters::{BadParameter, check_parameter, is_managed};
pub use private::PrivateServer;
pub use records::{TablespaceCreation, WalPages, WalRecord};
pub use replay::{APPLY_DELAY, ReplayState, ReplayWait};
pub use replication::{Identified, Replication, Streamed};
pub use roles::{ADMIN_ROLE, REPLICATION_ROLE, RoleCheck, RoleFacts, verifier};
pub use saved_config::{ISOLATION_FILE, SavedConfiguration, write_rules};
pub use session::{ServerEntry, Session, admin_options};
pub use settings::{ServerRole, Settings, parse_sync, render_sync};
pub use slot_copy::SlotCopy;
pub use slots::Slot;
pub use summaries::{Fork, Summarized, SummarizerState, WalSummary, read_wal_summary};
pub use timeline::{Divergence, History, divergence};
pub use tls::connect_as_client;
pub use wal_disk::{check_wal_disk, clear_wal_disk};
