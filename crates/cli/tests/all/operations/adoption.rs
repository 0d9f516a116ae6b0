//! Adoption keeps the configuration of a server, and gives it to the members that join.

use crate::{
    common::timers::patient_options,
    common::{
        cluster::{Cluster, data, query},
        program,
    },
    operations::configuration::{shared, show, until_shown},
};
use sempre_test_support::user::{give, instead_of_root};
use std::{
    fs,
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, Stdio},
};

fn run(name: &str, data_dir: &Path, arguments: &[&str]) {
    let mut command = Command::new(program(name));
    if let Some(user) = instead_of_root("postgres") {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command.arg("-D").arg(data_dir).args(arguments).current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    assert!(command.status().unwrap().success(), "{command:?}");
}

#[test]
fn members_that_join_an_adopted_debian_server_have_its_configuration() {
    let mut cluster = Cluster::configure(vec![data("m1"), data("m2")]);
    let home = cluster.folder.path().join("old");
    let (old, etc) = (home.join("data"), home.join("etc"));
    fs::create_dir_all(etc.join("conf.d")).unwrap();
    give(&home, "postgres");
    run("initdb", &old, &["-U", "postgres", "--no-sync"]);
    for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
        fs::remove_file(old.join(name)).unwrap();
    }
    let (address, port) = (&cluster.members[0].address, cluster.members[0].port);
    let main = format!(
        "listen_addresses = '{address}'\nport = {port}\nunix_socket_directories = '{0}'\n\
         hba_file = '{0}/etc/pg_hba.conf'\nident_file = '{0}/etc/pg_ident.conf'\n\
         Work_Mem = 1MB\nwal_level = logical\nmax_wal_senders = 40\nmax_replication_slots = 40\n\
         wal_keep_size = 4GB\nsynchronous_commit = off\ninclude_dir 'conf.d'\n",
        home.display()
    );
    for (name, text) in [
        ("postgresql.conf", main.as_str()),
        ("conf.d/a.conf", "work_mem = 33MB\nshared_preload_libraries = 'pg_stat_statements'\n"),
        ("pg_hba.conf", "host all @admins 127.0.0.0/8 trust\nlocal all all peer map=staff\n"),
        ("admins", "postgres\n"),
        ("pg_ident.conf", "staff root postgres\n"),
    ] {
        fs::write(etc.join(name), text).unwrap();
    }
    let options = format!("-c config_file={}/postgresql.conf --temp-buffers=9MB", etc.display());
    run("pg_ctl", &old, &["start", "-w", "-o", &options]);
    let server = cluster.member("m1").direct();
    for statement in [
        "create role app login",
        "alter system set maintenance_work_mem = '70MB'",
        "select pg_create_logical_replication_slot('cdc', 'pgoutput')",
    ] {
        query(&server, statement).unwrap();
    }
    cluster.members[0].spec.postgres = format!("data_dir = \"{}\"", old.display());
    cluster.rewrite_config("m1");
    let init = [&["init"], &patient_options(&[])[..]].concat();

    // A server that would not start again is not stopped.
    let broken = etc.join("conf.d/b.conf");
    fs::write(&broken, "shared_preload_libraries = 'removed_library'\n").unwrap();
    cluster.fails("m1", &init, "removed_library");
    fs::remove_file(broken).unwrap();

    let change = "changed: wal_log_hints from off to on: pg_rewind";
    let listed = cluster.ok_at("m1", &[&init[..], &["--dry-run"]].concat());
    assert!(listed.contains(change) && !listed.contains("cannot have this setting"), "{listed}");
    let (code, _, printed) = cluster.at("m1", &init);
    assert!(code == 0 && printed.contains(change), "{printed}");
    for text in ["work_mem", "not imported: synchronous_commit", "kept: the listen address"] {
        assert!(printed.contains(text), "{text}: {printed}");
    }
    assert_eq!(show(&cluster, "m1", "cluster_name").unwrap(), "", "the old server still runs");
    cluster.run("m1");
    cluster.primary_is("m1");
    cluster.join("m2");
    for member in ["m1", "m2"] {
        for (name, value) in [
            ("cluster_name", member),
            ("work_mem", "33MB"),
            ("maintenance_work_mem", "70MB"),
            ("temp_buffers", "9MB"),
            ("shared_preload_libraries", "pg_stat_statements"),
            ("wal_level", "logical"),
            ("max_wal_senders", "40"),
            ("max_replication_slots", "40"),
            ("wal_keep_size", "4GB"),
            ("synchronous_commit", "on"),
        ] {
            until_shown(&cluster, member, name, value);
        }
        let kept = "select current_setting('log_line_prefix') || '|'";
        assert_eq!(cluster.sql(member, kept), "%m [%p] |");
        let server = cluster.member(member).direct();
        let refusal = query(&server.replace("postgres@", "app@"), "select 1").unwrap_err();
        assert!(refusal.contains("no pg_hba.conf entry"), "{refusal}");
        let maps = query(&server, "select pg_read_file(current_setting('ident_file'))").unwrap();
        assert!(maps.contains("staff root postgres"), "{maps}");
    }
    let slots = "select slot_name from pg_replication_slots where slot_type = 'logical'";
    assert_eq!(query(&server, slots).unwrap(), "cdc");

    // The server would not start with a lower level.
    cluster.exits("m1", &["config", "set", "postgresql.wal_level=replica"], 2, "drop cdc first");
    assert_eq!(shared(&cluster)["parameters"]["wal_level"], "logical");
    // An imported ALTER SYSTEM does not override later changes.
    cluster.ok(&["config", "set", "postgresql.maintenance_work_mem=80MB"]);
    until_shown(&cluster, "m1", "maintenance_work_mem", "80MB");
    until_shown(&cluster, "m2", "maintenance_work_mem", "80MB");
}
