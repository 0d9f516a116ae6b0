//! The clients of an adopted MongoDB server.

use super::set_up;
use crate::{
    common::{
        Background,
        cluster::{Cluster, data},
        plain_server::home,
        until, words,
    },
    mongodb::rig,
};
use std::{
    os::unix::{fs::MetadataExt, process::CommandExt},
    process::{Command, Stdio},
};

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_keeps_its_command_line_and_socket_and_needs_a_decision_on_logins() {
    let mut cluster = Cluster::configure(vec![data("m1")]);
    let (dir, port) = (home(&cluster), cluster.members[0].port);
    let options = format!(
        "--dbpath {0} --unixSocketPrefix {0} --port {port} --directoryperdb",
        dir.display()
    );
    let (mut mongod, owner) = (Command::new(rig::program("mongod")), dir.metadata().unwrap());
    mongod.args(words(&options)).current_dir(&dir).uid(owner.uid()).gid(owner.gid());
    let _server = Background(mongod.stdout(Stdio::null()).spawn().unwrap());
    let socket = format!("{}/mongodb-{port}.sock", dir.display()).replace('/', "%2F");
    let uri = format!("mongodb://{socket}/?directConnection=true");
    until("the server runs", || rig::eval(&uri, "app.rows.insert_one({}).acknowledged").ok());

    let options = format!("--engine mongodb --system-user postgres --data-dir {}", dir.display());
    let undecided = format!(
        "--config {}/none.toml setup --yes --name m1 --address 127.0.0.1 {options}",
        dir.display()
    );
    assert!(crate::common::run(&words(&undecided)).2.contains("connect without a login"));
    set_up(&mut cluster, "m1", &format!("{options} --set mongodb.security.transitionToAuth=true"));
    assert_eq!(rig::eval(&uri, "app.rows.count_documents({})").unwrap(), 1);
    until("the status warns", || cluster.ok_at("m1", &["status"]).find("without a login"));
}
