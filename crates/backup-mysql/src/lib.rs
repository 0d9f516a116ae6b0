//! Backup and restore of MariaDB and MySQL.

mod seed;
mod server;

pub use seed::Seed;
pub use server::{MysqlServer, Primary};
