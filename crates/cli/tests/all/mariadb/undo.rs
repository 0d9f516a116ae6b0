//! `sempre backup find` and `sempre restore --database`.

use crate::{
    common::{cluster::Cluster, told, until},
    mariadb::rig::{EngineSetup, MARIADB, administer, client, cluster_of, server_file},
};
use serde_json::Value;
use std::{
    fs::File,
    path::{Path, PathBuf},
};

/// The table with all column types, and its quoted name.
const ODD: &str = "a`.b; c\\";
const QUOTED: &str = "`a``.b; c\\`";

/// A cluster whose primary is `a`, with a repository.
struct Site {
    cluster: Cluster,
    is_mariadb: bool,
}

impl Site {
    fn start(engine: &EngineSetup, topology: &'static str, names: &[&str]) -> Self {
        let cluster = cluster_of(engine, topology, names);
        cluster.add_repository();
        Self { cluster, is_mariadb: engine.name == "mariadb" }
    }

    fn sql(&self, statements: &str) -> String {
        self.sql_at("a", statements)
    }

    fn sql_at(&self, member: &str, statements: &str) -> String {
        administer(&self.cluster, member, &format!("SET NAMES utf8mb4; {statements}"))
    }

    /// Loads a file with the stock client.
    fn load(&self, database: &str, file: &Path) {
        let mut client = client(&server_file(&self.cluster, "a", "sock").unwrap());
        let output = client.arg(database).stdin(File::open(file).unwrap()).output().unwrap();
        let (code, _, err) = told(output);
        assert_eq!(code, 0, "{}: {err}", file.display());
    }

    /// The result of `backup find`, once it has this many operations.
    fn find(&self, count: usize, arguments: &[&str]) -> Vec<Value> {
        let found = until("the operations are archived", || {
            let found =
                self.cluster.json(&[&["backup", "find"], arguments].concat())["found"].take();
            found.as_array().filter(|found| found.len() >= count).cloned()
        });
        assert_eq!(found.len(), count, "{found:#?}");
        found
    }

    /// Restores to just before an operation.
    fn try_restore(&self, at: &str, before: &Value, what: &[&str]) -> Result<Value, String> {
        let target = before["before"].as_array().unwrap().iter().map(|it| it.as_str().unwrap());
        let mut arguments = [&["--json", "restore", "--yes", "--database"], what].concat();
        arguments.extend(target);
        match self.cluster.at(at, &arguments) {
            (0, out, _) => Ok(serde_json::from_str(&out).unwrap()),
            (_, out, err) => Err(out + &err),
        }
    }

    fn restore(&self, at: &str, before: &Value, what: &[&str]) -> Value {
        let done = self.try_restore(at, before, what).unwrap_or_else(|e| panic!("{what:?}: {e}"));
        assert!(!done["notes"].to_string().contains("whole backup"), "{done}");
        done
    }

    /// The rows of a table with all column types, with every bit of the floats.
    fn rows(&self, member: &str, table: &str) -> String {
        let texts = "id, shop_id, tiny, small, medium, big, exact, short, single + 0e0, rounded, wide, \
            y, d, t, dt, UNIX_TIMESTAMP(ts), e + 0, s + 0, hidden, computed, kept, LENGTH(lb), CRC32(lb)";
        let bytes = "bit1 bit64 c long_char v latin wide_text b tb e s j g".split(' ');
        let bytes: Vec<_> = bytes.map(|column| format!("HEX({column})")).collect();
        self.sql_at(
            member,
            &format!("SELECT {texts}, {} FROM {table} ORDER BY id", bytes.join(",")),
        )
    }

    /// Everything in a copy of `shop` that must equal the original.
    fn content(&self, database: &str) -> String {
        let mut queries = format!(
            "USE {database}; SELECT * FROM shop; SELECT * FROM parts PARTITION (high); SELECT * FROM a_outer; \
             SELECT HEX(DEFAULT(v)), HEX(DEFAULT(b)) FROM {QUOTED};"
        );
        if self.is_mariadb {
            queries += "SELECT *, row_start, row_end FROM history FOR SYSTEM_TIME ALL; \
                SELECT * FROM periods FOR SYSTEM_TIME ALL ORDER BY id";
        }
        self.sql(&queries) + &self.rows("a", &format!("{database}.{QUOTED}"))
    }

    fn has_no_staging_objects(&self) {
        let left = "SHOW DATABASES LIKE 'sempre%'; \
            SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_NAME LIKE 'sempre_restoring%'";
        assert_eq!(self.sql(left), "");
    }
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/all/mariadb/undo").join(name)
}

fn summary(found: &[Value]) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let line =
        |it: &Value| format!("{} {} {}", text(&it["operation"]), text(&it["table"]), it["rows"]);
    found.iter().map(line).collect()
}

fn mistakes_are_found_and_undone(engine: &EngineSetup, topology: &'static str, names: &[&str]) {
    let site = Site::start(engine, topology, names);
    site.load("t", &fixture("shop.sql"));
    if site.is_mariadb {
        site.load("t", &fixture("mariadb.sql"));
    }
    site.cluster.ok(&["backup", "run"]);
    // The log has no row for the cascade, and it removes the directory of a database.
    site.sql("DELETE FROM shop.shop WHERE id = 2; CREATE DATABASE gone; CREATE TABLE gone.t (id INT PRIMARY KEY)");
    site.sql("DROP DATABASE gone");
    let (content, rows) = (site.content("shop"), site.rows("a", &format!("shop.{QUOTED}")));
    assert_eq!(rows.lines().count(), 4);

    let compress = if site.is_mariadb {
        "SET GLOBAL log_bin_compress = 1, GLOBAL log_bin_compress_min_len = 10;"
    } else {
        ""
    };
    let partial = if site.is_mariadb { "" } else { "SET binlog_row_value_options = PARTIAL_JSON;" };
    site.sql(&format!(
        "USE shop; UPDATE {QUOTED} SET medium = 77; {compress} {partial} \
         UPDATE {QUOTED} SET j = JSON_REPLACE(j, '$.k', 1), medium = 78; DELETE FROM {QUOTED} WHERE id < 3; \
         SET binlog_row_image = MINIMAL; UPDATE parts SET v = NULL WHERE id >= 700; \
         ALTER TABLE parts TRUNCATE PARTITION low; TRUNCATE parts; \
         CREATE TEMPORARY TABLE scratch (id INT PRIMARY KEY); DROP TEMPORARY TABLE scratch"
    ));
    let found = site.find(6, &["--database", "shop", "--min-rows", "3"]);
    let expected = [
        format!("update {ODD} 4"),
        format!("update {ODD} 4"),
        format!("delete {ODD} 3"),
        "update parts 1800".into(),
        "truncate parts null".into(),
        "truncate parts null".into(),
    ];
    assert_eq!(summary(&found), expected);
    assert_eq!(summary(&site.find(1, &["--table", "t"])), ["drop_database - null"]);
    let (before, damaged) = (&found[0], site.content("shop"));

    // One table, from a standby's host.
    let done = site.restore("b", before, &["shop", "--table", ODD, "--into", "x`; y.z"]);
    assert!(done["rows"] == 4 && done["notes"].to_string().contains("to_shop"), "{done}");
    let copy = "shop.`x``; y.z`";
    assert_eq!(site.rows("a", copy), rows);
    let of_copy = |columns: &str, view: &str| {
        let view = format!("information_schema.{view} WHERE TABLE_NAME = 'x`; y.z'");
        site.sql(&format!("SELECT DISTINCT {columns} FROM {view} ORDER BY 1"))
    };
    assert!(of_copy("INDEX_NAME", "STATISTICS").contains("by_text"));
    assert_eq!(of_copy("CONSTRAINT_TYPE", "TABLE_CONSTRAINTS"), "CHECK\nPRIMARY KEY\n");
    assert_eq!(of_copy("AUTO_INCREMENT", "TABLES"), "901\n");
    until("the copy is replicated", || {
        let exists = !site.sql_at("b", "SHOW TABLES FROM shop LIKE 'x%'").is_empty();
        (exists && site.rows("b", copy) == rows).then_some(())
    });

    // The database. Its programs act only on the copy.
    let notes = site.restore("a", before, &["shop", "--into", "old shop"])["notes"].to_string();
    assert_eq!(site.content("`old shop`"), content);
    assert!(
        notes.contains("lacks trigger `audits`") && notes.contains("`purges` is disabled"),
        "{notes}"
    );
    let counted = "USE `old shop`; INSERT INTO parts VALUES (-1, ''); SELECT orders FROM shop; \
        SELECT n FROM a_outer; SELECT COUNT(*) FROM t.audit; \
        SELECT STATUS FROM information_schema.EVENTS WHERE EVENT_SCHEMA = DATABASE(); \
        DELETE FROM shop WHERE id = 1; SELECT COUNT(*) FROM";
    assert_eq!(site.sql(&format!("{counted} {QUOTED}")), "1\n2501\n0\nDISABLED\n0\n");
    if site.is_mariadb {
        let next = "INSERT INTO `old shop`.history () VALUES () RETURNING id; SELECT NEXTVAL(shop.numbers)";
        assert_eq!(site.sql(next), "2\n2\n");
    }
    assert_eq!(site.content("shop"), damaged);

    let dump = site.cluster.shared_dir("dumps").join("shop.sql");
    site.restore("b", before, &["shop", "--dump", dump.to_str().unwrap()]);
    site.sql("CREATE DATABASE loaded");
    site.load("loaded", &dump);
    assert_eq!(site.content("loaded"), content);

    for (what, expected) in [
        (&["shop", "--table", "parts", "--into", "shop"][..], "already exists"),
        (&["shop", "--into", "t"], "already exists"),
        (&["shop", "--table", "parts", "--into", "space "], "not a valid name"),
        (&["gone", "--table", "t", "--into", "new"], "does not exist in the cluster"),
        (&["shop", "--table", "x`; y.z", "--into", "new"], "did not exist at the recovery target"),
    ] {
        let error = site.try_restore("b", before, what).unwrap_err();
        assert!(error.contains(expected), "{what:?}: {error}");
    }
    let early = serde_json::json!({"before": ["--to-time", "2020-01-01T00:00:00Z"]});
    let error = site.try_restore("a", &early, &["shop", "--into", "new"]).unwrap_err();
    assert!(error.contains("before the end of the first backup"), "{error}");
    let error = site.try_restore("a", before, &["shop", "--into", "new", "--bin-dir", "/x/y"]);
    assert!(error.as_ref().unwrap_err().contains("was not found"), "{error:?}");

    // A failure in the middle of the rows leaves nothing.
    site.sql("SET GLOBAL max_allowed_packet = 1048576");
    let error = site.try_restore("a", before, &["shop", "--into", "new"]).unwrap_err();
    assert!(error.contains("max_allowed_packet must be at least 1200000"), "{error}");
    assert_eq!(site.sql("SHOW DATABASES LIKE 'new'; SHOW TABLES FROM shop LIKE 'new'"), "");
    site.has_no_staging_objects();
    assert_eq!(site.content("shop"), damaged);
}

#[test]
fn mistakes_are_found_and_undone_in_mariadb() {
    mistakes_are_found_and_undone(&MARIADB, "standbys", &["a", "b"]);
}

mod names;
mod variants;
