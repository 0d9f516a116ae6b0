//! `backup find`, and the restore of one collection or database.

use crate::{
    common::{cluster::Cluster, text},
    mongodb::{
        backups::{alone, defaults, run, until_archived},
        rig::{self, eval, uri},
    },
};
use serde_json::{Value, json};
use std::process::Command;

const ODD: &str = "-o'r d.é";

/// The documents, options and indexes of a collection.
fn content(uri: &str, database: &str, name: &str) -> Value {
    let expression = format!(
        "(lambda c: [list(c.find().sort('_id')), c.options(), c.options().get('viewOn') or \
         sorted(c.index_information().items())])(client[{database:?}][{name:?}])"
    );
    eval(uri, &expression).unwrap()
}

/// A cluster with a backup, and collections of every kind in `app`.
fn prepared() -> (Cluster, String) {
    let cluster = alone(defaults(), "");
    let (primary, odd) = (uri(&cluster, "m1", 0), format!("app[{ODD:?}]"));
    run(
        &primary,
        &[
            &format!("app.create_collection({ODD:?}, collation={{'locale': 'de'}})"),
            &format!("{odd}.insert_many({{'_id': i, 'v': i}} for i in range(1500))"),
            &format!(
                "{odd}.create_index([('w', 1), ('v', -1)], unique=True, collation={{'locale': 'simple'}})"
            ),
            &format!("app.command('collMod', {ODD:?}, validator={{'v': {{'$gt': 5}}}})"),
            "app.create_collection('capped', capped=True, size=4096).insert_one({})",
            "app.create_collection('clustered', clusteredIndex={'key': {'_id': 1}, 'unique': True}).insert_one({})",
            "app.create_collection('series', \
             timeseries={'timeField': 't', 'metaField': 'm'}).insert_one({'t': __import__('datetime').datetime.now(), 'm': 1})",
            "app.create_collection('view', viewOn='capped', pipeline=[{'$match': {}}])",
            "app.texts.create_index([('s', 'text')])",
            "[app.other.insert_one({'b': __import__('os').urandom(1000000)}) for _ in range(20)]",
        ],
    );
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    run(&primary, &[&format!("{odd}.insert_one({{'_id': -1, 'v': 9999}})")]);
    (cluster, primary)
}

/// The arguments that restore `app` to just before a result of `backup find`.
fn restore_before<'a>(found: &'a Value, more: &[&'a str]) -> Vec<&'a str> {
    let before = found["before"].as_array().unwrap().iter().map(|word| word.as_str().unwrap());
    ["restore", "--database", "app"].into_iter().chain(before).chain(more.iter().copied()).collect()
}

#[test]
#[ignore = "needs MongoDB"]
fn deleted_documents_are_found_and_restored_under_a_new_name() {
    let (cluster, primary) = prepared();
    let (expected, table) = (content(&primary, "app", ODD), format!("--table={ODD}"));
    run(&primary, &[&format!("app[{ODD:?}].delete_many({{}})"), "app.capped.drop()"]);
    until_archived(&cluster, &primary);
    let found = cluster.json(&["backup", "find"])["found"].clone();
    let summary = |found: &Value| json!([found["operation"], found["table"], found["rows"]]);
    let listed: Vec<_> = found.as_array().unwrap().iter().map(summary).collect();
    assert_eq!(listed, [json!(["delete", ODD, 1501]), json!(["drop_table", "capped", 1])]);

    let restored = cluster.json(&restore_before(&found[0], &[&table, "--into", "copy", "--yes"]));
    assert_eq!(restored["rows"], 1501);
    assert_eq!(content(&primary, "app", "copy"), expected);
    // The oplog and the other collection have 20 MB each, and the journal may have as much.
    let is_mounted = !restored["notes"].to_string().contains("not mounted");
    assert!(!is_mounted || restored["fetched_bytes"].as_u64() < Some(35_000_000), "{restored}");

    let names = || eval(&primary, "sorted(app.list_collection_names())").unwrap();
    let before = names();
    for (table, name, why) in [
        (&*table, "copy", "already exists"),
        (&*table, "a$b", "not a valid name"),
        ("--table=typo", "new", "did not exist at the target"),
    ] {
        cluster.fails("m1", &restore_before(&found[0], &[table, "--into", name, "--yes"]), why);
    }
    assert_eq!(names(), before);
}

#[test]
#[ignore = "needs MongoDB"]
fn dropped_database_is_restored_and_its_dump_loads() {
    let (cluster, primary) = prepared();
    let names = [ODD, "capped", "clustered", "series", "view", "texts"];
    let all = |database: &str| names.map(|name| content(&primary, database, name));
    let expected = all("app");
    run(&primary, &["client.drop_database('app')"]);
    until_archived(&cluster, &primary);
    let found = cluster.json(&["backup", "find"])["found"].clone();
    assert_eq!((&found[0]["operation"], &found[1]), (&json!("drop_database"), &Value::Null));

    cluster.ok(&restore_before(&found[0], &["--into", "copy", "--yes"]));
    assert_eq!(all("copy"), expected);

    let file = cluster.shared_dir("dumps").join("app.archive");
    cluster.ok(&restore_before(&found[0], &["--dump", text(&file)]));
    let mut load = Command::new(rig::program("mongorestore"));
    load.args(["--quiet", "--bypassDocumentValidation", "--uri", &primary]);
    assert!(load.arg(format!("--archive={}", file.display())).status().unwrap().success());
    assert_eq!(all("app"), expected);
}

#[test]
#[ignore = "needs MongoDB"]
fn undo_keeps_a_time_series_functions_collations_and_expired_documents() {
    let (cluster, primary) = prepared();
    run(
        &primary,
        &[
            "app['system.js'].insert_one({'_id': 'f', 'value': 1})",
            "app.create_collection('codes', collation={'locale': 'en', 'strength': 2}).insert_one({'c': 'a'})",
            "app.codes.create_index('c', unique=True, collation={'locale': 'simple'})",
            "app.codes.insert_one({'c': 'A'})",
            "app.audit.create_index('at', expireAfterSeconds=20)",
        ],
    );
    let names = ["series", "system.js", "codes"];
    let expected = names.map(|name| content(&primary, "app", name));
    run(&primary, &["app.series.drop()"]);
    until_archived(&cluster, &primary);
    let found = cluster.json(&["backup", "find", "--table", "series"])["found"].take();
    assert!(found.as_array().unwrap().len() == 1 && found[0]["rows"].is_null(), "{found}");
    let result = cluster.json(&restore_before(&found[0], &["--into", "back", "--yes"]));
    assert_eq!(names.map(|name| content(&primary, "back", name)), expected);
    assert!(result["notes"].to_string().contains("index at_1 of back.audit"), "{result}");
    assert!(!content(&primary, "back", "audit").to_string().contains("expireAfterSeconds"));
}
