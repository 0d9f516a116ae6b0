//! File backup tests, including compatibility with `restic` in both directions.

use crate::common::{self, Tree, files, progress, restore, set};
use sempre_backup::{DirStore, Secret};
use sempre_file_backup::{Error, Files, SnapshotSettings};
use sempre_test_support::wrapped::{Then, Wrapped};
use std::{
    fs,
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, PermissionsExt, chown},
    },
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

/// Size of the hard-linked file, which is restored only once.
const LINKED: u64 = 6;

pub struct Restic {
    folder: std::path::PathBuf,
    password: std::path::PathBuf,
}

impl Restic {
    pub fn of(root: &Path, key: &Secret) -> Self {
        let password = root.join("key.txt");
        fs::write(&password, format!("{}\n", key.to_text())).unwrap();
        Self { folder: root.join("store/files"), password }
    }

    fn run(&self, arguments: &[&str]) -> (bool, String) {
        let mut command = Command::new("restic");
        command.arg("--no-cache").arg("-r").arg(&self.folder);
        command.arg("--password-file").arg(&self.password).args(arguments);
        let done = command.output().expect("restic is installed (scripts/setup.sh --test)");
        let output = [done.stdout, done.stderr].concat();
        (done.status.success(), String::from_utf8_lossy(&output).into_owned())
    }

    pub fn expect(&self, arguments: &[&str]) -> String {
        let (ok, output) = self.run(arguments);
        assert!(ok, "restic {arguments:?}: {output}");
        output
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restic_and_sempre_both_verify_and_restore_a_snapshot() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let source = root.path().join("srv/uploads");
    let tree = Tree::make(&source);
    let key = Secret::random();
    let files = files(root.path(), &key);
    let set = set("uploads", &source);
    let made = files.back_up(&set, SnapshotSettings::default(), progress()).await?;
    assert!(made.notes.is_empty() && made.alarms.is_empty(), "{made:?}");

    let restic = Restic::of(root.path(), &key);
    let listed = restic.expect(&["snapshots"]);
    assert!(listed.contains(&made.id[..8]) && listed.contains("sempre:uploads"), "{listed}");
    assert!(restic.expect(&["check", "--read-data"]).contains("no errors were found"));
    let by_restic = root.path().join("by-restic");
    restic.expect(&["restore", &made.id, "--target", by_restic.to_str().unwrap()]);
    let below = source.strip_prefix("/")?;
    // restic supports non-UTF-8 link targets only since 0.17.
    tree.expect_at_but(&by_restic.join(below), "link to bytes");

    let by_us = root.path().join("by-us");
    let restored = restore(&files, "uploads", None, &by_us).await?;
    assert_eq!(restored.bytes, made.bytes - LINKED);
    tree.expect_at(&by_us.join(below));
    assert!(tree.is_sparse(&by_us.join(below)), "holes stay holes");

    // The rate limit is enforced.
    let slow =
        SnapshotSettings { full: true, max_bytes_per_s: Some(20_000_000), ..Default::default() };
    let limited = files.back_up(&set, slow, progress()).await?;
    assert!(limited.took_ms > 9_000_000 / 20_000, "{limited:?}");
    // Snapshots that restic adds do not affect ours.
    restic.expect(&["backup", source.join("plain").to_str().unwrap()]);
    let again = files.back_up(&set, SnapshotSettings::default(), progress()).await?;
    assert!(again.stored_bytes < 20_000, "nothing is new: {again:?}");
    let mut files = files;
    files.forgotten = [made.id.clone(), limited.id].into();
    let collected = files.collect(again.at_unix_ms, false).await?;
    assert_eq!((collected.removed.len(), collected.bytes), (2, 0), "packs stay for a day");
    let collected = files.collect(again.at_unix_ms + common::DAY_MS, false).await?;
    assert!(collected.bytes > 9_000_000, "the full backup has replaced them: {collected:?}");
    let left: Vec<_> =
        files.snapshots().await?.readable.into_iter().map(|s| (s.set, s.id)).collect();
    assert_eq!(left.len(), 2);
    assert!(left.contains(&(Some("uploads".into()), again.id.clone())), "{left:?}");
    restic.expect(&["check", "--read-data"]);
    assert!(files.check(progress()).await?.damages.is_empty());
    let second = root.path().join("second");
    restore(&files, "uploads", Some(&again.id[..10]), &second).await?;
    tree.expect_at(&second.join(below));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_that_restic_wrote_is_restored_exactly() -> anyhow::Result<()> {
    let fixture = common::Fixture::new();
    fixture.back_up(false).await;
    // restic escapes more characters than sempre does.
    fixture.write("control \x01, space \u{a0} and tag \u{e0001}", "x");
    let tree = Tree::make(&fixture.source);
    let restic = Restic::of(fixture.root.path(), &fixture.key);
    restic.expect(&["backup", "--tag", "sempre:data", fixture.source.to_str().unwrap()]);
    let (copy, restored) = fixture.restore("latest").await;
    restored?;
    // restic supports non-UTF-8 link targets only since 0.17.
    tree.expect_at_but(&copy, "link to bytes");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_succeeds_after_interrupted_initialization() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let source = root.path().join("data");
    fs::create_dir(&source)?;
    fs::write(source.join(std::ffi::OsStr::from_bytes(b"\xff")), "a")?;
    let key = Secret::random();
    let files = files(root.path(), &key);
    files.back_up(&set("data", &source), SnapshotSettings::default(), progress()).await?;
    // Simulate a crash between writing the key and the configuration file.
    let store = root.path().join("store/files");
    for gone in ["config", "data", "index", "locks", "snapshots"] {
        let path = store.join(gone);
        if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
    }
    assert_eq!(common::objects(&store).len(), 2, "its keys");
    let files = common::files(root.path(), &key);
    assert!(files.snapshots().await?.readable.is_empty());
    files.back_up(&set("data", &source), SnapshotSettings::default(), progress()).await?;
    assert_eq!(common::objects(&store.join("keys")).len(), 2);
    Restic::of(root.path(), &key).expect(&["check", "--read-data"]);
    Ok(())
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn new_key_opens_repository_only_after_rotation() -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let source = root.path().join("data");
        fs::create_dir(&source)?;
        fs::write(source.join("a"), "a")?;
        let (key, other) = (Secret::random(), Secret::random());
        let (ours, theirs) = (files(root.path(), &key), files(root.path(), &other));
        ours.back_up(&set("data", &source), SnapshotSettings::default(), progress()).await?;
        let refused = theirs.snapshots().await;
        assert!(matches!(refused, Err(Error::WrongKey { .. })), "{refused:?}");
        let refused =
            theirs.back_up(&set("data", &source), SnapshotSettings::default(), progress()).await;
        assert!(matches!(refused, Err(Error::WrongKey { .. })), "{refused:?}");
        assert!(!Restic::of(root.path(), &other).run(&["snapshots"]).0);

        ours.change_key(&other).await?;
        assert_eq!(theirs.snapshots().await?.readable.len(), 1);
        assert!(matches!(files(root.path(), &key).snapshots().await, Err(Error::WrongKey { .. })));
        Restic::of(root.path(), &other).expect(&["check", "--read-data"]);
        assert!(!Restic::of(root.path(), &key).run(&["snapshots"]).0);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unreadable_file_fails_backup_without_snapshot() -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let source = root.path().join("data");
        fs::create_dir(&source)?;
        fs::write(source.join("good"), vec![3; 300_000])?;
        let key = Secret::random();
        let files = files(root.path(), &key);
        let mut set = set("data", &source);

        // The kernel rejects this read even for root, because a loopback interface has no speed.
        let unreadable = Path::new("/sys/devices/virtual/net/lo/speed");
        assert!(fs::read(unreadable).is_err() && unreadable.metadata()?.is_file());
        let cases: [(&Path, &str); 3] = [
            (unreadable, "speed"),
            (&root.path().join("not-mounted"), "No such file"),
            (&root.path().join("link"), "No such file"),
        ];
        std::os::unix::fs::symlink("not-mounted", root.path().join("link"))?;
        for (path, word) in cases {
            set.paths = vec![source.clone(), path.to_owned()];
            let made = files.back_up(&set, SnapshotSettings::default(), progress()).await;
            let Err(Error::Unreadable { count: 1, first }) = made else {
                panic!("{}: {made:?}", path.display())
            };
            assert!(first[0].contains(word), "{first:?}");
            assert!(files.snapshots().await?.readable.is_empty(), "no snapshot of a part");
        }

        // An inaccessible directory. Root can enter any directory.
        if !nix::unistd::Uid::effective().is_root() {
            let closed = source.join("closed");
            fs::create_dir(&closed)?;
            fs::set_permissions(&closed, std::os::unix::fs::PermissionsExt::from_mode(0o000))?;
            set.paths = vec![source.clone()];
            assert!(matches!(
                files.back_up(&set, SnapshotSettings::default(), progress()).await,
                Err(Error::Unreadable { .. })
            ));
            fs::remove_dir(&closed)?;
        }

        // The next backup reuses the stored data and is complete.
        set.paths = vec![source.clone()];
        let made = files.back_up(&set, SnapshotSettings::default(), progress()).await?;
        assert_eq!(files.snapshots().await?.readable.len(), 1);
        assert_eq!(made.bytes, 300_000);
        Restic::of(root.path(), &key).expect(&["check", "--read-data"]);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs root: restores into a directory of another user"]
    async fn target_owner_and_mode_are_restored_afterwards() -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let (source, target) = (root.path().join("data"), root.path().join("theirs"));
        let tree = Tree::make(&source);
        let files = files(root.path(), &Secret::random());
        files.back_up(&set("data", &source), SnapshotSettings::default(), progress()).await?;
        fs::create_dir(&target)?;
        chown(&target, Some(4711), Some(4712))?;
        fs::set_permissions(&target, fs::Permissions::from_mode(0o2775))?;
        restore(&files, "data", None, &target).await?;
        tree.expect_at(&target.join(source.strip_prefix("/")?));
        let now = fs::metadata(&target)?;
        assert_eq!((now.uid(), now.gid(), now.mode() & 0o7777), (4711, 4712, 0o2775));
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn missing_pack_is_reported_while_a_slow_store_reads_another() -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let (source, store, key) =
            (root.path().join("data"), root.path().join("store"), Secret::random());
        fs::create_dir(&source)?;
        for name in ["first", "second"] {
            fs::write(source.join(name), name)?;
            let set = set("data", &source);
            files(root.path(), &key).back_up(&set, SnapshotSettings::default(), progress()).await?;
        }
        let directory = store.clone();
        let slow = Wrapped::new(Arc::new(DirStore::new(store.clone())), move |call| {
            let is_slow =
                call.key.starts_with("files/data/") && directory.join(&call.key).is_file();
            Box::pin(async move {
                tokio::time::sleep(Duration::from_millis(if is_slow { 250 } else { 0 })).await;
                Then::Go
            })
        });
        let files = Files::new(slow, key);
        let packs = common::objects(&store.join("files/data"));
        assert!(packs.len() >= 4, "each snapshot has contents and directories: {packs:?}");
        for pack in packs {
            let whole = fs::read(&pack)?;
            fs::remove_file(&pack)?;
            assert!(!files.check(progress()).await?.damages.is_empty(), "{}", pack.display());
            fs::write(&pack, whole)?;
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupt_byte_is_detected_and_never_restored() -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let source = root.path().join("data");
        let tree = Tree::make(&source);
        let key = Secret::random();
        let files = files(root.path(), &key);
        files.back_up(&set("data", &source), SnapshotSettings::default(), progress()).await?;
        assert_eq!(files.check(progress()).await?.damages, Vec::<String>::new());

        let packs = common::objects(&root.path().join("store/files/data"));
        assert!(packs.len() >= 2, "contents and lists: {packs:?}");
        for (index, pack) in packs.iter().enumerate() {
            let whole = fs::read(pack)?;
            let mut damaged = whole.clone();
            let at = damaged.len() / 3;
            damaged[at] ^= 1;
            fs::write(pack, &damaged)?;
            let found = files.check(progress()).await?;
            assert!(!found.damages.is_empty(), "a flipped byte in {}", pack.display());
            let target = root.path().join(format!("damaged-{index}"));
            let restored = restore(&files, "data", None, &target).await;
            assert!(restored.is_err(), "restored from a damaged pack");
            fs::remove_file(pack)?;
            assert!(!files.check(progress()).await?.damages.is_empty(), "a missing pack");
            fs::write(pack, whole)?;
        }
        let target = root.path().join("whole");
        restore(&files, "data", None, &target).await?;
        tree.expect_at(&target.join(source.strip_prefix("/")?));
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn incremental_snapshots_restore_their_own_contents() -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let source = root.path().join("data");
        let before = Tree::make(&source);
        let key = Secret::random();
        let files = files(root.path(), &key);
        let mut set = set("data", &source);
        set.excludes = vec!["*.tmp".into(), "/cache/".into()];
        for left_out in ["x.tmp", "deep/y.tmp"] {
            fs::write(source.join(left_out), "gone")?;
        }
        fs::create_dir(source.join("cache"))?;
        fs::write(source.join("cache/z"), "gone")?;
        before.restore_times(&source);
        let first = files.back_up(&set, SnapshotSettings::default(), progress()).await?;
        fs::write(source.join("plain"), "another text")?;
        fs::remove_file(source.join("deep/er/big"))?;
        let second = files.back_up(&set, SnapshotSettings::default(), progress()).await?;
        assert_ne!(first.id, second.id);
        let restic = Restic::of(root.path(), &key);
        let listed = restic.expect(&["ls", &second.id]);
        assert!(
            !listed.contains(".tmp\n") && !listed.contains("/cache") && !listed.contains("/big")
        );

        let below = source.strip_prefix("/")?;
        let old = root.path().join("old");
        restore(&files, "data", Some(&first.id), &old).await?;
        before.expect_at(&old.join(below));
        let new = root.path().join("new");
        restore(&files, "data", None, &new).await?;
        assert_eq!(fs::read(new.join(below).join("plain"))?, b"another text");
        assert!(!new.join(below).join("deep/er/big").exists());
        // A non-empty target is rejected.
        let again = restore(&files, "data", None, &new).await;
        assert!(matches!(again, Err(Error::Refused(_))), "{again:?}");
        let unknown = restore(&files, "other", None, &root.path().join("no")).await;
        assert!(matches!(unknown, Err(Error::NoSnapshot { .. })), "{unknown:?}");
        Ok(())
    }
}
