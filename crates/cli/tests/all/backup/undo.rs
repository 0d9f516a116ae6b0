//! `sempre backup find` and `sempre restore --database` on PostgreSQL.

mod extract;
mod find;
mod surroundings;

use super::backups::json;
use crate::common::cluster::{Cluster, Spec, data, query};
use crate::common::{cluster::witness, told};
use serde_json::Value;

/// A cluster with a repository and a scratch directory. `m1` is the primary.
struct Shop {
    cluster: Cluster,
    scratch: String,
}

impl Shop {
    fn start(specs: Vec<Spec>) -> Self {
        let policy = ["postgresql.max_prepared_transactions=5"];
        // A single member has a permanent warning.
        let cluster = if specs.len() > 1 {
            Cluster::start(specs, &policy)
        } else {
            Cluster::formed(specs, &policy)
        };
        cluster.add_repository();
        let scratch = cluster.shared_dir("scratch").to_str().unwrap().to_owned();
        let shop = Self { cluster, scratch };
        shop.sql_in("postgres", "create database shop");
        shop
    }

    /// One member, with the binaries of `scripts/postgresql.sh` or the default ones.
    fn alone(major: Option<u32>) -> Self {
        let lines =
            major.map(|major| format!("bin_dir = '/var/tmp/sempre-postgresql-{major}/bin'"));
        Self::start(vec![data("m1").postgres(&lines.unwrap_or_default())])
    }

    fn sql_in(&self, database: &str, statement: &str) -> String {
        let primary = self.cluster.until_primary();
        let encoded: String = database.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let dsn = format!(
            "{}&client_encoding=UTF8&dbname={encoded}",
            self.cluster.member(&primary).direct()
        );
        query(&dsn, statement).unwrap_or_else(|error| panic!("{statement}: {error}"))
    }

    fn sql(&self, statement: &str) -> String {
        self.sql_in("shop", statement)
    }

    /// A time after all earlier commits, and before all later ones.
    fn now(&self) -> String {
        let time = "to_char(clock_timestamp() at time zone 'UTC' + '1 ms', 'YYYY-MM-DD\"T\"HH24:MI:SS.MS\"Z\"')";
        self.sql_in("postgres", &format!("select {time}, pg_sleep(0.003)")).replace('|', "")
    }

    fn path(&self, name: &str) -> String {
        self.cluster.folder.path().join(name).to_str().unwrap().to_owned()
    }

    /// The options that open the repository without the cluster.
    fn location(&self) -> [String; 4] {
        self.cluster.until_wal_archived();
        std::fs::write(self.path("key"), self.cluster.ok(&["backup", "key"])).unwrap();
        ["--dir".into(), self.path("repository"), "--key-file".into(), self.path("key")]
    }

    fn find(&self, arguments: &[&str]) -> Value {
        json(&self.cluster.ok(&[&["--json", "backup", "find"], arguments].concat()))
    }

    fn restore_arguments<'a>(&'a self, database: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
        let common =
            ["--json", "restore", "--yes", "--scratch-dir", &self.scratch, "--database", database];
        [&common, arguments].concat()
    }

    /// Runs a restore on the last member, and checks that it leaves no temporary file.
    fn try_restore(&self, database: &str, arguments: &[&str]) -> Result<Value, String> {
        let member = &self.cluster.members.last().unwrap().spec.name;
        let (code, out, err) =
            self.cluster.at(member, &self.restore_arguments(database, arguments));
        assert_eq!(std::fs::read_dir(&self.scratch).unwrap().count(), 0, "{err}");
        if code == 0 { Ok(json(&out)) } else { Err(err) }
    }

    fn restore(&self, database: &str, arguments: &[&str]) -> Value {
        self.try_restore(database, arguments)
            .unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
    }

    fn refused(&self, database: &str, arguments: &[&str], why: &str) {
        let error = self.try_restore(database, arguments).unwrap_err();
        assert!(error.contains(why), "{arguments:?}: {error}");
    }
}

/// The option that restores to just before an operation.
fn before(found: &Value) -> [&str; 2] {
    [0, 1].map(|index| found["before"][index].as_str().unwrap())
}

fn search_and_restore(major: u32) {
    find::scenario(&Shop::alone(Some(major)));
    extract::tables(&Shop::alone(Some(major)));
    extract::databases(&Shop::alone(Some(major)));
}

#[test]
#[ignore = "needs newer PostgreSQL versions: reads their WAL and catalogs"]
fn version_17_is_searched_and_restored() {
    search_and_restore(17);
}

#[test]
#[ignore = "needs newer PostgreSQL versions: reads their WAL and catalogs"]
fn version_18_is_searched_and_restored() {
    search_and_restore(18);
}

#[test]
fn interrupted_restore_leaves_nothing() {
    extract::interruptions();
}

#[test]
fn search_follows_a_switchover_and_a_witness_restores() {
    let shop = Shop::start(vec![data("m1"), data("m2"), witness("w1")]);
    shop.sql("create table a as select 1 n; create table b as select 2 n");
    shop.cluster.ok(&["backup", "run"]);
    shop.sql("drop table a");
    shop.cluster.switchover(&["--to", "m2"]);
    shop.cluster.primary_is("m2");
    shop.sql("truncate b");
    let found = shop.find(&[]);
    assert_eq!(find::lines(&found), ["drop_table shop public.a", "truncate shop public.b"]);
    for (index, table) in ["a", "b"].into_iter().enumerate() {
        let [option, value] = before(&found["found"][index]);
        shop.restore("shop", &["--table", table, option, value, "--into", &format!("{table}2")]);
    }
    assert_eq!(shop.sql("select * from a2, b2"), "1|2");
}

#[test]
#[ignore = "needs root: hides /dev/fuse in a mount namespace"]
fn whole_backup_is_fetched_without_fuse() {
    let shop = Shop::alone(None);
    shop.sql("create table a as select 1 n");
    shop.cluster.ok(&["backup", "run"]);
    let mut command = std::process::Command::new("unshare");
    command.args(["-m", "sh", "-c", "mount --bind /dev/null /dev/fuse && exec \"$@\"", "sh"]);
    command.args([crate::common::binary(), "--config"]).arg(&shop.cluster.members[0].config);
    command.args(shop.restore_arguments("shop", &["--table", "a", "--into", "b"]));
    let (code, out, err) = told(command.output().unwrap());
    assert!(code == 0 && out.contains("the whole backup was fetched"), "{out} {err}");
    assert_eq!(shop.sql("table b"), "1");
    assert_eq!(std::fs::read_dir(&shop.scratch).unwrap().count(), 0);
}

#[test]
#[ignore = "needs root: mounts the backup"]
fn restore_of_a_table_does_not_depend_on_the_size_of_the_database() {
    // Recovery fetches every page that the WAL changes, and a VACUUM would change all of `other`.
    let shop = Shop::alone(None);
    shop.sql(
        "create table orders (id int primary key, note text); \
        insert into orders select n, md5(n::text) from generate_series(1, 100000) n; \
        create table other (filler text) with (autovacuum_enabled = off)",
    );
    let fetched = [100_000, 1_200_000].map(|rows| {
        shop.sql(&format!(
            "insert into other select repeat(md5(n::text), 31) from generate_series(1, {rows}) n"
        ));
        shop.sql("checkpoint");
        shop.cluster.ok(&["backup", "run"]);
        shop.sql("update orders set note = 'changed' where id <= 1000");
        shop.cluster.until_wal_archived();
        let size = shop.sql("select sum(pg_database_size(oid))::int8 >> 20 from pg_database");
        let runs = [1, 2, 3].map(|_| {
            let done = shop.restore("shop", &["--table", "orders", "--into", "copy"]);
            assert_eq!(
                shop.sql("select count(*) from copy where note = 'changed'; drop table copy"),
                "1000"
            );
            (done["took_ms"].as_u64().unwrap(), done["fetched_bytes"].as_u64().unwrap() >> 20)
        });
        println!("{size} MB: {runs:?} (ms, MB fetched)");
        runs[0].1
    });
    assert!(fetched[1] < fetched[0] * 3 / 2, "{fetched:?}");
}
