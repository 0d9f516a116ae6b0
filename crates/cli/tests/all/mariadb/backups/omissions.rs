//! Tables whose rows a backup lacks.

use super::*;
use crate::mariadb::rig::mysql;

fn uncopied_table_is_named_and_blocks_no_other(make: &EngineSetup, engine: &str) {
    let rig = Rig::start(make, "standbys", vec![data("a")]);
    rig.sql(&format!("CREATE TABLE t.visits (id INT PRIMARY KEY) ENGINE = {engine}; INSERT INTO t.visits VALUES (1), (2)"));
    assert!(rig.json(&["backup", "run"])["notes"].to_string().contains("t.visits"));
    rig.sql("UPDATE t.visits SET id = 3 WHERE id = 1; DELETE FROM t.visits WHERE id = 2");
    rig.commit("INSERT INTO t.w VALUES (1)");
    let (result, copy) = rig.restore(&[]);
    assert!(result["notes"].to_string().contains("t.visits"), "{result}");
    assert_eq!(copy.sql("SELECT * FROM t.w"), rig.sql("SELECT * FROM t.w"));
    drop(copy);

    if engine != "MEMORY" {
        rig.cluster.fails(
            "a",
            &["restore", "--in-place", "--to-latest", "--yes"],
            "would lose rows",
        );
        assert_eq!(rig.sql("SELECT id FROM t.visits").trim(), "3");
    }

    // A missing row in another table still fails the restore.
    rig.sql("SET sql_log_bin = 0; INSERT INTO t.w VALUES (2)");
    rig.commit("DELETE FROM t.w WHERE id = 2");
    let target = rig.path("diverged");
    rig.cluster.fails("a", &["restore", "--target", target.to_str().unwrap()], "a change of t.w");
    assert_eq!(rig.json(&["backup", "run"])["alarms"].to_string(), "[]");

    if engine == "MEMORY" {
        rig.commit("ALTER TABLE t.visits ENGINE = InnoDB");
        let target = rig.path("converted");
        rig.cluster.fails(
            "a",
            &["restore", "--target", target.to_str().unwrap()],
            "a change of t.visits",
        );
    }
}

/// `unlogged` makes the backup differ from the log, so that `logged` fails on the table `t.bad`.
fn fails_only_its_table(rig: &Rig, n: u32, (before, unlogged, logged): (&str, &str, &str)) {
    rig.sql(&format!("DROP TABLE IF EXISTS t.child; DROP TABLE IF EXISTS t.bad; {before}"));
    let notes = rig.json(&["backup", "run"])["notes"].to_string();
    assert_eq!(notes.contains("ROW_FORMAT = DYNAMIC"), before.contains("CSV"), "{notes}");
    rig.sql(&format!("SET sql_log_bin = 0; {unlogged}"));
    rig.sql(&format!("BEGIN; INSERT INTO t.w VALUES (1{n}); {logged}; COMMIT"));
    rig.commit(&format!("ALTER TABLE t.bad COMMENT 'later'; INSERT INTO t.w VALUES (2{n})"));

    let target = rig.path(&format!("copy{n}"));
    let (exit, _, error) = rig.cluster.at("a", &["restore", "--target", target.to_str().unwrap()]);
    let named = if before.contains("CASCADE") { "t.bad, t.child" } else { "t.bad" };
    assert!(
        exit != 0 && error.contains(&format!("a change of {named} could")),
        "{logged}: {error}"
    );
    assert_eq!(
        Plain::start(rig.make, &target).sql("SELECT * FROM t.w"),
        rig.sql("SELECT * FROM t.w")
    );
}

fn unreplayable_table_is_named_and_blocks_no_other(make: &EngineSetup) {
    let rig = Rig::start(make, "standbys", vec![data("a")]);
    let bad = "CREATE TABLE t.bad (id INT PRIMARY KEY); INSERT INTO t.bad VALUES (1)";
    let parent = &format!(
        "{bad}; CREATE TABLE t.child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES t.bad (id) ON DELETE CASCADE)"
    );
    let csv = "CREATE TABLE t.bad (id INT NOT NULL) ENGINE = CSV; INSERT INTO t.bad VALUES (1)";
    let cases = [
        (csv, "DO 0", "UPDATE t.bad SET id = 2"),
        ("DO 0", bad, "INSERT INTO t.bad VALUES (2)"),
        ("DO 0", bad, "DO 0"),
        (parent, "INSERT INTO t.bad VALUES (2)", "DELETE FROM t.bad"),
        (bad, "DELETE FROM t.bad", "INSERT INTO t.bad VALUES (1)"),
    ];
    for (n, case) in (0..).zip(cases).skip(usize::from(make.name == "mysql")) {
        fails_only_its_table(&rig, n, case);
    }

    let extract = |table, into| {
        rig.cluster
            .at("a", &["restore", "--database", "t", "--table", table, "--into", into, "--yes"])
    };
    let (exit, _, error) = extract("bad", "stale");
    assert!(exit != 0 && error.contains("a change of t.bad"), "{error}");
    let (exit, output, error) = extract("w", "again");
    assert!(exit == 0 && (output + &error).contains("t.bad"), "{error}");
    assert_eq!(rig.sql("SELECT * FROM t.again"), rig.sql("SELECT * FROM t.w"));

    // The wanted name now belongs to the table that could not be replayed.
    rig.commit("RENAME TABLE t.w TO t.old, t.bad TO t.w");
    let (exit, _, error) = extract("w", "swapped");
    assert!(exit != 0 && error.contains("a change of t.bad, t.old, t.w could"), "{error}");
    let (exit, _, error) = extract("again", "unrelated");
    assert_eq!(exit, 0, "{error}");
    assert_eq!(rig.sql("SELECT * FROM t.unrelated"), rig.sql("SELECT * FROM t.again"));

    // A trigger could carry the effect of this statement to any table.
    rig.commit("SET binlog_format = STATEMENT; INSERT INTO t.unrelated SELECT id + 99 FROM t.w");
    let (exit, _, error) = extract("again", "unknown");
    assert!(exit != 0 && error.contains("together with other tables"), "{error}");
}

fn failed_definitions_are_named_and_block_no_other(make: &EngineSetup) {
    let rig = Rig::start(make, "standbys", vec![data("a")]);
    rig.sql("CREATE TABLE t.bad (id INT PRIMARY KEY, n INT); CREATE USER twice");
    rig.json(&["backup", "run"]);
    rig.sql(
        "SET sql_log_bin = 0; CREATE INDEX i ON t.bad (n); DROP USER twice; CREATE PROCEDURE t.p () DO 1",
    );
    // Both the first and the last transaction of the replay fail.
    rig.commit(
        "USE t; DROP INDEX i\nON bad; INSERT INTO w VALUES (1); INSERT INTO bad VALUES (1, 1);
        CREATE USER twice IDENTIFIED BY 'made-up'; INSERT INTO w VALUES (2); CREATE USER later;
        DROP PROCEDURE p",
    );
    let target = rig.path("copy");
    let error = rig.cluster.fails(
        "a",
        &["restore", "--target", target.to_str().unwrap()],
        "a change of t.bad, t.p, the accounts could",
    );
    assert!(error.contains("Can't DROP") && !error.contains("made-up"), "{error}");
    let query = "SELECT * FROM t.w; SHOW CREATE USER later";
    assert_eq!(Plain::start(make, &target).sql(query), rig.sql(query));
    let listed = rig.cluster.ok(&["backup", "list"]);
    assert!(listed.contains("could not replay") && !listed.contains("to now"), "{listed}");

    // These objects depend on the failed table, although none of their statements fails.
    rig.sql(
        "USE t; CREATE TABLE child (id INT PRIMARY KEY, CONSTRAINT k FOREIGN KEY (id) REFERENCES bad (id) ON DELETE CASCADE);
        GRANT SELECT ON bad TO later",
    );
    rig.json(&["backup", "run"]);
    rig.commit(
        "USE t; SET sql_log_bin = 0; CREATE INDEX i ON bad (n); SET sql_log_bin = 1; DROP INDEX i ON bad;
        ALTER TABLE child DROP FOREIGN KEY k; RENAME TABLE child TO orphan;
        REVOKE SELECT ON bad FROM later; CREATE VIEW v AS SELECT * FROM bad",
    );
    let restore =
        |name| rig.cluster.at("a", &["restore", "--target", rig.path(name).to_str().unwrap()]).2;
    let error = restore("dependent");
    assert!(error.contains("of t.bad, t.child, t.orphan, t.v, the accounts could"), "{error}");
    assert!(error.contains("The directory is usable"), "{error}");
    rig.commit(
        "CREATE TRIGGER t.r BEFORE INSERT ON t.w FOR EACH ROW SET NEW.id = (SELECT COUNT(*) + 7 FROM t.bad);
        SET binlog_format = STATEMENT; INSERT INTO t.w VALUES (9)",
    );
    let error = restore("indirect");
    assert!(error.contains("together with other tables") && !error.contains("usable"), "{error}");
}

#[test]
fn failed_definitions_of_mariadb_are_named_and_block_no_other() {
    failed_definitions_are_named_and_block_no_other(&OF_MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn failed_definitions_of_mysql_are_named_and_block_no_other() {
    failed_definitions_are_named_and_block_no_other(&mysql());
}

#[test]
fn unreplayable_table_of_mariadb_is_named_and_blocks_no_other() {
    unreplayable_table_is_named_and_blocks_no_other(&OF_MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn unreplayable_table_of_mysql_is_named_and_blocks_no_other() {
    unreplayable_table_is_named_and_blocks_no_other(&mysql());
}

#[test]
#[ignore = "needs MySQL"]
fn failed_replay_of_mysql_names_its_cause() {
    let make = mysql();
    let rig = Rig::start(&make, "standbys", vec![data("a")]);
    rig.json(&["backup", "run"]);
    rig.commit("SET sql_log_bin = 0; DROP TABLE t.w; SET sql_log_bin = 1; CREATE TABLE t.w (n INT PRIMARY KEY)");
    let target = rig.path("copy");
    rig.cluster.fails("a", &["restore", "--target", target.to_str().unwrap()], "CREATE TABLE t.w");
}

#[test]
fn replay_does_not_depend_on_unlogged_settings_and_plugins() {
    let rig = Rig::start(&OF_MARIADB, "standbys", vec![data("a")]);
    rig.json(&["backup", "run"]);
    let wide = Vec::from_iter((0..60).map(|n| format!("c{n} VARCHAR(60)"))).join(", ");
    rig.commit(&format!(
        "SET innodb_strict_mode = OFF, max_heap_table_size = 64 << 20;
        CREATE TABLE t.wide ({wide}) ROW_FORMAT = COMPACT;
        CREATE TABLE t.cache (v CHAR(250)) ENGINE = MEMORY; INSERT INTO t.cache SELECT seq FROM t.seq_1_to_25000;
        INSTALL SONAME 'auth_ed25519'; CREATE USER e IDENTIFIED VIA ed25519 USING PASSWORD('made-up');
        INSTALL SONAME 'ha_archive'; CREATE TABLE t.old (n INT) ENGINE = ARCHIVE; INSERT INTO t.old VALUES (7)"
    ));
    let (_, copy) = rig.restore(&[]);
    for query in ["SHOW CREATE TABLE t.wide", "SHOW CREATE USER e", "SELECT * FROM t.old"] {
        assert_eq!(copy.sql(query), rig.sql(query));
    }
}

#[test]
fn memory_table_of_mariadb_is_named_and_blocks_no_other() {
    uncopied_table_is_named_and_blocks_no_other(&OF_MARIADB, "MEMORY");
}

#[test]
#[ignore = "needs MySQL"]
fn myisam_table_of_mysql_is_named_and_blocks_no_other() {
    uncopied_table_is_named_and_blocks_no_other(&mysql(), "MyISAM");
}

#[test]
#[ignore = "needs MySQL"]
fn replay_of_mysql_leaves_the_live_keyring_alone() {
    // A manifest applies to every server of its installation, so the test makes its own.
    let (root, usr) = (tempfile::tempdir().unwrap(), mysql().programs.unwrap().with_file_name(""));
    let script = r#"chmod 777 . && mkdir -p usr/sbin usr/lib/mysql/plugin && cp "$0/sbin/mysqld" usr/sbin &&
        ln -s "$0/bin" "$0/share" usr && ln -s "$0"/lib/mysql/plugin/* usr/lib/mysql/plugin &&
        echo '{"components": "file://component_keyring_file"}' > usr/sbin/mysqld.my"#;
    assert!(
        Command::new("sh")
            .args(["-c", script])
            .arg(usr)
            .current_dir(&root)
            .status()
            .unwrap()
            .success()
    );
    let use_keyring = |path: &Path| {
        let file = root.path().join("usr/lib/mysql/plugin/component_keyring_file.cnf");
        fs::write(file, serde_json::json!({"path": path, "read_only": false}).to_string()).unwrap();
    };
    let (ring, programs) = (root.path().join("ring"), root.path().join("usr/sbin"));
    use_keyring(&ring);
    let config = format!("[mysql]\nbin_dir = \"{}\"", programs.display());
    let make = EngineSetup { name: "mysql", config, programs: Some(programs) };
    let rig = Rig::start(&make, "standbys", vec![data("a")]);
    rig.json(&["backup", "run"]);
    rig.sql("ALTER TABLE t.w ENCRYPTION = 'Y'; ALTER INSTANCE ROTATE INNODB MASTER KEY");
    rig.commit("INSERT INTO t.w VALUES (7)");
    let before = fs::read(&ring).unwrap();

    let target = rig.path("copy");
    let result = rig.json(&["restore", "--target", target.to_str().unwrap()]);
    assert!(result["notes"].to_string().contains("restored.keyring"), "{result}");
    rig.json(&["restore", "--database", "t", "--table", "w", "--into", "again", "--yes"]);
    assert_eq!(rig.sql("SELECT * FROM t.again").trim(), "7");
    assert!(fs::read(&ring).unwrap() == before, "the live keyring was changed");
    use_keyring(&target.join("restored.keyring"));
    assert_eq!(Plain::start(&make, &target).sql("SELECT * FROM t.w").trim(), "7");
}
