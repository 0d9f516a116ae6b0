//! The tables that are compared.

use crate::{
    common::cluster::Cluster, mariadb::rig::administer, mongodb::rig::on,
    scenario::database::Database,
};

const TABLES: &str = "CREATE TABLE changed (id int PRIMARY KEY, v varchar(20), n int); \
    CREATE TABLE missing (id int PRIMARY KEY); INSERT INTO missing VALUES (1), (2), (3); \
    CREATE TABLE indexed (id int PRIMARY KEY, v varchar(20)); CREATE INDEX by_v ON indexed (v); \
    INSERT INTO indexed VALUES (1, 'needle'), (2, 'other'), (3, NULL); \
    CREATE TABLE hot (id int PRIMARY KEY, n int); INSERT INTO hot VALUES (1, 0), (2, 0); \
    CREATE TABLE queue (id int PRIMARY KEY); \
    CREATE TABLE altered (id int PRIMARY KEY, n int); INSERT INTO altered VALUES (1, 1); \
    CREATE TABLE digits (d int PRIMARY KEY); \
    INSERT INTO digits VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9); \
    CREATE VIEW thousand AS SELECT a.d * 100 + b.d * 10 + c.d AS i FROM digits a, digits b, digits c";

const POSTGRESQL: &str = r#"CREATE TABLE keyless (v text); CREATE TABLE history (n int);
    CREATE UNLOGGED TABLE skipped (n int); CREATE ROLE needle; SELECT lo_from_bytea(0, 'large');
    CREATE TABLE "odd '"" $1\" (h json, "i ""x" text UNIQUE, n point, r float4[]);
    INSERT INTO "odd '"" $1\" VALUES ('{}', 'é', '(1,2)', '{0.1}');
    CREATE TABLE parted (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE part PARTITION OF parted DEFAULT; CREATE TABLE bare (); INSERT INTO bare DEFAULT VALUES"#;

const MYSQL: &str = "CREATE USER needle IDENTIFIED BY 'x'; CREATE ROLE clerk; GRANT clerk TO needle; \
    GRANT SELECT (n, v, id) ON t.changed TO needle; CREATE PROCEDURE p (x int) SELECT x; \
    CREATE TRIGGER g BEFORE INSERT ON missing FOR EACH ROW SET NEW.id = NEW.id; \
    CREATE EVENT e ON SCHEDULE EVERY 1 YEAR DO DO 1; \
    CREATE TABLE `odd '`` ?` (`k``` varchar(9) CHARSET latin1, b varbinary(9), at datetime(3), \
        f float, j json, p point, e enum('x'), s bit(3), u text CHARSET utf16, PRIMARY KEY (`k```, b, at)); \
    INSERT INTO `odd '`` ?` SELECT CONCAT(_latin1 X'E9', IF(d % 2, 'a', 'B'), d), UNHEX(HEX(i)), NOW(3), i / 7, \
        '{}', POINT(1, 2), 'x', 5, 'u' FROM thousand, digits WHERE d < 3";

const MONGODB: &str = "len([app.missing.insert_many([{'_id': i} for i in (1, 2, 3)]), \
    app.indexed.create_index('v'), app.hot.insert_one({'_id': 1}), \
    app.create_collection('keyless', capped=True, size=9999).insert_one({'v': 'needle'}), \
    app.create_collection('history', capped=True, size=9999), \
    app.create_collection('view', viewOn='hot'), app.create_collection('series', timeseries={'timeField': 't'}), \
    app.create_collection('odd \\' ?', collation={'locale': 'de'}).insert_many( \
        [{'_id': k} for i in range(1000) for k in (i, str(i), {'x': i})]), \
    app.command('createUser', 'needle', pwd='x', roles=[])])";

/// Runs statements, or a Python expression, on the primary `a`.
pub fn execute(database: &Database, cluster: &Cluster, text: &str) {
    match database {
        Database::Postgresql => drop(cluster.sql("a", text)),
        Database::Mysql(..) => drop(administer(cluster, "a", &format!("USE t; {text}"))),
        Database::Mongodb => drop(on(cluster, "a", text)),
    }
}

/// Creates the tables, and returns those that cannot be compared.
pub fn create(database: &Database, cluster: &Cluster) -> Vec<&'static str> {
    let duplicates = "INSERT INTO keyless (v) VALUES ('needle'), ('needle'), (NULL)";
    let (text, skipped) = match database {
        Database::Postgresql => (format!("{TABLES}; {POSTGRESQL}; {duplicates}"), vec![":skipped"]),
        Database::Mysql(_, topology) => {
            // A group requires a key.
            let key = if *topology == "group" { ", id int AUTO_INCREMENT PRIMARY KEY" } else { "" };
            let keyless =
                format!("CREATE TABLE keyless (v text{key}); CREATE TABLE history (n int{key})");
            (format!("{TABLES}; {MYSQL}; {keyless}; {duplicates}"), Vec::new())
        }
        Database::Mongodb => (MONGODB.to_owned(), Vec::new()),
    };
    execute(database, cluster, &text);
    let (_, report) = super::compare(cluster, &["--table", "missing"]);
    assert_eq!(report["rows"], 3, "{report:#}");
    skipped
}

/// Fills the table `changed`. One row in the middle has the value `needle`.
pub fn fill(database: &Database, cluster: &Cluster, rows: u64) {
    let middle = rows / 2;
    for first in (0..rows).step_by(10_000) {
        let text = match database {
            Database::Mongodb => format!(
                "app.changed.insert_many([{{'_id': i, 'v': 'needle' if i == {middle} else 'hay'}} \
                 for i in range({first}, {first} + 10000)]).acknowledged"
            ),
            _ => format!(
                "INSERT INTO changed SELECT id, CASE id WHEN {middle} THEN 'needle' ELSE 'hay' END, 0 \
                 FROM (SELECT {first} + d * 1000 + i AS id FROM thousand, digits) ids ORDER BY id"
            ),
        };
        execute(database, cluster, &text);
    }
}
