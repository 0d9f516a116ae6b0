//! What is decided in which situation. One program: each more is linked anew, with all that it depends on.

#[path = "../common/mod.rs"]
mod common;

mod archive_table;
mod astray_table;
mod group_table;
mod in_place_table;
mod leader_table;
mod member_table;
mod operations_table;
