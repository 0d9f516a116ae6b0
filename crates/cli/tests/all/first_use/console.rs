//! The console in headless Chromium, without a login and with each role.

use crate::common::{
    cluster::{Cluster, data, query},
    text, words,
    writer::Writer,
};
use serde_json::json;
use std::process::Command;

#[test]
#[ignore = "needs Chromium"]
fn console_shows_each_role_its_part_and_undoes_a_mistake() {
    let cluster = Cluster::start(["db1", "db2", "db3"].map(data).into(), &[]);
    let routed = cluster.member("db3").read_write();
    let writer = Writer::start(&routed, 0);
    query(&routed, r#"create table "<b>orders" as select generate_series(1, 500) id"#).unwrap();
    cluster.add_repository();
    cluster.ok(&words("backup run"));
    let files = cluster.shared_dir("files");
    cluster.ok(&["backup", "files", "add", "invoices", "--path", text(&files), "--member", "db1"]);
    cluster.switchover(&["--to", "db2"]);
    cluster.until_healthy();
    std::fs::remove_dir(&files).unwrap();
    cluster.fails("db1", &words("backup run --files invoices"), "SEMPRE-0073");
    query(&routed, r#"drop table "<b>orders""#).unwrap();
    cluster.ok(&words("config set parameters.shared_buffers=20MB parameters.app.secret=MadeUp-1 restrict_anonymous_reads=on"));
    let tokens = ["viewer", "operator", "admin"]
        .map(|role| cluster.ok_at("db1", &["access", "add", role, "--role", role]));
    let drivers = std::env::var("SEMPRE_DRIVERS").unwrap_or("/var/tmp/sempre-drivers".into());
    let mut node = Command::new("node");
    node.env("NODE_PATH", format!("{drivers}/node_modules"));
    node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/first_use/console.cjs"));
    node.arg(json!({"rest": cluster.member("db3").rest(), "tokens": tokens}).to_string());
    assert!(node.status().unwrap().success(), "the script's error is above");
    writer.stop();
    for table in ["before_mistake", "at_time"] {
        assert_eq!(query(&routed, &format!("select sum(id) from {table}")).unwrap(), "125250");
    }
}
