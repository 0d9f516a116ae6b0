//! Unlogged tables and sequences are named before they are lost.

use super::messages;
use crate::common::{
    base_port,
    cluster::{Cluster, data, dsn, query},
    plain_server::{done, home, postgres, start},
};
use sempre_model::Condition;

#[test]
fn join_status_and_switchover_name_unlogged_tables_and_a_rolling_restart_keeps_them() {
    let mut cluster = Cluster::formed(vec![data("m1"), data("m2")], &[]);
    cluster.sql("m1", "create database shop");
    let shop = cluster.member("m1").direct().replace("/postgres?", "/shop?");
    let tables = r#"create unlogged table "Cart's" (id serial); insert into "Cart's" default values;
        create unlogged table empty (id int); create unlogged table cache as select 1;
        comment on table cache is 'sempre:disposable'"#;
    query(&shop, tables).unwrap();
    let named = "contents: unlogged table shop.public.\"Cart's\"\n";
    let joined = messages(&cluster, "m2", &["join", cluster.ok(&["token"]).trim()]);
    assert!(joined.contains(named), "{joined}");
    cluster.run("m2");
    cluster.until_condition(
        Condition::UnreplicatedObjects,
        "only m1 has the contents of unlogged table shop",
    );
    cluster.until_field("/members/1/state", "streaming");

    let restarted = messages(&cluster, "m1", &["restart", "--rolling"]);
    assert!(restarted.contains("Cart's"), "{restarted}");
    assert_eq!(query(&shop, r#"select count(*) from "Cart's""#).unwrap(), "1");

    cluster.sql("m1", "create unlogged table recent as select 1");
    let switched = messages(&cluster, "m2", &["switchover", "--yes"]);
    assert!(switched.contains("postgres.public.recent"), "{switched}");
    assert!(cluster.last_change()["evidence"].to_string().contains("Cart's"));
    cluster.until_healthy();
}

#[test]
fn adoption_and_migration_name_unlogged_tables() {
    let mut site = Cluster::configure(vec![data("m1")]);
    let (old, port) = (home(&site).join("data"), base_port());
    done(postgres("initdb").arg("-D").arg(&old).args(["-N", "-A", "trust"]));
    start(&old, port);
    let create =
        "do 'begin create role postgres superuser login; exception when duplicate_object then end'";
    done(postgres("psql").args([
        "-h",
        "127.0.0.1",
        "-p",
        &port.to_string(),
        "-c",
        create,
        "postgres",
    ]));
    let source = dsn("127.0.0.1", port);
    query(&source, "create unlogged table carts as select 1").unwrap();

    let adopting = Cluster::configure(vec![data("a1").postgres(&format!("data_dir = {old:?}"))]);
    let adopted = messages(&adopting, "a1", &["init"]);
    assert!(adopted.contains("postgres.public.carts"), "{adopted}");

    let paired = messages(&site, "m1", &["init", "--standby-of", &source]);
    assert!(paired.contains("postgres.public.carts"), "{paired}");
    site.run("m1");
    site.until_field("/members/0/state", "streaming");
    site.until_condition(Condition::UnreplicatedObjects, "only source has the contents of");
    done(postgres("pg_ctl").arg("-D").arg(&old).args(["stop", "-w", "-s", "-m", "fast"]));
    let moved = messages(&site, "m1", &["site", "failover", "--yes"]);
    assert!(moved.contains("postgres.public.carts"), "{moved}");
}
