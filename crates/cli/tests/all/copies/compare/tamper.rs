//! Changes one standby without replication: a value, a missing row, an index, a table without a
//! key, and an account.

use super::{assert_equal, data::execute, server_pid};
use crate::{
    common::{
        self,
        cluster::{Cluster, signal},
        told,
    },
    mariadb::rig::administer,
    mongodb::rig as mongodb,
    scenario::database::Database,
};
use nix::{sys::signal::Signal, unistd::Pid};
use std::{
    fs,
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::Path,
    process::{Command, Stdio},
};

pub fn change(database: &Database, cluster: &mut Cluster, member: &str) {
    match database {
        Database::Postgresql => postgresql(cluster, member),
        Database::Mongodb => standalone_mongodb(cluster, member),
        Database::Mysql(engine, topology) => {
            let (before, after) = match (engine.name, *topology) {
                ("mysql", _) => {
                    ("SET GLOBAL super_read_only = 0;", "SET GLOBAL super_read_only = 1")
                }
                (_, "group") => ("SET wsrep_on = 0;", ""),
                _ => ("", ""),
            };
            let statements = format!(
                "USE t; SET sql_log_bin = 0; SELECT id INTO @id FROM changed WHERE v = 'needle'; {before} \
                 UPDATE changed SET v = 'Needle' WHERE id = @id; DELETE FROM missing WHERE id = 2; \
                 DELETE FROM keyless WHERE v = 'needle' LIMIT 1; GRANT INSERT ON t.* TO needle; \
                 ALTER TABLE indexed DROP INDEX by_v, ADD INDEX by_v (v(5)); {after}"
            );
            administer(cluster, member, &statements);
        }
    }
}

/// A command that runs as the owner of the data.
fn as_owner(program: &Path, data: &Path) -> Command {
    let (owner, mut command) = (data.metadata().unwrap(), Command::new(program));
    command.uid(owner.uid()).gid(owner.gid()).current_dir(data);
    command
}

fn postgresql(cluster: &mut Cluster, member: &str) {
    // Otherwise a full-page image would repair the pages.
    for statement in ["VACUUM FREEZE ANALYZE", "VACUUM FREEZE", "CHECKPOINT"] {
        execute(&Database::Postgresql, cluster, statement);
    }
    assert_equal(cluster, &["--quick"]);
    cluster.stop(member);
    let data = cluster.data_dir(member);
    let mut checksums = as_owner(&common::program("pg_checksums"), &data);
    let (code, _, err) = told(checksums.args(["--disable", "--no-sync", "."]).output().unwrap());
    assert_eq!(code, 0, "{err}");
    for relation in ["changed", "missing", "by_v", "keyless", "pg_authid"] {
        let sql = format!("SELECT pg_relation_filepath('{relation}')");
        let file = data.join(cluster.sql("a", &sql));
        let mut bytes = fs::read(&file).unwrap();
        if relation == "missing" {
            // The first line pointer follows the page header.
            bytes[24..28].fill(0);
        } else {
            let at = bytes.windows(6).rposition(|word| word == b"needle").unwrap();
            bytes[at + 1] = b'o';
        }
        fs::write(file, bytes).unwrap();
    }
    cluster.run(member);
    until_streaming(cluster, member);
}

fn standalone_mongodb(cluster: &mut Cluster, member: &str) {
    cluster.stop(member);
    let (data, own) = (cluster.data_dir(member), cluster.member(member));
    // The other members must not find this server.
    let port = (own.port + mongodb::READ_WRITE).to_string();
    let mut command = as_owner(&mongodb::program("mongod"), &data);
    command.args(["--dbpath", ".", "--nounixsocket", "--bind_ip", &own.address, "--port", &port]);
    let mut server = command.stdout(Stdio::null()).spawn().unwrap();
    let changed = mongodb::eval(
        &format!("mongodb://{}:{port}", own.address),
        "len([app[c].update_one({'v': 'needle'}, {'$set': {'v': 'noodle'}}) for c in ('changed', 'keyless')] \
         + [app.missing.delete_one({}), app.indexed.drop_indexes(), app.indexed.create_index('v', sparse=True), \
         app.command('grantRolesToUser', 'needle', roles=['read'])])",
    );
    signal(Pid::from_raw(server.id().cast_signed()), Signal::SIGTERM);
    server.wait().unwrap();
    changed.unwrap();
    cluster.run(member);
    until_streaming(cluster, member);
}

fn until_streaming(cluster: &Cluster, member: &str) {
    cluster.until("the member streams again", |cluster| server_pid(cluster, member));
}
