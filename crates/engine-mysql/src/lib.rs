//! The drivers for MariaDB and MySQL.
//!
//! [`MARIADB`] and [`MYSQL`] open a `MysqlServer`, which executes each job as a `MysqlJob`: in
//! `standbys` for a primary with standbys, and in `group` for Galera and Group Replication. The
//! statements and files of a single server are in `sempre-mysql`.

mod adopt;
mod applications;
mod audit;
mod clone;
mod compare;
mod configuration;
mod demo;
mod departure;
mod directories;
mod driver;
mod group;
mod incarnations;
mod inherited;
mod instance;
mod job;
mod lacks;
mod only_copy;
mod restart;
mod restore;
mod rotation;
mod routing;
mod scheduler;
mod scrub;
mod server;
mod server_settings;
mod standbys;
mod takeover_position;
mod tools;
mod unblock;
mod unmanaged;
mod unreplicated;

pub use driver::{MARIADB, MYSQL};

use job::MysqlJob;
use server::MysqlServer;

// The driver for NDB Cluster shares these.
pub use applications::{create_account, drop_drill_account};
pub use routing::member_frontend;
pub use scrub::InnodbScrubber;
pub use server::{add_local_settings, describe};
