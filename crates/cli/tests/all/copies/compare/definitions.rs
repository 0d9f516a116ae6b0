//! Definitions that look different but are equal, and the reverse; indexes that miss rows.

use super::{assert_equal, compare, data::execute, findings, start};
use crate::{
    mariadb::rig::{EngineSetup, MARIADB, mysql},
    scenario::database::Database,
};

#[test]
fn mariadb_definitions_differ_only_in_meaning() {
    definitions(MARIADB, "IGNORED");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_definitions_differ_only_in_meaning() {
    definitions(mysql(), "INVISIBLE");
}

fn definitions(engine: EngineSetup, hidden: &str) {
    let database = Database::Mysql(engine, "standbys");
    let cluster = start(&database, &["a", "b"]);
    let run = |sql: &str| execute(&database, &cluster, sql);
    run(&format!(
        "CREATE TABLE old (v TEXT) CHARSET latin1; CREATE TABLE copied AS SELECT * FROM old; \
         CREATE TABLE h (a INT NOT NULL, b INT, UNIQUE (a, b) {hidden}); \
         CREATE TABLE m (n INT) ENGINE = MEMORY"
    ));
    let first = "CREATE TRIGGER f BEFORE INSERT ON x FOR EACH ROW DO 1";
    let reordered = format!("DROP TRIGGER f; {first}");
    let changes = [
        "ALTER TABLE x MODIFY v TEXT CHARSET latin1 COLLATE latin1_bin",
        "ALTER VIEW y AS SELECT v FROM x WITH CHECK OPTION",
        "SET sql_mode = ''; DROP PROCEDURE p; CREATE PROCEDURE p () DO 1",
        "ALTER EVENT e ON SCHEDULE AT '2037-02-02'",
        &reordered,
    ];
    for n in 0..changes.len() {
        run(&format!(
            "CREATE DATABASE d{n}; USE d{n}; CREATE TABLE x (v TEXT CHARSET latin1); \
             CREATE VIEW y AS SELECT v FROM x; CREATE PROCEDURE p () DO 1; \
             CREATE EVENT e ON SCHEDULE AT '2037-01-01' DO DO 1; \
             {first}; CREATE TRIGGER g BEFORE INSERT ON x FOR EACH ROW DO 2"
        ));
    }
    assert_eq!(findings(&assert_equal(&cluster, &[]), "not_compared"), [":m"]);
    for (n, change) in changes.iter().enumerate() {
        run(&format!("USE d{n}; SET sql_log_bin = 0; {change}"));
        let (_, report) = compare(&cluster, &["--database", &format!("d{n}")]);
        assert_eq!(report["verdict"], "different", "{change}: {report:#}");
    }
}

#[test]
fn postgresql_index_that_misses_a_row_on_every_member_is_reported() {
    let cluster = start(&Database::Postgresql, &["a", "b"]);
    let run = |sql: &str| execute(&Database::Postgresql, &cluster, sql);
    run(
        "CREATE TYPE e AS ENUM ('x'); CREATE DOMAIN d AS e; CREATE TABLE typed (k d PRIMARY KEY); \
         CREATE TABLE x (n int); CREATE INDEX by_n ON x (n)",
    );
    assert_eq!(findings(&assert_equal(&cluster, &[]), "not_compared"), [":typed"]);
    let toggle =
        "UPDATE pg_index SET indisready = NOT indisready WHERE indexrelid = 'by_n'::regclass";
    for sql in [toggle, "INSERT INTO x VALUES (1)", toggle] {
        run(sql);
    }
    assert_eq!(findings(&compare(&cluster, &[]).1, "differences"), ["a:x"]);
    assert!(cluster.status().unwrap()["oddities"].to_string().contains("REINDEX"));
    run("REINDEX INDEX by_n");
    assert_equal(&cluster, &[]);
    cluster.until_healthy();
}
