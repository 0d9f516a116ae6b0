//! The search for destructive transactions.

use super::{Shop, before};
use crate::common::run;
use serde_json::Value;
use std::{fs, path::Path};

/// One line for each operation.
pub fn lines(result: &Value) -> Vec<String> {
    let line = |found: &Value| {
        let texts =
            ["operation", "database", "table"].map(|key| found[key].as_str().map(String::from));
        let rows = found["rows"].as_u64().map(|rows| rows.to_string());
        texts.into_iter().chain([rows]).flatten().collect::<Vec<_>>().join(" ")
    };
    result["found"].as_array().unwrap().iter().map(line).collect()
}

fn table(name: &str) -> String {
    format!(
        "create table {name} (id int primary key, note text); insert into {name} select generate_series(1, 3000);"
    )
}

/// Destroys data in many ways, and checks the search. Returns its result.
fn search(shop: &Shop) -> Value {
    for name in ["a", "b", "c", "early", "kept"] {
        shop.sql(&table(name));
    }
    shop.sql("begin; alter table b rename to never; rollback");
    shop.sql("begin; drop table early; prepare transaction 'early'");
    shop.cluster.ok(&["backup", "run"]);

    // None of these destroys data.
    for statement in [
        "vacuum full kept",
        "cluster kept using kept_pkey",
        "reindex table kept",
        "alter table kept alter id type bigint",
        "alter table kept set unlogged; alter table kept set logged",
        "begin; delete from kept; truncate kept; drop table kept; rollback",
        "begin; savepoint s; delete from kept; drop table kept; rollback to s; insert into kept values (0); commit",
        "create temp table t as select * from kept; commit; delete from t; truncate t; drop table t",
        "create table t as select * from kept; delete from t; truncate t; drop table t",
        "create materialized view v as select * from kept; commit; refresh materialized view v",
        "delete from kept where id between 1 and 999",
        "update kept set note = (select string_agg(md5(n::text), '') from generate_series(1, 100000) n) where id = 0",
        "delete from kept where id = 0",
        "vacuum full pg_class",
        "vacuum full pg_namespace",
        "vacuum full pg_database",
    ] {
        shop.sql(statement);
    }

    let mut expected = Vec::new();
    let mut destroy = |database: &str, statement: &str, lines: &[&str]| {
        shop.sql_in(database, statement);
        expected.extend(lines.iter().map(|line| line.to_string()));
    };
    destroy("shop", "commit prepared 'early'", &["drop_table shop public.early"]);
    destroy("shop", "update a set note = 'x'", &["update shop public.a 3000"]);
    let each_in_a_subtransaction = "do $$ begin for n in 1..2000 loop begin delete from a where id = n; \
        perform 1 / (n % 4); exception when division_by_zero then end; end loop; end $$";
    destroy("shop", each_in_a_subtransaction, &["delete shop public.a 1500"]);
    destroy("shop", "truncate b", &["truncate shop public.b"]);
    destroy("shop", "alter table c rename to d", &[]);
    destroy("shop", "alter table d rename to e; drop table e", &["drop_table shop public.d"]);
    destroy("shop", "delete from kept; commit", &["delete shop public.kept 2001"]);

    // After a checkpoint, the catalog's changes are in page images.
    let methods = shop.sql(
        "select unnest(coalesce(enumvals, '{on}')) from pg_settings where name = 'wal_compression'",
    );
    for method in methods.lines() {
        let set = format!("set wal_compression = '{method}'; checkpoint;");
        destroy(
            "shop",
            &format!("{set} create schema s; {}", table(&format!("s.t_{method}"))),
            &[],
        );
        destroy(
            "shop",
            &format!("{set} drop schema s cascade"),
            &[&format!("drop_table shop s.t_{method}")],
        );
    }

    let partitioned = "create table p (id int) partition by range (id); \
        create table p1 partition of p for values from (0) to (600); \
        create table p2 partition of p for values from (600) to (1200); \
        create table p3 partition of p default; insert into p select generate_series(1, 1500)";
    destroy("shop", partitioned, &[]);
    destroy("shop", "update p set id = id + 100", &["update shop public.p 1500"]);
    destroy("shop", "drop table p1", &["drop_table shop public.p1"]);
    destroy("shop", "truncate p", &["truncate shop public.p"]);
    destroy("shop", "drop table p", &["drop_table shop public.p"]);

    destroy("postgres", "create database copy template shop", &[]);
    destroy("copy", "delete from a", &["delete copy public.a 1500"]);
    destroy("postgres", "drop database copy", &["drop_database copy"]);
    destroy(
        "postgres",
        "create database latin template template0 encoding 'LATIN1' locale 'C'",
        &[],
    );
    destroy("latin", &table("\"grün.\x1b[2J\""), &[]);
    let since = shop.now();
    destroy("latin", "drop table \"grün.\x1b[2J\"", &["drop_table latin public.\"grün.\x1b[2J\""]);

    let all = shop.find(&[]);
    assert_eq!(lines(&all), expected);
    assert_eq!(all["notes"], serde_json::json!([]));
    assert!(all["found"][1]["bytes"].as_u64() > Some(3000 * 50), "{all}");
    let text = shop.cluster.ok(&["backup", "find", "--since", &since]);
    assert!(
        text.lines().count() == 2
            && text.contains("grün.\\u{1b}[2J")
            && text.contains("--before-transaction"),
        "{text}"
    );

    // The repository alone is sufficient.
    let location = shop.location();
    let offline = |arguments: &[&str]| {
        let location = location.each_ref().map(String::as_str);
        let (code, out, err) =
            run(&[&["--json", "backup", "find"], &location[..], arguments].concat());
        assert_eq!(code, 0, "{err}");
        super::json(&out)
    };
    assert_eq!(lines(&offline(&["--table", "p"])).len(), 4);
    assert_eq!(
        lines(&offline(&["--database", "copy", "--table", "public.a"])),
        ["delete copy public.a 1500", "drop_database copy"]
    );
    assert_eq!(
        lines(&offline(&["--table", "kept", "--database", "shop", "--min-rows", "999"])),
        ["delete shop public.kept 999", "delete shop public.kept 2001"]
    );
    all
}

/// Restores the table of an operation under a new name. It must have all its rows.
fn restore_table(shop: &Shop, found: &Value, name: &str) {
    let [database, table] = ["database", "table"].map(|key| found[key].as_str().unwrap());
    let [option, value] = before(found);
    let done = shop.restore(database, &["--table", table, option, value, "--into", name]);
    assert_eq!(done["rows"], 3000);
    assert_eq!(shop.sql_in(database, &format!("select count(*) from {name}")), "3000");
}

/// The options in the result of a search lead to the state just before each operation.
pub fn scenario(shop: &Shop) {
    let all = search(shop);
    let last = all["found"].as_array().unwrap().len() - 1;
    for (index, name) in [(0, "early_ä"), (2, "a_ä"), (last, "_ä")] {
        restore_table(shop, &all["found"][index], name);
    }
    let [option, value] = before(&all["found"][last - 1]);
    shop.restore("copy", &[option, value, "--into", "copy"]);
    assert_eq!(shop.sql_in("copy", "select count(*) from a"), "0");
}

/// Removes the objects whose name contains `part`, and returns their number.
fn remove(dir: &Path, part: &str) -> usize {
    let remove_one = |path: std::path::PathBuf| match path.is_dir() {
        true => remove(&path, part),
        false => {
            usize::from(path.to_str().unwrap().contains(part) && fs::remove_file(&path).is_ok())
        }
    };
    fs::read_dir(dir).unwrap().map(|entry| remove_one(entry.unwrap().path())).sum()
}

#[test]
fn search_reports_missing_wal_and_continues_at_the_next_backup() {
    let shop = Shop::alone(None);
    shop.sql("create table a (); create table b (); create table c ()");
    shop.cluster.ok(&["backup", "run"]);
    shop.sql("drop table a; commit; select pg_switch_wal()");
    let lost = shop.sql("drop table b; commit; select pg_walfile_name(pg_switch_wal())");
    shop.sql("create table filler (); commit; select pg_switch_wal()");
    shop.cluster.ok(&["backup", "run"]);
    shop.sql("drop table c");
    shop.cluster.until_wal_archived();
    assert!(remove(Path::new(&shop.path("repository")), &lost[8..]) > 0);
    let found = shop.find(&[]);
    assert_eq!(lines(&found), ["drop_table shop public.a", "drop_table shop public.c"]);
    assert!(found["notes"].to_string().contains("is missing in the repository"), "{found}");
}

#[test]
fn search_leads_to_the_state_before_each_operation() {
    scenario(&Shop::alone(None));
}

mod smoke {
    use super::*;

    #[test]
    fn search_lists_exactly_the_destructive_transactions() {
        let shop = Shop::alone(None);
        restore_table(&shop, &search(&shop)["found"][2], "a_ä");
    }
}
