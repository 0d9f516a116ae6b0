//! Drills on the host of a server that has tablespaces.

use crate::{
    rig::{Rig, ask, drill, run},
    servers::{Server, temp_dir},
};
use anyhow::Result;
use sempre_backup::RestoreOptions;
use sempre_backup_postgres::Restore;
use std::{fs, os::unix::fs::MetadataExt, path::Path, sync::Arc};

/// The last change of any inode in a tree.
fn changed(path: &Path) -> Result<(i64, i64)> {
    let metadata = fs::metadata(path)?;
    let mut newest = (metadata.ctime(), metadata.ctime_nsec());
    for entry in fs::read_dir(path).into_iter().flatten() {
        newest = newest.max(changed(&entry?.path())?);
    }
    Ok(newest)
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_drill_touches_no_tablespace_of_the_server() -> Result<()> {
        let root = temp_dir();
        let mut server = Server::new(root.path(), "a").await;
        let session = server.start(&server.primary_settings()).await?;
        let rig = Rig::of(&server).await?;
        let mut archiver = rig.archive_local(&server);
        let make = async |name: &str| {
            let place = root.path().join(name);
            fs::create_dir(&place)?;
            let place = place.display();
            run(&session, &format!("create tablespace {name} location '{place}'")).await?;
            run(&session, &format!("create table in_{name} tablespace {name} as select 1 as i"))
                .await
        };
        make("one").await?;
        rig.back_up(&server).await?;
        let end = run(&session, "insert into in_one values (2)").await?;
        archiver.until(end).await?;

        let target = rig.dir.path().join("drill");
        let restore = rig.latest(&server, &target);
        let check = "test $(psql -Atc 'select sum(i) from in_one') = 3".to_owned();
        drill(&restore, &[check], false).await?;
        assert!(!target.exists());

        // PostgreSQL would replay the creation in the directory that the server uses.
        make("two").await?;
        let end = run(&session, "insert into in_two values (2)").await?;
        archiver.until(end).await?;
        run(&session, "checkpoint").await?;
        let before = changed(&root.path().join("two"))?;
        let check =
            "test $(psql -Atc 'update in_two set i = 7; select sum(i) from in_two' | tail -1) = 14";
        drill(&restore, &[check.to_owned()], false).await?;
        assert!(!target.exists());
        assert_eq!(changed(&root.path().join("two"))?, before);
        assert_eq!(ask(&server, "select sum(i) from in_two").await?, "3");

        // A restore keeps both in its target, also when it runs again over its own result.
        for delta in [false, true] {
            let options = RestoreOptions { delta, ..RestoreOptions::default() };
            Restore { options, ..restore.clone() }.run(Arc::default()).await?;
            let links =
                fs::read_dir(target.join("pg_tblspc"))?.map(|link| link?.path().canonicalize());
            let places = links.collect::<Result<Vec<_>, _>>()?;
            assert!(
                places.len() == 2 && places.iter().all(|p| p.starts_with(&target)),
                "{places:?}"
            );
        }
        let original = Restore {
            original_tablespaces: true,
            target: &root.path().join("original"),
            ..restore.clone()
        };
        let refused = original.run(Arc::default()).await.unwrap_err().to_string();
        assert!(refused.contains("name another directory for tablespace"), "{refused}");

        // A drill never removes a directory that had something in it.
        let refused = drill(&restore, &[], false).await.unwrap_err().to_string();
        assert!(refused.contains("not empty") && target.join("PG_VERSION").exists(), "{refused}");
        Ok(())
    }
}
