//! `pg_recvlogical`, pg_repack and postgres_exporter.

use super::{CHANGES, Event, Exporter, Results, Tool, installed};
use crate::{
    cluster::logical::has_copy,
    common::{
        cluster::{Cluster, data, dsn, query, witness},
        plain_server::{done, home, postgres},
        succeeds, text,
    },
};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

#[test]
#[ignore = "needs neighboring tools"]
fn postgresql_tools_work_after_adoption_switchover_and_crash() {
    let mut cluster = Cluster::configure(Vec::new());
    let data_dir = home(&cluster).join("data");
    let programs = format!("bin_dir = \"{}\"", installed("postgresql").display());
    let adopts = format!("{programs}\ndata_dir = \"{}\"", data_dir.display());
    for spec in [data("a").postgres(&adopts), data("b").postgres(&programs), witness("w")] {
        cluster.place(spec);
    }
    start_plain_server(&cluster, &data_dir);
    let direct = cluster.member("a").direct();
    // PostgreSQL 17 and later synchronize slots themselves.
    let by_itself = cluster.sql("a", "show server_version_num").parse::<u32>().unwrap() >= 170_000;
    let failover = if by_itself { ", failover => true" } else { "" };
    cluster.sql(
        "a",
        "create extension pg_repack; create table ticks (); \
         create table orders (id int primary key, total int, round int); \
         alter table orders replica identity full",
    );
    let slot = format!("pg_create_logical_replication_slot('feed', 'test_decoding'{failover})");
    cluster.sql("a", &format!("select {slot}"));

    let mut exporter = Command::new(installed("usr/bin/prometheus-postgres-exporter"));
    exporter.env("DATA_SOURCE_NAME", format!("{direct}&sslmode=disable"));
    let exporter = Exporter::start(&mut exporter);
    let mut reader = start_reader(&cluster, &direct);
    let plain = round(&mut cluster, &mut reader, &exporter, Event::Nothing);
    drop(reader);

    cluster.form(&[]);
    let routed = cluster.member("a").read_write();
    let mut reader = start_reader(&cluster, &routed);
    cluster.join("b");
    cluster.join("w");
    // The status warns until the consumer has advanced.
    cluster.until("the slot would survive", |cluster| {
        query(&routed, "insert into ticks default values").ok()?;
        has_copy(cluster, "b", by_itself).then_some(())
    });
    cluster.until_healthy();
    for (event, standby) in [(Event::Switchover, "b"), (Event::Crash, "a")] {
        // A copy of the slot becomes usable when its consumer advances.
        cluster.until("the standby has a copy of the slot", |cluster| {
            query(&routed, "insert into ticks default values").ok()?;
            has_copy(cluster, standby, by_itself).then_some(())
        });
        round(&mut cluster, &mut reader, &exporter, event).assert_same_as(&plain, event);
    }
}

/// A program of the installation that has pg_repack.
fn program(name: &str) -> PathBuf {
    installed("postgresql").join(name)
}

fn start_plain_server(cluster: &Cluster, data_dir: &Path) {
    let as_owner = |name: &str| postgres(text(&program(name)));
    done(as_owner("initdb").arg("-D").arg(data_dir).args(["-U", "postgres", "-A", "trust"]));
    let (member, file) = (cluster.member("a"), data_dir.join("postgresql.conf"));
    let settings = format!(
        "wal_level = logical\nport = {}\nlisten_addresses = '{}'\nunix_socket_directories = '{}'\n",
        member.port,
        member.address,
        data_dir.parent().unwrap().display()
    );
    fs::write(&file, fs::read_to_string(&file).unwrap() + &settings).unwrap();
    done(as_owner("pg_ctl").arg("-D").arg(data_dir).args(["start", "-w", "-s"]));
}

/// Starts `pg_recvlogical`, which reconnects by itself.
fn start_reader(cluster: &Cluster, server: &str) -> Tool {
    let mut command = Command::new(program("pg_recvlogical"));
    command.args(["--start", "--slot=feed", "--file=-", "--dbname", server]);
    command.args(["--status-interval=1", "--fsync-interval=1"]);
    Tool::start(&mut command, cluster, "pg_recvlogical")
}

fn round(cluster: &mut Cluster, reader: &mut Tool, exporter: &Exporter, event: Event) -> Results {
    let (host, port) = (cluster.member("a").address.clone(), event.write_port(cluster));
    let sql = |statement: &str| query(&dsn(&host, port), statement).unwrap();
    let number = event as u8;
    let insert = |first: u32, last: u32| {
        let rows = format!("select i, i, {number} from generate_series({first}, {last}) i");
        sql(&format!("insert into orders {rows}"))
    };
    sql("truncate orders");
    insert(1, 100);
    sql("update orders set total = 0 where id <= 10");
    event.cause(cluster);
    sql("delete from orders where id > 90");

    let file = || sql("select pg_relation_filenode('orders')");
    let before = file();
    let mut repack = Command::new(program("pg_repack"));
    repack.args([format!("--host={host}"), format!("--port={port}")]);
    succeeds(repack.args(["--username=postgres", "--dbname=postgres", "--table=orders"]));
    assert_ne!(file(), before, "pg_repack has not rewritten the table");
    insert(101, 110);

    // A consumer may receive a change again after it reconnects.
    let suffix = format!(" round[integer]:{number}");
    let changes = reader.until("pg_recvlogical has all changes", |output| {
        let lines = output.lines().filter(|line| line.starts_with("table public.orders:"));
        let lines = lines.filter(|line| line.ends_with(&suffix));
        let changes: BTreeSet<_> = lines.map(|line| line.replace(&suffix, "")).collect();
        (changes.len() >= CHANGES).then_some(changes)
    });
    let role = format!("pg_replication_is_replica {}", event.standby_metric());
    let mut metrics =
        exporter.until_samples(&["pg_up 1", "pg_exporter_last_scrape_error 0", &role]);
    // These describe the consumer, which only the primary has.
    metrics.retain(|name| {
        !name.starts_with("pg_stat_replication_") && !name.starts_with("pg_replication_slot")
    });
    Results {
        changes: changes.into_iter().collect(),
        data: sql("select id, total from orders order by id"),
        metrics,
    }
}
