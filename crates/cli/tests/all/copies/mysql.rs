//! Data that only one MariaDB or MySQL server has.

mod dumps;
mod galera;
mod history;
mod outsiders;
mod tables;

use crate::{
    common::{cluster::Cluster, until},
    mariadb::{old::Old, rig::EngineSetup},
};

/// Waits until commits wait for any of this many standbys.
fn protected_by(cluster: &Cluster, standbys: usize) {
    until("all standbys are in the sync set", || {
        let members = cluster.until_healthy()["sync"]["record"]["members"].as_array()?.len();
        (members == standbys).then_some(())
    });
}

/// Kills the primary's member, and returns the next primary.
fn fail_over(cluster: &mut Cluster, primary: &str) -> String {
    cluster.kill_members(&[primary]);
    next_primary(cluster, primary)
}

fn next_primary(cluster: &Cluster, old: &str) -> String {
    until("another member serves", || {
        let status = cluster.status().filter(|status| status["writable"] == true)?;
        status["primary"].as_str().filter(|name| *name != old).map(str::to_owned)
    })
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
