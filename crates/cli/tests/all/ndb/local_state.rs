//! Locks and tables that only the primary's SQL node has.

use super::rig;
use crate::mariadb::{
    locks::{READ_LOCK, keeps_primary},
    rig::{administer, mysql, try_to_administer},
};
use sempre_model::Condition;

/// The manual's query that writes the statements of a conversion.
fn conversion_query() -> &'static str {
    let page = include_str!("../../../../../docs/engines/ndb.md");
    let section = page.split_once("### Converting tables").unwrap().1;
    section.split_once("```sql").unwrap().1.split_once("```").unwrap().0
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn read_lock_and_local_tables_keep_the_clients_on_the_primary() {
    let (cluster, make) = (rig::start(), mysql());
    let refuses = |arguments: &[&str], words: &str| {
        cluster.exits("b", arguments, 3, words);
    };
    let statements = (READ_LOCK, "INSERT INTO t.w VALUES (1)");
    keeps_primary(&cluster, &make, statements, Condition::NotWritable, || {
        refuses(&["switchover", "--yes"], "has locked a against writes");
    });

    administer(
        &cluster,
        "a",
        "CREATE TABLE t.parent (id INT PRIMARY KEY) ENGINE = InnoDB;
         CREATE TABLE t.child (id INT PRIMARY KEY, p INT,
           FOREIGN KEY (p) REFERENCES t.parent (id) ON DELETE CASCADE) ENGINE = InnoDB;
         INSERT INTO t.parent VALUES (1), (2); INSERT INTO t.child VALUES (1, 1), (2, 2)",
    );
    let tables = "only the primary has: InnoDB table t.child, InnoDB table t.parent";
    refuses(&["switchover", "--yes"], tables);
    cluster.until_condition(Condition::NdbLocalTables, "drop their foreign keys");
    cluster.until("the heartbeat has the tables", |cluster| {
        cluster.status()?["unreplicated"].get(1).cloned()
    });
    refuses(&["restart", "a"], tables);
    cluster.fails("b", &["restart", "--rolling"], tables);
    assert_eq!(cluster.status().unwrap()["primary"], "a");

    administer(&cluster, "a", &administer(&cluster, "a", conversion_query()));
    cluster.until_healthy();
    cluster.switchover(&["--to", "b"]);
    let cascade = "DELETE FROM t.parent WHERE id = 1; SELECT id FROM t.child";
    assert_eq!(administer(&cluster, "b", cascade), "2\n");

    administer(&cluster, "b", "CREATE TABLE t.own (id INT) ENGINE = InnoDB");
    cluster.switchover(&["--to", "a", "--force"]);
    let error = try_to_administer(&cluster, "a", "SELECT * FROM t.own").unwrap_err();
    assert!(error.contains("ERROR 1146"), "{error}");

    administer(&cluster, "a", "CREATE TABLE t.own (id INT PRIMARY KEY)");
    cluster.until_condition(Condition::NdbTablesHidden, "t.own");
    cluster.fails("a", &["switchover", "--yes"], "lacks accounts, stored programs or tables");
}
