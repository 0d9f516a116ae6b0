//! Bad input to the real binary. Each case must give a clear error (code, summary, reason and
//! advice) and lose no data.

mod rig;

mod arguments;
mod certificates;
mod clock;
mod commands;
mod config_file;
mod data_dir;
mod disk;
mod mariadb;
mod ports;
mod smoke;
mod tokens;
