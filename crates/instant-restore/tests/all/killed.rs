//! Crash tests: acknowledged commits survive a kill of the serving process or a power failure at
//! any moment. Needs root, /dev/fuse and PostgreSQL.

use crate::common::{
    Prepared,
    disk::Disk,
    numbers::{self, Writer},
    postgres::Postgres,
    server::Server,
};
use anyhow::{Result, ensure};
use std::{
    process::Child,
    time::{Duration, Instant},
};

/// Slow enough that some rounds pass before everything is local.
const RATE: u64 = 4 << 20;

fn rounds() -> u32 {
    std::env::var("SEMPRE_INSTANT_ROUNDS").ok().and_then(|s| s.parse().ok()).unwrap_or(4)
}

async fn prepare() -> Result<Prepared> {
    Prepared::new(10, |original| original.query(numbers::TABLE).map(drop)).await
}

/// Mounts, starts and checks the database, runs a workload, then calls `die`. Returns the number of
/// acknowledged commits.
fn round(
    prepared: &Prepared,
    postgres: &Postgres,
    acknowledged: u64,
    die: impl FnOnce(Server) -> Result<()>,
) -> Result<u64> {
    let mut server = Server::start(prepared, Some(RATE))?;
    prepared.copy_wal()?;
    postgres.start()?;
    numbers::check(postgres, acknowledged)?;
    let load = postgres.bench_in_background(&["-n", "-c", "2", "-T", "600"])?;
    let writer = Writer::start(postgres, acknowledged + 1)?;
    let wait = Duration::from_millis(300 + rand::random_range(0..3500));
    let until = Instant::now() + wait;
    while Instant::now() < until {
        std::thread::sleep(Duration::from_millis(10));
        if rand::random_range(0..40) == 0 {
            postgres.query("checkpoint")?;
        }
    }
    let left = server.left()?;
    die(server)?;
    postgres.crash();
    end(load)?;
    // The database must not start on files with holes.
    ensure!(postgres.start().is_err(), "the database started although its files are not served");
    let acknowledged = writer.end()?;
    eprintln!("died after {wait:?} with {left} bytes left; {acknowledged} were acknowledged");
    Ok(acknowledged)
}

fn end(mut load: Child) -> Result<()> {
    load.kill()?;
    load.wait()?;
    Ok(())
}

/// Completes the restore and verifies the database.
fn finish(prepared: &Prepared, postgres: &Postgres, acknowledged: u64) -> Result<()> {
    let mut server = Server::start(prepared, None)?;
    postgres.start()?;
    server.send("switch")?;
    server.wait_for("switched")?;
    numbers::check(postgres, acknowledged)?;
    postgres.check()?;
    postgres.stop("fast")?;
    server.wait_for("unused")?;
    postgres.checksums()?;
    postgres.start()?;
    numbers::check(postgres, acknowledged)?;
    postgres.check()?;
    let accounts = postgres.query("select count(*) from pgbench_accounts")?;
    ensure!(accounts == "1000000", "{accounts}");
    postgres.stop("fast")
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs root: mounts a file system"]
    async fn acknowledged_commits_survive_process_kill() -> Result<()> {
        let prepared = prepare().await?;
        prepared.make_target()?;
        let postgres = Postgres::at(&prepared.target)?;
        let mut acknowledged = 0;
        for _ in 0..rounds() {
            acknowledged = round(&prepared, &postgres, acknowledged, Server::kill)?;
        }
        finish(&prepared, &postgres, acknowledged)
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs root: mounts a file system"]
    async fn acknowledged_commits_survive_power_failure() -> Result<()> {
        let mut prepared = prepare().await?;
        let disk = Disk::new(prepared.scratch.path("image"), prepared.scratch.path("disk"))?;
        prepared.target = disk.at.join("data");
        prepared.make_target()?;
        let postgres = Postgres::with_sockets(&prepared.target, prepared.scratch.path("sockets"))?;
        // The WAL that the test copied must be as durable as the restored files.
        drop(Server::start(&prepared, Some(RATE))?);
        prepared.copy_wal()?;
        disk.unmount()?;
        disk.mount()?;
        let mut acknowledged = 0;
        for _ in 0..rounds() {
            acknowledged = round(&prepared, &postgres, acknowledged, |server| {
                disk.cut_power()?;
                server.kill()
            })?;
            disk.unmount()?;
            disk.mount()?;
            // As after a reboot, nothing is mounted.
            let refused = postgres.start().unwrap_err().to_string();
            ensure!(refused.contains("does not contain valid data"), "{refused}");
            let notice = std::fs::read_to_string(prepared.target.join("PG_VERSION"))?;
            ensure!(notice.contains("sempre restore --instant"), "{notice}");
        }
        finish(&prepared, &postgres, acknowledged)?;
        disk.unmount()
    }

    /// After the switch, the process still serves files that were opened through the mounts. If it
    /// dies, those descriptors fail until they are closed. No data is lost, and new sessions are
    /// unaffected.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs root: mounts a file system"]
    async fn kill_after_switch_causes_errors_but_no_data_loss() -> Result<()> {
        let prepared = prepare().await?;
        prepared.make_target()?;
        let postgres = Postgres::at(&prepared.target)?;
        let mut server = Server::start(&prepared, None)?;
        prepared.copy_wal()?;
        postgres.start()?;
        let load = postgres.bench_in_background(&["-n", "-c", "2", "-T", "600"])?;
        let writer = Writer::start(&postgres, 1)?;
        // Wait until the new sessions have opened files.
        let deadline = Instant::now() + Duration::from_secs(60);
        while postgres.query("select count(*) > 0 from pgbench_history")? != "t" {
            ensure!(Instant::now() < deadline, "no transaction in a minute");
            std::thread::sleep(Duration::from_millis(20));
        }
        server.send("switch")?;
        let open: u64 = server.wait_for("switched")?.parse()?;
        ensure!(open > 0, "nothing is open by the mounts");
        std::thread::sleep(Duration::from_millis(500));
        server.kill()?;
        end(load)?;
        // The checkpointer closes its files after an error and continues.
        let deadline = Instant::now() + Duration::from_secs(60);
        while let Err(error) = postgres.query("checkpoint") {
            ensure!(Instant::now() < deadline, "{error}\n{}", postgres.log());
            std::thread::sleep(Duration::from_millis(200));
        }
        let balances = "select (select sum(abalance) from pgbench_accounts) = (select sum(bbalance) \
                        from pgbench_branches)";
        ensure!(postgres.query(balances)? == "t");
        postgres.check()?;
        postgres.stop("fast")?;
        let acknowledged = writer.end()?;
        postgres.checksums()?;
        postgres.start()?;
        numbers::check(&postgres, acknowledged)?;
        postgres.check()
    }
}
