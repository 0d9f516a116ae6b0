//! Servers that ran before sempre, and data directories that belong elsewhere.

use crate::{
    common::{
        Background,
        cluster::{Cluster, data},
        until,
    },
    mongodb::rig::{self, READ_WRITE, eval, until_on},
};
use sempre_model::Condition;
use sempre_test_support::user::instead_of_root;
use serde_json::{Value, json};
use std::{
    fs,
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::Path,
    process::{Command, Stdio},
};

fn own(path: &Path) {
    chown(path, instead_of_root("postgres").map(|user| user.uid.as_raw()), None).unwrap();
}

fn anonymous(cluster: &Cluster, name: &str) -> String {
    format!("mongodb://{}/?directConnection=true", rig::host(cluster, name))
}

/// Starts a server at a member's address, and names its files in the member's config file.
fn existing(cluster: &mut Cluster, name: &str, mut settings: Value) -> Background {
    let dir = cluster.folder.path().join(format!("{name}-old"));
    fs::create_dir(&dir).unwrap();
    own(&dir);
    let member = cluster.member(name);
    settings["storage"] = json!({ "dbPath": dir, "directoryPerDB": true });
    settings["net"] = json!({
        "bindIp": format!("{},127.0.0.1", member.address),
        "port": member.port,
        "unixDomainSocket": { "enabled": false },
    });
    settings["setParameter"] = json!({ "shutdownTimeoutMillisForSignaledShutdown": 2000 });
    let file = rig::set_own_file(cluster, name, &settings, &format!("data_dir = {dir:?}"));
    let mut command = Command::new(rig::program("mongod"));
    if let Some(user) = instead_of_root("postgres") {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    let child = command.arg("--config").arg(file).current_dir("/").stdout(Stdio::null()).spawn();
    let server = Background(child.unwrap());
    eval(&anonymous(cluster, name), "admin.command('ping')").unwrap();
    server
}

#[test]
#[ignore = "needs MongoDB"]
fn stand_alone_server_is_adopted_and_foreign_data_is_left_alone() {
    let mut cluster = Cluster::configure(vec![data("m1"), data("m2")]);
    rig::set_own_file(
        &mut cluster,
        "m1",
        &json!({ "sharding": { "clusterRole": "shardsvr" } }),
        "",
    );
    cluster.fails("m1", &["init", "--cluster", "test", "--engine", "mongodb"], "sharded cluster");

    let _servers = ["m1", "m2"].map(|name| {
        let server = existing(&mut cluster, name, json!({}));
        let insert = format!("app.rows.insert_one({{'_id': '{name}'}}).acknowledged");
        eval(&anonymous(&cluster, name), &insert).unwrap();
        server
    });
    let advice = rig::init(&mut cluster);
    assert!(advice.contains("clients must log in"), "{advice}");
    cluster.until_primary();
    let routed = rig::uri(&cluster, "m1", READ_WRITE);
    assert_eq!(eval(&routed, "app.rows.find_one()['_id']").unwrap(), "m1");

    // The initial sync would delete the database of the second server.
    cluster.join("m2");
    cluster.until_warning("is used by a server outside the replica set test");
    assert_eq!(eval(&anonymous(&cluster, "m2"), "app.rows.find_one()['_id']").unwrap(), "m2");
    rig::fails(&anonymous(&cluster, "m2"), "admin.command('shutdown')", "AutoReconnect");
    cluster.until_warning("holds a database from outside the replica set test");
    let old = cluster.folder.path().join("m2-old");
    assert!(old.join("app").is_dir() && !old.join("sempre.json").exists());
}

#[test]
#[ignore = "needs MongoDB"]
fn running_replica_set_is_adopted_one_server_at_a_time() {
    let names = ["m1", "m2", "m3"];
    let mut cluster = Cluster::configure(names.map(data).into());
    let key = cluster.folder.path().join("old.key");
    fs::write(&key, "theOldKey\nOfTheSet\n").unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    own(&key);
    let settings =
        json!({ "replication": { "replSetName": "shop" }, "security": { "keyFile": key } });
    let _servers = names.map(|name| existing(&mut cluster, name, settings.clone()));
    let hosts = names.map(|name| rig::host(&cluster, name));
    // The last server to be adopted is the primary.
    let members: Vec<_> =
        (0..3).map(|i| json!({ "_id": i, "host": hosts[i], "priority": 1 + i / 2 })).collect();
    let system = |hosts: &str, options: &str| {
        format!("mongodb://__system:theOldKeyOfTheSet@{hosts}/?authSource=local&{options}")
    };
    let initiate = format!(
        "admin.command('replSetInitiate', {})",
        json!({ "_id": "shop", "members": members })
    );
    let third = system(&hosts[2], "directConnection=true");
    eval(&third, &initiate).unwrap();
    until("the third server is the primary", || {
        eval(&third, "admin.command('hello')['isWritablePrimary']").ok().filter(|it| *it == true)
    });
    let create = "admin.command('createUser', 'shop', pwd='secret', roles=['root'])";
    eval(&system(&hosts.join(","), "replicaSet=shop"), create).unwrap();
    let set = format!("mongodb://shop:secret@{}/?replicaSet=shop", hosts.join(","));
    let load = rig::Load::start(&set);

    assert!(rig::init(&mut cluster).contains("stays in the replica set shop"));
    for (index, name) in names.into_iter().enumerate() {
        if index > 0 {
            cluster.until_condition(Condition::UnmanagedServerInSet, &hosts[index]);
            cluster.join(name);
        }
        cluster.until(&format!("{name} is adopted"), |cluster| {
            let role = cluster.status()?["members"][index]["role"].clone();
            (role == "standby" || role == "primary").then_some(())
        });
    }
    cluster.until_healthy();
    load.finish();
    for name in names {
        until_on(
            &cluster,
            name,
            "admin.command('getParameter', tlsMode=1)['tlsMode']",
            "preferTLS",
        );
    }

    // A new member knows only the cluster's key.
    cluster.place(data("m4"));
    cluster.join("m4");
    cluster.until_field("/members/3/state", "streaming");
}
