//! Backup and restore of MariaDB and MySQL.

mod server;

pub use server::{MysqlServer, Primary};
