//! A standby site of a server that sempre does not manage, as a way to migrate.

use super::members;
use crate::{
    common::{base_port, cluster::Cluster, timers::patient_options, told, until},
    mariadb::{
        old::Old,
        rig::{APPLICATION, EngineSetup, MARIADB, Writer, administer, has_rows},
    },
};
use std::{fs, process::Stdio, sync::Arc};

#[test]
fn unmanaged_mariadb_is_migrated_without_loss() {
    migrate(&MARIADB, "");
}

#[test]
#[ignore = "needs MySQL"]
fn unmanaged_mysql_is_migrated_without_loss() {
    migrate(
        &crate::mariadb::rig::mysql(),
        "gtid_mode = ON\nenforce_gtid_consistency = ON\nsecure_file_priv = NULL",
    );
}

/// Starts a server with an administrator `admin`, and a table that the test user can write.
fn start(site: &Cluster, make: &EngineSetup, name: &str, options: &str) -> (Old, u16) {
    let (mut old, port) = (Old::make(&site.folder.path().join(name), make), base_port());
    let text = format!(
        "[mysqld]\nlog-bin = old-log\nserver-id = 70\nport = {port}\nbind-address = 127.0.0.1\n\
         tmpdir = {}\nmax_connections = 77\nskip-name-resolve\n{options}\n",
        old.home.display()
    );
    let file = old.home.join("my.cnf");
    fs::write(&file, text).unwrap();
    old.start(&file);
    old.run(&format!(
        "CREATE USER admin@'%' IDENTIFIED BY 'secret'; GRANT ALL ON *.* TO admin@'%' WITH GRANT OPTION; \
         {APPLICATION}"
    ))
    .unwrap();
    (old, port)
}

/// The stream of `mariadb-backup`.
fn backup(old: &Old) -> Vec<u8> {
    let mut backup = old.program("mariadb-backup");
    backup.args(["--no-defaults", "--backup", "--stream=mbstream", "--user=root"]);
    backup.arg(format!("--socket={}", old.home.join("socket").display()));
    let output = backup.arg(format!("--target-dir={}", old.home.display())).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn migrate(make: &EngineSetup, options: &str) {
    let mut site = Cluster::configure(members(make, &["m1", "m2"]));
    let (mut old, port) = start(&site, make, "old", options);
    let init = |uri: &str, input: &[u8]| {
        let file = site.folder.path().join("input");
        fs::write(&file, input).unwrap();
        let mut command = site.member("m1").command();
        command.args(["init", "--standby-of", uri]).args(patient_options(&[]));
        command.env("MYSQL_PWD", "secret");
        told(command.stdin(Stdio::from(fs::File::open(file).unwrap())).output().unwrap())
    };
    let refused = |uri: &str, input: &[u8], text: &str| {
        let (code, _, error) = init(uri, input);
        assert!(code != 0 && error.contains(text) && !error.contains("secret"), "{text}: {error}");
        let accounts = old.run("SELECT COUNT(*) FROM mysql.user WHERE User LIKE 'sempre%'");
        assert_eq!(accounts.unwrap(), "0\n");
    };
    let uri = format!("{}://admin@127.0.0.1:{port}", make.name);
    refused(&uri.replace("admin", "admin:secret"), b"", "belongs in MYSQL_PWD");
    refused(&uri.replace("admin", "nobody"), b"", "Access denied");
    let other = if make.name == "mysql" { "mariadb" } else { "mysql" };
    refused(&uri.replace(make.name, other), b"", "the source runs");
    old.run("SET GLOBAL binlog_format = STATEMENT").unwrap();
    refused(&uri, b"", "binlog_format = ROW");
    old.run("SET GLOBAL binlog_format = DEFAULT").unwrap();

    let trust = Arc::new(sempre_net::unverified_client().unwrap());
    let write = |from| Writer::at(vec![("127.0.0.1".into(), port)], trust.clone(), from);
    let writer = write(0);
    writer.until_written(10);
    let input = if make.name == "mariadb" { backup(&old) } else { Vec::new() };
    writer.until_written(10);
    let mut written = writer.stop();
    if make.name == "mariadb" {
        refused(&uri, b"", "standard input has no backup");
        refused(&uri, &input[..input.len() / 2], "not a complete backup");
        // Its GTIDs are among those of the source.
        let (stranger, _) = start(&site, make, "stranger", options);
        stranger.run("CREATE DATABASE unrelated").unwrap();
        refused(&uri, &backup(&stranger), "from another server");
    }
    let (code, _, error) = init(&uri, &input);
    assert_eq!(code, 0, "{error}");
    site.run("m1");
    site.join("m2");
    assert_eq!(site.until_following()["site"]["other"]["writable"], true);
    assert_eq!(administer(&site, "m2", "SELECT @@max_connections"), "77\n");
    site.refused(&["site", "switchover", "--yes"], "Shut the source down");

    // Another member takes the place of the standby leader.
    site.ok(&["restart", "--rolling"]);
    let writer = write(500_000);
    writer.until_written(10);
    written.extend(writer.stop());
    site.until_following();
    ["m1", "m2"].iter().for_each(|name| has_rows(&site, name, &written));
    until("the status shows no lag", || (site.site_status()?["lag_seconds"] == 0.0).then_some(()));
    old.stop();
    site.site(&["failover", "--yes"]);
    site.until_healthy();
    assert_eq!(site.site(&["status"])["role"], "unpaired");
    let writer = Writer::through(&site, "m2", 1_000_000);
    writer.until_written(10);
    site.ok(&["switchover", "--yes"]);
    writer.until_written(10);
    written.extend(writer.stop());
    site.until_healthy();
    ["m1", "m2"].iter().for_each(|name| has_rows(&site, name, &written));
}
