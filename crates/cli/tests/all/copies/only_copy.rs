//! Data that only one PostgreSQL or MongoDB server has.

mod dumps;
mod foreign;
mod mongodb;
mod removed_site;
mod repairs;
mod unlogged;

use crate::common::cluster::Cluster;

/// The standard error of a command that must succeed.
fn messages(cluster: &Cluster, member: &str, arguments: &[&str]) -> String {
    let (code, _, messages) = cluster.at(member, arguments);
    assert_eq!(code, 0, "{messages}");
    messages
}
