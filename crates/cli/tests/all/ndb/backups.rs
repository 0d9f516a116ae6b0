//! Backups, drills, and a new cluster from a backup.

use super::rig::{self, writer};
use crate::mariadb::rig::{administer, has_rows};
use sempre_model::Condition;
use std::{fs, os::unix::fs::PermissionsExt};

const TABLES: &str = "USE t;
    CREATE TABLE parent (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(64) UNIQUE, body LONGBLOB, doc JSON);
    CREATE TABLE child (id INT, FOREIGN KEY (id) REFERENCES parent (id));
    INSERT INTO parent (name, body, doc) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
        SELECT SHA2(i, 256), REPEAT(RANDOM_BYTES(50), i), JSON_ARRAY(i) FROM n;
    INSERT INTO child SELECT id FROM parent;
    CREATE ROLE reader; GRANT SELECT ON t.parent TO reader; GRANT reader TO app@'%';
    SET DEFAULT ROLE reader TO app@'%';
    INSERT INTO mysql.time_zone_name VALUES ('Here', 1)";
const PROGRAMS: &str = "USE t;
    CREATE FUNCTION digest (body LONGBLOB) RETURNS BIGINT DETERMINISTIC RETURN CRC32(body);
    CREATE VIEW b AS SELECT id, name, digest(body) AS body, doc FROM parent JOIN child USING (id);
    CREATE VIEW a AS SELECT * FROM b;
    CREATE TRIGGER IF NOT EXISTS named BEFORE INSERT ON parent FOR EACH ROW SET NEW.name = 'new'";
const CONTENT: &str = "SELECT * FROM t.a ORDER BY id; SHOW GRANTS FOR app@'%' USING reader;
    SELECT * FROM mysql.default_roles; SELECT * FROM mysql.time_zone_name";

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn deleted_cluster_returns_from_a_backup_that_was_taken_under_writes() {
    let (mut cluster, store) = (rig::start(), tempfile::tempdir().unwrap());
    fs::set_permissions(&store, fs::Permissions::from_mode(0o777)).unwrap();
    let [repository, key] =
        ["repository", "key"].map(|it| store.path().join(it).display().to_string());
    administer(&cluster, "a", TABLES);
    administer(&cluster, "a", PROGRAMS);
    cluster.ok(&["backup", "init", "main", "--dir", &repository]);
    fs::write(&key, cluster.ok(&["backup", "key"])).unwrap();
    let client = writer(&cluster, "a", 1);
    let before = client.count();
    cluster.ok(&["backup", "run"]);
    let mut written = client.stop_without_errors();
    written.truncate(before);
    cluster.ok(&["drill", "restore"]);
    let page = crate::common::http_get(&cluster.member("a").rest(), "/ui/backups").unwrap();
    assert!(page.contains("Each backup restores the data"), "{page}");
    let content = administer(&cluster, "a", CONTENT);
    assert_eq!(administer(&cluster, "b", CONTENT), content);
    cluster.fails(
        "a",
        &["restore", "--in-place", "--to-latest", "--yes"],
        "no point-in-time recovery",
    );
    cluster.fails("a", &["tie-breaker", "set", "main"], "NDB");
    cluster.fails("a", &["site", "token"], "cannot have a standby site");

    // The data node of b writes its part, and no agent is there to send it.
    cluster.kill_agent("b");
    cluster.until_condition(Condition::MemberSilent, "b is silent");
    cluster.fails("a", &["backup", "run", "--member", "a"], "the part of b is missing");
    assert!(cluster.ok(&["backup", "list"]).contains(" 1 backup"));
    drop(cluster);

    let mut cluster = rig::configure();
    let init = ["init", "--from-backup", "--dir", &repository, "--key-file", &key];
    for (options, text) in [
        (["--to-time", "2026-01-01T00:00:00Z"], "no point-in-time recovery"),
        (["--set", "mysql.ndbd.DataMemory=2M"], "of data memory"),
    ] {
        cluster.fails("a", &[&init[..], &options].concat(), text);
    }
    cluster.ok_at("a", &init);
    rig::form(&mut cluster);
    for member in ["a", "b"] {
        assert_eq!(administer(&cluster, member, CONTENT), content);
        has_rows(&cluster, member, &written);
    }
    // The rows alternate between the parts, so a gap would show that these end at different commits.
    assert_eq!(administer(&cluster, "b", "SELECT COUNT(*) = MAX(id) FROM t.w"), "1\n");
    let insert =
        "INSERT INTO t.parent () VALUES (); SELECT id > 500 FROM t.parent WHERE name = 'new'";
    assert_eq!(administer(&cluster, "b", insert), "1\n");
    cluster.switchover(&[]);
    has_rows(&cluster, "a", &writer(&cluster, "a", 1_000_000).stop());
}
