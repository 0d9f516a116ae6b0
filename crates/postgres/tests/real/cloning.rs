//! Tests of a clone that is disturbed.

use crate::servers::{Server, temp_dir, until};
use anyhow::Result;
use nix::{
    sys::signal::{Signal, killpg},
    unistd::{Pid, getpgid},
};
use sempre_postgres::CloneOptions;
use std::{fs, path::Path, time::Duration};

/// The process group of the `pg_basebackup` that writes below `root`.
fn base_backup(root: &Path) -> Option<Pid> {
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let command = fs::read_to_string(process.path().join("cmdline")).ok()?;
        let is_own = command.contains("pg_basebackup") && command.contains(root.to_str()?);
        let pid = Pid::from_raw(process.file_name().to_str()?.parse().ok()?);
        getpgid(Some(pid)).ok().filter(|_| is_own)
    })
}

mod full {
    use super::*;

    #[tokio::test]
    async fn clone_outlasts_a_stall_that_would_end_streaming() -> Result<()> {
        let root = temp_dir();
        let (mut a, b) = (Server::new(root.path(), "a").await, Server::empty(root.path(), "b"));
        let on_a = a.start(&a.primary_settings()).await?;
        let (source, options) =
            (a.as_upstream(), CloneOptions { slot: None, max_rate_kib: Some(4096) });
        let stall = async {
            until("the clone streams WAL", async || Ok(b.instance.cloned_wal().is_some())).await?;
            assert!(b.instance.cloned_wal() <= Some(on_a.flush_lsn().await?));
            let group = base_backup(root.path()).unwrap();
            killpg(group, Signal::SIGSTOP)?;
            // A standby is disconnected after 5 s.
            tokio::time::sleep(Duration::from_secs(8)).await;
            killpg(group, Signal::SIGCONT)?;
            anyhow::Ok(())
        };
        let (cloned, stalled) =
            tokio::join!(b.instance.clone_from(&source, &options, |_| ()), stall);
        stalled?;
        Ok(cloned?)
    }
}
