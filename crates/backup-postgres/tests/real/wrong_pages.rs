//! A backup reports pages with checksum failures, but not pages that are merely being written.

use crate::{
    rig::{Rig, ask, run},
    servers::{Server, temp_dir},
};
use anyhow::Result;
use sempre_backup::{DirStore, Identity, Repository, Secret};
use std::{fs::OpenOptions, os::unix::fs::FileExt, sync::Arc};

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupt_page_is_reported_and_a_busy_one_is_not() -> Result<()> {
        let root = temp_dir();
        let mut server = Server::new(root.path(), "a").await;
        let mut settings = server.primary_settings();
        if server.instance.installation.major >= 17 {
            // Otherwise unchanged blocks are not read again.
            settings.parameters.insert("summarize_wal".into(), "off".into());
        }
        let session = server.start(&settings).await?;
        let mut rig = Rig::of(&server).await?;
        let _keeping = rig.archive_local(&server);
        run(&session, "create table cold as select i from generate_series(1, 50000) i").await?;
        run(&session, "create table busy as select i from generate_series(1, 50000) i").await?;
        // Continuous writes with few buffers, so that pages are written out while they are copied.
        let busy = server.instance.clone();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let writing = tokio::spawn(crate::rig::keep_busy(busy, stopped));
        let first = rig.back_up(&server).await?;
        assert!(first.stats.checked_pages > 500, "{:?}", first.stats);
        assert_eq!((first.alarms, first.stats.wrong_pages), (vec![], 0));
        // On a slow machine nothing may have changed yet.
        let mut with_changes = 0;
        while with_changes < 2 {
            assert!(!writing.is_finished(), "nobody writes any more");
            let made = rig.back_up(&server).await?;
            assert_eq!((made.alarms, made.stats.wrong_pages), (vec![], 0));
            with_changes += usize::from(made.stats.checked_pages > 0);
        }
        let _ = stop.send(());
        writing.await??;

        let path = ask(&server, "checkpoint; select pg_relation_filepath('cold')").await?;
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(server.instance.layout.data_dir.join(&path))?;
        let mut page = [0; 8192];
        // A flipped bit, a page with an LSN in the far future, and a misplaced page.
        file.read_exact_at(&mut page, 3 * 8192)?;
        page[8000] ^= 1;
        file.write_all_at(&page, 3 * 8192)?;
        file.write_all_at(&[0xAB; 8192], 9 * 8192)?;
        file.read_exact_at(&mut page, 12 * 8192)?;
        file.write_all_at(&page, 11 * 8192)?;
        let made = rig.back_up(&server).await?;
        let expected =
            format!("checksum failures in 3 pages: 3 in {path}, 9 in {path}, 11 in {path}");
        assert_eq!((made.stats.wrong_pages, &made.alarms), (3, &vec![expected.clone()]));
        rig.refuse_wrong_pages = true;
        run(&session, "insert into busy values (1)").await?;
        file.write_all_at(&[0xCD; 8192], 9 * 8192)?;
        let refused = rig.back_up(&server).await.unwrap_err().to_string();
        assert!(refused.contains(&expected) && refused.contains("backup_refuse"), "{refused}");

        // Blocks that the parent has lost are stored again.
        rig.refuse_wrong_pages = false;
        // A pack of the first backup, which has the unchanged blocks that all others reference.
        let packs = format!("packs/{}/", first.id);
        let lost = rig.repository.store.list(&packs).await?.remove(0).key;
        rig.repository.store.delete(&lost).await?;
        let anew = rig.back_up(&server).await?;
        let said = anew.alarms.join("; ");
        assert!(
            said.contains(&format!("{lost} is missing): a full backup was taken instead")),
            "{said}"
        );
        assert_eq!((anew.parent, anew.stats.read_bytes), (None, anew.stats.bytes));
        let sound = rig.repository.verify(Some(&anew.id), Default::default(), Default::default());
        assert_eq!(sound.await?.damages, []);

        // Another cluster's repository refuses this server.
        let identity = Identity::new("id", "other", 7, 1);
        let store = Arc::new(DirStore::new(rig.dir.path().join("foreign")));
        rig.repository = Repository::create(store, &Secret::random(), identity).await?;
        let foreign = rig.back_up(&server).await.unwrap_err().to_string();
        assert!(foreign.contains("cluster other (system 7)"), "{foreign}");
        assert!(rig.repository.store.list("writers/").await?.is_empty(), "nothing was written");
        Ok(())
    }
}
