//! The names of tables in the character sets of clients.

use super::{Site, summary};
use crate::mariadb::rig::{EngineSetup, MARIADB, mysql};

fn names_are_read_in_the_character_set_of_the_client(engine: &EngineSetup) {
    let site = Site::start(engine, "standbys", &["a"]);
    for name in ["café€", "Ã©", "имя", "plain"] {
        site.sql(&format!("CREATE TABLE t.`{name}` (id INT PRIMARY KEY)"));
    }
    site.sql("INSERT INTO t.`café€` VALUES (1)");
    site.cluster.ok(&["backup", "run"]);

    // The second name is also valid UTF-8, for another name.
    let mut script = b"charset latin1\nTRUNCATE `caf\xe9\x80`; DROP TABLE `\xc3\xa9`;\n".to_vec();
    script.extend(b"charset cp1251\nTRUNCATE `\xe8\xec\xff`; TRUNCATE plain;\n");
    let mut expected = vec![
        "truncate café€ null",
        "drop_table Ã© null",
        "truncate \u{fffd}\u{fffd}\u{fffd} null",
        "truncate plain null",
    ];
    if site.is_mariadb {
        script.extend(b"charset latin1\nCREATE OR REPLACE TABLE `\xe9` SELECT 1 AS id;\n");
        expected.push("drop_table é null");
    }
    let file = site.cluster.shared_dir("scripts").join("mistakes.sql");
    std::fs::write(&file, script).unwrap();
    site.load("t", &file);
    assert_eq!(summary(&site.find(expected.len(), &["--database", "t"])), expected);

    let result = site.cluster.json(&["backup", "find", "--table", "café€"]);
    let notes = result["notes"].to_string();
    assert_eq!(notes.matches("unsupported character set (collation ID 51)").count(), 1, "{notes}");
    site.restore("a", &result["found"][0], &["t", "--table", "café€", "--into", "copy"]);
    assert_eq!(site.sql("SELECT id FROM t.copy"), "1\n");
}

#[test]
fn names_are_read_in_the_character_set_of_the_client_in_mariadb() {
    names_are_read_in_the_character_set_of_the_client(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn names_are_read_in_the_character_set_of_the_client_in_mysql() {
    names_are_read_in_the_character_set_of_the_client(&mysql());
}
