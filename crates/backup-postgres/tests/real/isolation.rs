//! A restored copy has the original's configuration, and touches nothing outside its directory.

use crate::{
    rig::{Rig, ask, drill, run},
    servers::{Server, temp_dir},
};
use anyhow::Result;
use sempre_model::backup::TargetPoint;
use std::{fs, io::ErrorKind, net::TcpListener, os::unix::fs::symlink, process::Command};

#[tokio::test(flavor = "multi_thread")]
async fn copy_ignores_paths_commands_and_subscriptions_of_the_backup() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let data_dir = server.instance.layout.data_dir.clone();
    let outside = root.path().join("outside");
    fs::create_dir(&outside)?;
    // Transaction status on another disk, and a log directory.
    fs::rename(data_dir.join("pg_xact"), root.path().join("xact"))?;
    symlink(root.path().join("xact"), data_dir.join("pg_xact"))?;
    symlink(&outside, data_dir.join("log"))?;
    let session = server.start(&server.primary_settings()).await?;
    let rig = Rig::of(&server).await?;
    let mut archiver = rig.archive_local(&server);
    let publisher = TcpListener::bind("127.0.0.1:0")?;
    publisher.set_nonblocking(true)?;
    let conninfo = format!("host=127.0.0.1 port={}", publisher.local_addr()?.port());
    let subscription = format!(
        "create subscription s connection '{conninfo}' publication p with (connect = false)"
    );
    run(&session, &subscription).await?;
    // Only a server that starts later notices this.
    run(&session, "set allow_system_table_mods = on; update pg_subscription set subenabled = true")
        .await?;

    // The running server has not read these files.
    let (at, own) = (outside.display(), data_dir.display());
    let included = root.path().join("included.conf");
    fs::write(&included, format!("work_mem = '33MB'\nexternal_pid_file = '{at}/pid'\n"))?;
    let lines = format!("data_directory = '{own}'\ninclude '{}'\n", included.display());
    fs::write(data_dir.join("postgresql.conf"), lines)?;
    let auto = format!(
        "archive_mode = on\narchive_command = 'cp %p {at}/%f'\nrecovery_end_command = 'touch {at}/end'\n\
         logging_collector = on\nlog_directory = '{at}'\nunix_socket_directories = '{at}'\n\
         recovery_target_name = 'old'\nhba_file = '{at}/missing'\n"
    );
    fs::write(data_dir.join("postgresql.auto.conf"), auto)?;
    rig.back_up(&server).await?;
    let end = run(&session, "create unlogged table u (); create table t as select 1").await?;
    archiver.until(end).await?;
    drop((session, archiver));
    server.stop();
    while publisher.accept().is_ok() {}
    fs::remove_file(included)?;
    let control = fs::read(data_dir.join("global/pg_control"))?;

    // A socket in this directory would have too long a path.
    let target = rig.dir.path().join("long".repeat(30));
    let check = "sleep 1; psql -c 'select pg_switch_wal()' -c 'select from t'".to_owned();
    let proved = drill(&rig.latest(&server, &target), &[check], true).await?;
    let notes = proved.recovered.notes.concat();
    assert!(notes.contains("max_logical_replication_workers") && notes.contains("unlogged"));
    assert_eq!(fs::read(data_dir.join("global/pg_control"))?, control);
    assert_eq!(fs::read_dir(&outside)?.count(), 0);
    assert_eq!(publisher.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    for entry in fs::read_dir(&target)? {
        let path = entry?.path();
        assert!(!path.is_symlink() && !path.to_string_lossy().contains(".sempre"), "{path:?}");
    }

    // The same holds when an administrator starts it.
    let setting = |name: &str| {
        let mut postgres = Command::new(server.instance.installation.program("postgres"));
        let output = postgres.arg("-D").arg(&target).args(["-C", name]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    let names = ["data_directory", "archive_mode", "max_logical_replication_workers", "work_mem"];
    assert_eq!(names.map(setting), [target.to_str().unwrap(), "off", "0", "33792"]);
    Ok(())
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn recovery_follows_limits_that_were_raised_after_the_backup() -> Result<()> {
        let root = temp_dir();
        let mut server = Server::new(root.path(), "a").await;
        let mut settings = server.primary_settings();
        let session = server.start(&settings).await?;
        let rig = Rig::of(&server).await?;
        let archiver = rig.archive_local(&server);
        run(&session, "create table t (i int)").await?;
        rig.back_up(&server).await?;
        drop((session, archiver));
        server.stop();
        settings.parameters.insert("max_prepared_transactions".into(), "5".into());
        let session = server.start(&settings).await?;
        let mut archiver = rig.archive_local(&server);
        ask(&server, "begin; insert into t values (1); prepare transaction 'one'").await?;
        archiver.until(session.flush_lsn().await?).await?;
        let (_, copy) = rig.restored("copy", TargetPoint::Latest, "commit prepared 'one'").await?;
        assert_eq!(ask(&copy, "select count(*) from t").await?, "1");
        Ok(())
    }
}
