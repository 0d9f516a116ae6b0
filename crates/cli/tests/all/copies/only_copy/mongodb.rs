//! The database `local`, and the dump of another cluster. `mongodb::repairs` tests what is saved
//! before a clone.

use super::messages;
use crate::{
    common::{
        cluster::{Cluster, data},
        told,
    },
    mongodb::rig::{self, on, program, until_on, uri},
};
use sempre_model::Condition;
use std::process::Command;

#[test]
#[ignore = "needs MongoDB"]
fn dump_with_users_loads_and_a_switchover_names_local_collections() {
    let mut other = Cluster::configure(vec![data("o1")]);
    rig::init(&mut other);
    other.until_primary();
    on(&other, "o1", "app.rows.insert_one({'n': 1}).acknowledged and app.rows.create_index('n')");
    on(&other, "o1", "app.command('createUser', 'app', pwd='app', roles=['read'])['ok']");
    let archive = format!("--archive={}", other.folder.path().join("dump").display());
    let run = |tool: &str, arguments: &[&str]| {
        let (code, _, log) =
            told(Command::new(program(tool)).arg(&archive).args(arguments).output().unwrap());
        if code == 0 { Ok(()) } else { Err(log) }
    };
    run("mongodump", &[&uri(&other, "o1", 0)]).unwrap();
    other.kill_site();

    let cluster = rig::start(vec![data("m1"), data("m2")]);
    let routed = uri(&cluster, "m1", rig::READ_WRITE);
    run("mongorestore", &[&routed]).unwrap();
    // As on any server, the tool loses its login when it replaces the users.
    assert!(
        run("mongorestore", &["--drop", &routed]).unwrap_err().contains("requires authentication")
    );
    cluster.until_condition(Condition::MongorestoreUnfinished, "a mongorestore has not finished");
    until_on(&cluster, "m1", "admin.drop_collection('tempusers')['ok'] == 1", true);
    run("mongorestore", &["--drop", "--nsExclude=admin.*", &routed]).unwrap();
    until_on(&cluster, "m2", "len(app.rows.index_information())", 2);
    until_on(&cluster, "m1", "len(app.command('usersInfo')['users'])", 1);
    cluster.until_healthy();

    on(&cluster, "m1", "client.local.command('insert', 'notes', documents=[{}])['n']");
    let switched = messages(&cluster, "m2", &["switchover", "--yes"]);
    assert!(switched.contains("contents: collection local.notes\n"), "{switched}");
    cluster.until_condition(
        Condition::UnreplicatedObjects,
        "only m1 has the contents of collection local.notes",
    );
}
