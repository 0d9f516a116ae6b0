//! Tests of external directories: tablespaces, and WAL on a separate disk.

use crate::servers::{Server, caught_up, member, temp_dir, until};
use anyhow::{Result, bail};
use sempre_postgres::{CloneOptions, DataDir};
use sempre_test_support::machine::Machine;
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
};

/// A clone with these options is slow enough to be interrupted.
static SLOW: CloneOptions = CloneOptions { slot: None, max_rate_kib: Some(32) };
static FAST: CloneOptions = CloneOptions { slot: None, max_rate_kib: None };

async fn copy(from: &Server, to: &Server, how: &CloneOptions) -> sempre_postgres::Result<()> {
    to.instance.clone_from(&from.as_upstream(), how, |_| ()).await
}

/// Cancels a slow clone once it has started to write.
async fn interrupt(from: &Server, to: &Server, has_begun: impl Fn() -> bool) -> Result<()> {
    tokio::select! {
        ended = copy(from, to, &SLOW) => bail!("it was not interrupted: {ended:?}"),
        begun = until("the copy has begun", async || Ok(has_begun())) => begun,
    }
}

#[tokio::test]
async fn clone_keeps_wal_on_its_separate_disk() -> Result<()> {
    let root = temp_dir();
    let mut a = Server::new(root.path(), "a").await;
    let on_a = a.start(&a.primary_settings()).await?;
    on_a.ensure_slots(&[member("b")].into()).await?;
    let mut b = Server::new(root.path(), "b").await;
    let (link, disk) = (b.instance.wal_dir(), root.path().join("disk"));
    fs::rename(&link, &disk)?;
    symlink(&disk, &link)?;
    let old = disk.join("00000009.history");
    fs::write(&old, "")?;

    // Phase 1: other files on the disk are kept, and so is the old data.
    for name in ["archive", "lost+found"] {
        let other = disk.join(name);
        fs::create_dir(&other)?;
        fs::write(other.join("file"), "")?;
        let error = copy(&a, &b, &FAST).await.unwrap_err().to_string();
        assert!(error.contains(&format!("it contains {name},")), "{error}");
        assert!(other.join("file").exists() && old.exists());
        assert!(matches!(b.instance.inspect(), DataDir::Present(_)), "nothing is removed before");
        fs::remove_dir_all(&other)?;
    }

    // Phase 2: the old data and its link are set aside. An empty `lost+found` is no obstacle.
    fs::create_dir(disk.join("lost+found"))?;
    let has_begun = || !old.exists() && disk.join("archive_status").exists();
    interrupt(&a, &b, has_begun).await?;
    assert_eq!(b.instance.inspect(), DataDir::Missing);

    // Phase 3: the next clone still puts its WAL on that disk.
    copy(&a, &b, &FAST).await?;
    assert_eq!(fs::read_link(&link)?, disk);
    let kept = sempre_fs_util::old_data::locations(&b.instance.layout.data_dir);
    assert!(kept[0].join("PG_VERSION").exists() && kept[1].join("00000009.history").exists());
    let on_b = b.start(&b.standby_settings(Some(&a))).await?;
    on_a.execute("CREATE TABLE t (n int)").await?;
    caught_up(&on_a, &on_b).await
}

mod full {
    use super::*;

    #[tokio::test]
    async fn interrupted_clone_does_not_block_tablespace_directories() -> Result<()> {
        let root = temp_dir();
        let disks = ["disk-a", "disk-b"].map(|name| root.path().join(name));
        for disk in &disks {
            fs::create_dir_all(disk.join("place"))?;
        }
        let mut machine = Machine::with(&disks[0])?;
        let place = machine.place();
        let is_filled = || fs::read_dir(&place).is_ok_and(|mut found| found.next().is_some());
        let mut a = Server::new(root.path(), "a").await;
        let on_a = a.start(&a.primary_settings()).await?;
        on_a.ensure_slots(&[member("b")].into()).await?;
        on_a.execute(&format!("CREATE TABLESPACE there LOCATION '{}'", place.display())).await?;
        on_a.execute("CREATE TABLE t TABLESPACE there AS SELECT generate_series(1, 5000) AS n")
            .await?;

        // Phase 1: the remains of an interrupted clone do not block the next one.
        machine.change(&disks[1])?;
        let mut b = Server::empty(root.path(), "b");
        interrupt(&a, &b, is_filled).await?;
        assert_eq!(b.instance.inspect(), DataDir::Missing);
        assert!(is_filled());
        copy(&a, &b, &FAST).await?;
        let on_b = b.start(&b.standby_settings(Some(&a))).await?;
        caught_up(&on_a, &on_b).await?;
        let all =
            "DO $$BEGIN IF (SELECT count(*) FROM t) <> 5000 THEN RAISE 'too few'; END IF; END$$";
        on_b.execute(all).await?;

        // Phase 2: another member's files are kept.
        let c = Server::empty(root.path(), "c");
        for _ in 0..2 {
            let error = copy(&a, &c, &FAST).await.unwrap_err().to_string();
            assert!(error.contains("not this member's"), "{error}");
            assert!(is_filled());
        }

        // Phase 3: this member's old data is replaced.
        drop(on_b);
        b.stop();
        copy(&a, &b, &FAST).await?;
        let on_b = b.start(&b.standby_settings(Some(&a))).await?;
        caught_up(&on_a, &on_b).await?;
        on_b.execute(all).await?;

        // Phase 4: the old data is kept if the source shares the directory.
        drop(on_b);
        b.stop();
        machine.change(&disks[0])?;
        let error = copy(&a, &b, &FAST).await.unwrap_err().to_string();
        assert!(error.contains("uses the same directory"), "{error}");
        assert!(is_filled());
        assert!(matches!(b.instance.inspect(), DataDir::Present(_)), "nothing is removed before");

        // Phase 5: the old data is kept if the directory is not writable.
        let closed = root.path().join("closed");
        fs::create_dir(&closed)?;
        fs::set_permissions(&closed, fs::Permissions::from_mode(0o500))?;
        machine.change(&closed)?;
        let error = copy(&a, &b, &FAST).await.unwrap_err().to_string();
        assert!(error.contains("cannot write there"), "{error}");
        assert!(matches!(b.instance.inspect(), DataDir::Present(_)), "nothing is removed before");
        Ok(())
    }
}
