//! Backup and restore of MariaDB and MySQL.
//!
//! | module | purpose |
//! |---|---|
//! | `engine`, `server` | the [`BackupEngine`](sempre_backup_jobs::BackupEngine), and its connections |
//! | `state` | sets of transactions (pure) |
//! | `dump`, `source`, `galera` | reading the primary's binary log |
//! | `stopped`, `reused` | the end of a stopped server's log, and GTIDs that were used twice |
//! | `base`, `xbstream`, `clone`, `staging` | base backups |
//! | `options` | the server options that a backup records |
//! | `restore`, `replay`, `plugins`, `relocate`, `scratch` | restores and drills |
//! | `omissions`, `unreplayed` | the tables that a backup or a replay lacks |
//! | `seed` | the restore of a member's data |
//! | `undo` | finding a mistake, and restoring one table or database |
//! | `private` | temporary servers |

mod base;
mod catch_up;
mod clone;
mod definitions;
mod dump;
mod engine;
mod galera;
mod key_rotation;
mod keyring;
mod omissions;
mod options;
mod plugins;
mod private;
mod relocate;
mod replay;
mod restore;
mod reused;
mod scratch;
mod seed;
mod server;
mod source;
mod staging;
mod state;
mod stopped;
mod undo;
mod unreplayed;
mod xbstream;

pub use catch_up::CatchUp;
pub use engine::MysqlBackup;
pub use seed::Seed;
pub use server::{MysqlServer, Primary};
pub use staging::remove_abandoned_staging;
pub use stopped::{has_transactions, stopped_history};
