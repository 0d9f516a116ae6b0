//! Connections that share an exported snapshot, such as those of `pg_dump --jobs`.

use crate::common::*;
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Mode, PoolMode, PoolSettings, Split, SplitSettings, Table};
use std::process::Command;

const MODES: [PoolMode; 3] = [PoolMode::Off, PoolMode::Session, PoolMode::Transaction];
const BEGIN: &str = "begin isolation level repeatable read, read only";

/// A primary with a few tables, two standbys that have them, and their routing table.
async fn cluster() -> ([Server; 3], Table) {
    let primary = Server::new("primary");
    let (one, two) = (Server::standby("one", &primary), Server::standby("two", &primary));
    let make = "create table a (v int); create table b (v int); create table c as select 1 v";
    direct(&primary).await.batch_execute(make).await.unwrap();
    for server in [&one, &two] {
        until_answers(&direct(server).await, "table c", "1").await;
    }
    let mut servers = table(1, Some(primary.target()));
    servers.standbys = vec![standby(&one, 0), standby(&two, 0)];
    ([primary, one, two], servers)
}

fn proxy(pool: PoolMode, mode: Mode, servers: &Table) -> Routed {
    let settings = ProxySettings {
        pool: PoolSettings { mode: Some(pool), ..PoolSettings::default() },
        split: SplitSettings { split: Split::ReadOnly, ..SplitSettings::default() },
        ..ProxySettings::default()
    };
    Routed::start_in(settings, mode, servers.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_an_exported_snapshot_until_its_transaction_ends() {
    let (_servers, servers) = cluster().await;
    for pool in MODES {
        for mode in [Mode::ReadOnly, Mode::ReadWrite] {
            let routed = proxy(pool, mode, &servers);
            // These sessions write nothing, so the split waits for no standby.
            let begin = async |name: &str| {
                let dsn = format!("{} application_name={name}", routed.plain());
                let client = connect(&dsn).await.unwrap().0;
                client.batch_execute(BEGIN).await.unwrap();
                client
            };
            let exporter = begin("copy").await;
            let snapshot = simple(&exporter, "select pg_export_snapshot()").await;
            let import = format!("set transaction snapshot '{snapshot}'");
            let importers = [begin("copy").await, begin("copy").await];
            for importer in &importers {
                let imported = importer.batch_execute(&import).await;
                assert!(imported.is_ok(), "{pool:?} {mode:?}: {imported:?}");
            }
            let busy = server_of(&exporter).await;
            assert_ne!(server_of(&begin("other").await).await, busy, "{pool:?} {mode:?}");
            exporter.batch_execute("commit").await.unwrap();
            exporter.batch_execute("").await.unwrap();
            assert_ne!(server_of(&begin("copy").await).await, busy, "{pool:?} {mode:?}");
        }
    }
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn parallel_dump_works_on_each_port_and_in_each_pool_mode() {
        let (_servers, servers) = cluster().await;
        let mut routers = vec![Routed::start(Mode::ReadOnly, servers.clone())];
        for pool in MODES {
            routers
                .extend([Mode::ReadOnly, Mode::ReadWrite].map(|mode| proxy(pool, mode, &servers)));
        }
        for (number, routed) in routers.iter().enumerate() {
            let directory = tempfile::tempdir().unwrap();
            // With this default, the split would send the dump's plain BEGIN to the standbys.
            let dsn = format!("{} options='-c default_transaction_read_only=on'", routed.plain());
            let mut dump = Command::new(program("pg_dump"));
            dump.args(["-Fd", "--jobs=3", "--no-sync", "-f"]).arg(directory.path()).arg(dsn);
            dump.env_remove("PGAPPNAME");
            let done = tokio::task::spawn_blocking(move || dump.output().unwrap()).await.unwrap();
            assert!(done.status.success(), "{number}: {}", String::from_utf8_lossy(&done.stderr));
        }
    }
}
