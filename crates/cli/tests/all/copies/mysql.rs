//! Data that only one MariaDB or MySQL server has.

mod dumps;
mod galera;
mod history;
mod outsiders;
mod tables;

use crate::{
    common::cluster::Cluster,
    mariadb::{old::Old, rig::EngineSetup},
};

/// Kills the primary's member, and returns the next primary.
fn fail_over(cluster: &mut Cluster, primary: &str) -> String {
    cluster.kill_members(&[primary]);
    cluster.until_successor(primary)
}

/// Starts a server with GTIDs that is not a member.
fn outside_server(cluster: &Cluster, make: &EngineSetup) -> Old {
    let mut server = Old::make(&cluster.folder.path().join("outside"), make);
    let of_mysql = "gtid_mode=ON\nenforce_gtid_consistency=ON\nsecure_file_priv=NULL\nplugin_load_add=semisync_replica.so";
    let more = if make.name == "mysql" { of_mysql } else { "" };
    let file = server.home.join("my.cnf");
    std::fs::write(&file, format!("[mysqld]\nskip-networking\nserver_id=777\n{more}\n")).unwrap();
    server.start(&file);
    server
}
