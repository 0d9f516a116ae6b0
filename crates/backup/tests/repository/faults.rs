//! Each store call fails in turn. No backup then refers to a missing object, existing backups stay
//! intact, and a second attempt succeeds.

use crate::common::{
    Fixture, noise, quick_dir,
    s3::{Fault, HASTE, Server},
    tree,
    wrapped::{Then, Wrapped},
    write,
};
use anyhow::{Result, ensure};
use sempre_backup::{
    Backup, DirStore, Error, Identity, Progress, Repository, RestoreOptions, RetryPolicy, S3,
    Secret, Store, VerifyOptions, Writer,
};
use std::{path::Path, sync::Arc, time::Duration};

/// Typical error messages of disks and networks.
const WHY: [&str; 4] = [
    "Input/output error (os error 5)",
    "No space left on device (os error 28)",
    "503 Slow Down",
    "operation timed out",
];

async fn with_one_backup(mut fixture: Fixture) -> Result<Fixture> {
    fixture.put("base/5/1", &noise(1, 300_000));
    fixture.put("base/5/2", &noise(2, 300_000));
    fixture.back_up().await?;
    fixture.put("base/5/2", &noise(3, 300_000));
    Ok(fixture)
}

async fn back_up(repository: &Repository, data: &Path, now: u64) -> sempre_backup::Result<Backup> {
    let writer = Writer::announce_of(repository, now, true, None).await?;
    write(writer, data, now).await
}

/// Checks the invariants after a failure, with a store that works again.
async fn holds(fixture: &mut Fixture, what: &str) -> Result<()> {
    let repository = fixture.repository.clone();
    let found = repository.verify(None, VerifyOptions::default(), Arc::default()).await?;
    let harmed = found.damages.iter().any(|damage| !damage.affected.is_empty());
    ensure!(!harmed, "{what}: {:?}", found.damages);
    // A publication whose response was lost still counts.
    for backup in repository.backups().await? {
        let data = tree(&fixture.data());
        fixture.expected.entry(backup.id).or_insert(data);
    }
    let before = fixture.check_all().await?.len();
    ensure!(before >= 1, "{what}: the first is gone");
    fixture.now += 1000;
    fixture.back_up().await?;
    ensure!(fixture.check_all().await?.len() == before + 1, "{what}: the second try");
    repository.repair_descriptions().await?;
    let found = repository.verify(None, VerifyOptions::default(), Arc::default()).await?;
    ensure!(found.damages.is_empty(), "{what}: {:?}", found.damages);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_published_atomically() -> Result<()> {
    for done in [false, true] {
        for at in 0.. {
            let mut fixture = with_one_backup(Fixture::quick().await?).await?;
            let store = fixture.repository.store.clone();
            let wrapped = Wrapped::failing(store, at, WHY[at % WHY.len()], done);
            let written = async {
                let through = Repository::open(wrapped.clone(), &fixture.key).await?;
                back_up(&through, &fixture.data(), fixture.now + 500).await
            };
            let written = written.await;
            let what = format!("call {at}, done {done}: {written:?}");
            holds(&mut fixture, &what).await?;
            if wrapped.calls() <= at {
                assert!(at > 10 && written.is_ok(), "{what}");
                break;
            }
        }
    }
    Ok(())
}

/// A network file system repeats a request whose reply was lost, and then reports that the file
/// exists.
#[tokio::test(flavor = "multi_thread")]
async fn repeated_publication_is_not_taken_for_a_revocation() -> Result<()> {
    let mut fixture = with_one_backup(Fixture::quick().await?).await?;
    let wrapped = Wrapped::new(fixture.repository.store.clone(), |call| {
        let publishes = call.doing == "write" && call.key.starts_with("backups/");
        Box::pin(async move { if publishes { Then::GoTwice } else { Then::Go } })
    });
    let through = fixture.through(wrapped).await?;
    let backup = back_up(&through, &fixture.data(), fixture.now + 500).await?;
    fixture.expected.insert(backup.id.clone(), tree(&fixture.data()));
    fixture.check(&backup).await
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_objects_fail_verification() -> Result<()> {
    let fixture = with_one_backup(Fixture::quick().await?).await?;
    for at in 0.. {
        let store = fixture.repository.store.clone();
        let wrapped = Wrapped::failing(store, at, WHY[at % WHY.len()], false);
        let found = async {
            let through = Repository::open(wrapped.clone(), &fixture.key).await?;
            through.verify(None, VerifyOptions::default(), Arc::default()).await
        };
        match found.await {
            Ok(found) if wrapped.calls() <= at => {
                assert_eq!(found.damages, []);
                return Ok(());
            }
            Ok(found) => assert_eq!(found.damages.len(), 1, "call {at}"),
            Err(error) => assert!(matches!(error, Error::Store { .. }), "call {at}: {error}"),
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_repository_creation_resumes() -> Result<()> {
    let identity = || Identity::new("id", "main", 7, 1);
    for done in [false, true] {
        for at in 0.. {
            let dir = quick_dir()?;
            let store: Arc<dyn Store> = Arc::new(DirStore::new(dir.path().join("repository")));
            let wrapped = Wrapped::failing(store.clone(), at, WHY[at % WHY.len()], done);
            let key = Secret::random();
            let made = Repository::create(wrapped.clone(), &key, identity()).await;
            let ended = wrapped.calls() <= at;
            assert_eq!(made.is_ok(), ended, "call {at}");
            if let Err(Error::NoRepository { .. }) = Repository::open(store.clone(), &key).await {
                let other = Identity::new("id", "other", 8, 1);
                if store.get("identity").await.is_ok() {
                    let made = Repository::create(store.clone(), &key, other).await;
                    assert!(matches!(made, Err(Error::Foreign { .. })), "another cluster's");
                    let stranger = Secret::random();
                    let made = Repository::create(store.clone(), &stranger, identity());
                    assert!(matches!(made.await, Err(Error::Refused(_))), "another key");
                }
                Repository::create(store.clone(), &key, identity()).await?;
            }
            let error = Repository::create(store.clone(), &key, identity()).await.unwrap_err();
            assert!(error.to_string().contains("is not empty"), "{error}");
            let repository = Repository::open(store, &key).await?;
            let fixture = Fixture::of(dir, repository, key)?;
            with_one_backup(fixture).await?.check_all().await?;
            if ended {
                break;
            }
        }
    }
    Ok(())
}

mod full {
    use super::*;

    /// The same on S3 with a failing server, with and without retries.
    #[tokio::test(flavor = "multi_thread")]
    async fn failing_s3_server_damages_nothing_and_is_retried() -> Result<()> {
        let impatient = RetryPolicy { tries: 1, timeout: Duration::from_millis(300), ..HASTE };
        let patient = RetryPolicy { timeout: Duration::from_millis(300), ..HASTE };
        for (retry, fault) in [
            (impatient, Fault::Busy),
            (impatient, Fault::DoneBusy),
            (impatient, Fault::DoneSilent),
            (patient, Fault::Busy),
            (patient, Fault::DoneBusy),
            (patient, Fault::DoneSilent),
        ] {
            let dir = quick_dir()?;
            let server = Server::start(&dir.path().join("s3")).await?;
            let sound = Arc::new(S3::new(&server.config(), HASTE)?);
            let mut fixture = with_one_backup(Fixture::on(dir, sound).await?).await?;
            for at in 0.. {
                fixture.put("base/5/2", &noise(100 + at as u64, 200_000));
                fixture.now += 10_000;
                let before = server.requests();
                server.faults((0..at).map(|_| Fault::None).chain([fault]));
                let written = async {
                    let store = Arc::new(S3::new(&server.config(), retry)?);
                    let through = Repository::open(store, &fixture.key).await?;
                    back_up(&through, &fixture.data(), fixture.now).await
                };
                let written = written.await;
                let ended = server.requests() - before <= at;
                server.no_faults();
                let what = format!("{fault:?} at request {at}: {written:?}");
                ensure!(retry.tries == 1 || written.is_ok(), "{what}");
                holds(&mut fixture, &what).await?;
                if ended {
                    assert!(at > 10, "{what}");
                    break;
                }
                // Keeps the list of backups short.
                for backup in fixture.repository.backups().await?.iter().skip(1) {
                    fixture.repository.forget(&backup.id).await?;
                }
                fixture.repository.collect(crate::common::real_now()).await?;
            }
        }
        Ok(())
    }

    /// The store fails from some call on, as on a host that has lost its disk or network.
    #[tokio::test(flavor = "multi_thread")]
    async fn losing_the_store_damages_no_backup() -> Result<()> {
        for from in 0.. {
            let mut fixture = with_one_backup(Fixture::quick().await?).await?;
            let wrapped = Wrapped::new(fixture.repository.store.clone(), move |call| {
                let then = match call.number >= from {
                    true => Then::Fail("No such device"),
                    false => Then::Go,
                };
                Box::pin(async move { then })
            });
            let written = async {
                let through = Repository::open(wrapped.clone(), &fixture.key).await?;
                back_up(&through, &fixture.data(), fixture.now + 500).await
            };
            let written = written.await;
            holds(&mut fixture, &format!("from call {from}: {written:?}")).await?;
            if wrapped.calls() <= from {
                break;
            }
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restore_is_correct_or_fails_and_resumes() -> Result<()> {
        let fixture = with_one_backup(Fixture::quick().await?).await?;
        let backup = fixture.repository.backup("latest").await?;
        for at in 0.. {
            let store = fixture.repository.store.clone();
            let wrapped = Wrapped::failing(store, at, WHY[at % WHY.len()], false);
            let target = tempfile::tempdir_in(fixture.dir.path())?;
            let restored = async {
                let through = Repository::open(wrapped.clone(), &fixture.key).await?;
                let options = RestoreOptions::default();
                through.restore_files(&backup, target.path(), options, Arc::default()).await
            };
            let restored = restored.await;
            assert_eq!(restored.is_ok(), wrapped.calls() <= at, "call {at}: {restored:?}");
            let options = RestoreOptions { delta: true, ..RestoreOptions::default() };
            let progress = Arc::<Progress>::default();
            fixture.repository.restore_files(&backup, target.path(), options, progress).await?;
            assert_eq!(tree(target.path()), fixture.expected[&backup.id]);
            if restored.is_ok() {
                assert!(at > 5);
                return Ok(());
            }
        }
        Ok(())
    }
}

#[tokio::test]
async fn transfer_does_not_continue_on_another_disk() -> Result<()> {
    let dir = quick_dir()?;
    let (root, progress) = (dir.path().join("disk"), Arc::new(Progress::default()));
    let store = DirStore::new(&root);
    store.put_new("packs/first", "1".into()).await?;
    store.begin_transfer(&progress);
    store.put_new("packs/second", "2".into()).await?;

    std::fs::rename(&root, dir.path().join("removed"))?;
    let error = store.put_new("packs/third", "3".into()).await.unwrap_err();
    ensure!(error.to_string().contains("removed or exchanged") && !root.exists(), "{error}");
    // File times have the resolution of the kernel's tick.
    tokio::time::sleep(Duration::from_millis(20)).await;
    std::fs::create_dir(&root)?;
    let error = store.put_new("packs/third", "3".into()).await.unwrap_err();
    ensure!(error.to_string().contains("exchanged during the transfer"), "{error}");
    ensure!(std::fs::read_dir(&root)?.count() == 0);

    drop(progress);
    Ok(store.put_new("packs/third", "3".into()).await?)
}
