//! The restore of one table or database.

use super::Shop;
use crate::common::{
    cluster::{data, signal},
    processes_below, psql, run, sempre, told, until,
};
use nix::{sys::signal::Signal, unistd::Pid};
use std::{fs, path::Path, process::Stdio};

const SCHEMA: &str = r#"
    create role clerk; create role guest;
    create table customers (id int primary key); insert into customers values (1);
    create table audit (at timestamptz);
    create sequence tickets;
    create table orders (
        id int generated always as identity primary key, number serial unique,
        ticket int default nextval('tickets'), customer int references customers,
        parent int references orders, price int check (price > 0),
        double int generated always as (price * 2) stored);
    create index by_price on orders (price);
    create function log() returns trigger language plpgsql as 'begin insert into public.audit values (now()); return new; end';
    create trigger log after insert on orders for each row execute function log();
    alter table orders owner to clerk; grant select on orders to guest;
    alter table orders enable row level security; create policy cheap on orders using (price < 3);
    insert into orders (customer, price) select 1, generate_series(1, 10);
    create view report as select * from orders;
    create schema "a.b";
    create table "a.b"."x"";drop table audit;--*" (id serial primary key) partition by range (id);
    create table "a.b".low partition of "a.b"."x"";drop table audit;--*" for values from (0) to (5);
    create table high partition of "a.b"."x"";drop table audit;--*" default;
    insert into "a.b"."x"";drop table audit;--*" select from generate_series(1, 9);
    create table "a.b".customers ();
    create type mood as enum ('fine'); create table moods (m mood);
"#;

pub fn tables(shop: &Shop) {
    let too_early = shop.now();
    shop.sql(SCHEMA);
    shop.cluster.ok(&["backup", "run"]);
    shop.sql("insert into orders (price) values (11)");
    let (rows, time) = (shop.sql("table orders order by id"), shop.now());
    shop.sql(
        "delete from orders; insert into orders (price) values (99); create table later (); \
        create index old_pkey on audit (at); drop table moods; drop type mood",
    );
    let long = "n".repeat(64);
    let into = |table, name| ["--table", table, "--to-time", &time, "--into", name];

    let done = shop.restore("shop", &into("orders", "public.old"));
    assert_eq!((&done["rows"], shop.sql("table old order by id")), (&11.into(), rows.clone()));
    let notes = done["notes"].to_string();
    assert!(
        notes.contains("REFERENCES public.customers") && notes.contains("CREATE TRIGGER log"),
        "{notes}"
    );
    let indexes = "select string_agg(indexname, ' ' order by indexname) from pg_indexes where tablename = 'old'";
    assert_eq!(shop.sql(indexes), "old_by_price old_number_key old_pkey1");
    let constraints = "select string_agg(contype::text, '' order by contype) from pg_constraint \
        where conrelid = 'old'::regclass and contype <> 'n'";
    assert_eq!(shop.sql(constraints), "cfpu");
    assert_eq!(shop.sql("select tableowner from pg_tables where tablename = 'old'"), "clerk");
    assert_eq!(shop.sql("set role guest; select count(*) from old"), "2");
    // The copy has its own sequences, and the original's continue.
    shop.sql("insert into old (price) select generate_series(1, 100); delete from customers");
    let next = "insert into orders (price) values (1) returning id, number, ticket";
    assert_eq!(shop.sql(next), "13|13|13");
    assert_eq!(
        shop.sql("select (select count(*) from audit), (select count(*) from report)"),
        "13|2"
    );

    // A partitioned table returns under its own name, and a partition as a table of its own.
    let odd = "x\";drop table audit;--*";
    assert_eq!(shop.restore("shop", &into("high", "it's \\ \"high\""))["rows"], 5);
    assert_eq!(shop.sql(r#"select count(*) from "a.b"."x"";drop table audit;--*""#), "9");
    shop.sql("drop schema \"a.b\" cascade");
    shop.restore("shop", &into(odd, odd));
    assert_eq!(shop.sql(r#"select count(*), (select count(*) from "a.b".low) from "a.b"."x"";drop table audit;--*""#), "9|4");

    let relations = "select count(*) from pg_class";
    let count = shop.sql(relations);
    shop.refused("shop", &into("orders", "audit"), "already exists");
    shop.refused("shop", &into("orders", &long), "longer than 63");
    shop.refused("shop", &into("later", "new"), "did not exist");
    shop.refused("shop", &into("customers", "new"), "ambiguous");
    shop.refused("shop", &into("moods", "new"), "mood");
    shop.refused("shpo", &into("orders", "new"), "no database `shpo`");
    shop.refused(
        "shop",
        &["--table", "orders", "--to-time", &too_early, "--into", "new"],
        "before the first backup",
    );
    assert_eq!(shop.sql(relations), count);

    let file = shop.path("orders.sql");
    shop.refused("shop", &["--table", "report", "--dump", &file], "is not a table");
    assert!(!Path::new(&file).exists());
    shop.restore("shop", &["--table", "orders", "--to-time", &time, "--dump", &file]);
    shop.refused("shop", &["--table", "orders", "--dump", &file], "already exists");
    shop.sql("drop table orders cascade; insert into customers values (1)");
    let dsn = shop.cluster.member("m1").direct() + "&dbname=shop";
    let (code, _, error) = told(psql().args([&dsn, "-f", &file]).output().unwrap());
    assert_eq!((code, shop.sql("table orders order by id")), (0, rows), "{error}");
}

pub fn databases(shop: &Shop) {
    let odd = "host=x 'my\" db;";
    shop.sql(
        "create database \"host=x 'my\"\" db;\" template template0 encoding 'LATIN1' locale 'C'",
    );
    shop.sql("alter database \"host=x 'my\"\" db;\" set work_mem = '7MB'");
    shop.sql_in(odd, "create table t (word text primary key); create view v as table t");
    shop.cluster.ok(&["backup", "run"]);
    shop.sql_in(odd, "insert into t values ('grün')");
    // No commit lies between this time and the removal of the database's files.
    let time = shop.now();
    shop.sql("drop database \"host=x 'my\"\" db;\"");
    let name = "new \"db\"; ä";
    assert_eq!(shop.restore(odd, &["--to-time", &time, "--into", name])["rows"], 1);
    let facts =
        "select word, current_setting('server_encoding'), current_setting('work_mem') from v";
    assert_eq!(shop.sql_in(name, facts), "grün|LATIN1|7MB");
    shop.refused(odd, &["--to-time", &time, "--into", "shop"], "already exists");
    shop.refused(odd, &["--into", "other"], "did not exist");
}

#[test]
fn dropped_database_is_restored_and_dumped() {
    let shop = Shop::alone(None);
    shop.sql("create table t as select 42 n");
    databases(&shop);
    shop.cluster.exits("m1", &["restore", "--database", "shop", "--into", "new"], 2, "--yes");

    // A dump needs no cluster, but it needs `pg_dump`.
    let (location, file, bin) = (shop.location(), shop.path("shop.sql"), shop.path("bin"));
    let mut arguments = vec!["restore", "--database", "shop", "--dump", &file];
    arguments.extend(location.iter().map(String::as_str));
    fs::create_dir(&bin).unwrap();
    for entry in fs::read_dir(crate::common::program(""))
        .unwrap()
        .flatten()
        .filter(|e| e.file_name() != "pg_dump")
    {
        std::os::unix::fs::symlink(entry.path(), Path::new(&bin).join(entry.file_name())).unwrap();
    }
    let mut without = sempre();
    let (code, _, error) =
        told(without.env("SEMPRE_PG_BIN", &bin).args(&arguments).output().unwrap());
    assert!(code == 1 && error.contains("has no `pg_dump`"), "{error}");
    let (code, _, error) = run(&arguments);
    assert!(
        code == 0 && fs::read_to_string(&file).unwrap().contains("FROM stdin;\n42\n"),
        "{error}"
    );
}

pub fn interruptions() {
    let shop = Shop::alone(None);
    shop.sql("create table t as select 1 n");
    shop.sql("create database blocker");
    shop.cluster.ok(&["backup", "run"]);
    // The restores wait for this transaction when they take their names.
    shop.sql("begin; create table copy (); alter database blocker rename to copy; prepare transaction 'names'");
    let waiting =
        || shop.sql("select count(*) from pg_stat_activity where wait_event = 'transactionid'");
    let unfinished =
        || shop.sql("select count(*) from pg_database where datname like 'sempre_restore%'");
    let interrupt = |arguments: &[&str], with: Signal| {
        let mut command = sempre();
        command
            .arg("--config")
            .arg(&shop.cluster.members[0].config)
            .args(shop.restore_arguments("shop", arguments));
        let mut child = command.stdout(Stdio::null()).spawn().unwrap();
        until("the restore waits", || {
            assert!(child.try_wait().unwrap().is_none());
            (waiting() == "1").then_some(())
        });
        signal(Pid::from_raw(child.id().try_into().unwrap()), with);
        assert!(!child.wait().unwrap().success());
        fs::read_dir(&shop.scratch).unwrap().count()
    };
    assert_eq!(interrupt(&["--table", "t", "--into", "copy"], Signal::SIGINT), 0);
    until("the load is cancelled", || (waiting() == "0").then_some(()));
    assert_eq!(interrupt(&["--into", "copy"], Signal::SIGTERM), 0);
    assert_eq!(unfinished(), "0");
    assert_eq!(interrupt(&["--into", "copy"], Signal::SIGKILL), 1);
    assert_eq!(unfinished(), "1");

    // The next run removes the server, the mounts, the files and the database of the killed one.
    shop.restore("shop", &["--into", "second"]);
    assert_eq!((unfinished(), processes_below(Path::new(&shop.scratch))), ("0".into(), vec![]));
    shop.sql("rollback prepared 'names'");
    assert_eq!(
        shop.sql("select to_regclass('copy'), count(*) from pg_database where datname = 'copy'"),
        "|0"
    );
}

#[test]
fn table_is_restored_from_a_standby_host_and_shares_nothing_with_the_original() {
    tables(&Shop::start(vec![data("m1"), data("m2")]));
}
