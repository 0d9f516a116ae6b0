//! Instant restore: a server starts on its mounted backup and continues on local files.

use crate::{
    rig::{Rig, run},
    servers::{Server, temp_dir},
};
use anyhow::Result;
use sempre_backup_postgres::Listen;

async fn client(port: u16) -> Result<tokio_postgres::Client> {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(port).user("app").dbname("postgres");
    let (client, connection) = config.connect(tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: mounts a file system"]
async fn instant_restore_replays_all_wal_and_switches_to_local_files() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let session = server.start(&server.primary_settings()).await?;
    let rig = Rig::of(&server).await?;
    let mut archiver = rig.archive_local(&server);
    std::fs::write(
        server.instance.layout.data_dir.join("pg_hba.conf"),
        "host all app all trust\n",
    )?;
    run(&session, "create role app login; grant all on schema public to app").await?;
    run(
        &session,
        "create table t as select i, repeat('x', 500) f from generate_series(1, 50000) i",
    )
    .await?;
    run(&session, "alter table t owner to app").await?;
    rig.back_up(&server).await?;
    let end = run(&session, "insert into t select i, 'later' from generate_series(1, 7) i").await?;
    archiver.until(end).await?;
    server.crash();

    let target = rig.dir.path().join("again");
    let restore = rig.latest(&server, &target);
    let port = sempre_test_support::free_port();
    let listen = Listen { addresses: "127.0.0.1".into(), port };
    // An interrupted restore resumes.
    let first = restore.run_instantly(&listen).await?;
    client(port).await?.batch_execute("insert into t values (0, 'first')").await?;
    first.stop().await?;
    assert!(client(port).await.is_err());
    let instance = sempre_postgres::Instance {
        layout: sempre_postgres::Layout {
            data_dir: target.clone(),
            ..server.instance.layout.clone()
        },
        ..server.instance.clone()
    };
    let running = restore.run_instantly(&listen).await?;
    let app = client(port).await?;
    app.batch_execute("insert into t values (-1, 'second')").await?;
    running.finish().await?;
    let later = "select count(*) from t where f in ('later', 'first', 'second')";
    assert_eq!(app.query_one(later, &[]).await?.get::<_, i64>(0), 9);
    assert_eq!(app.query_one("select count(*) from t", &[]).await?.get::<_, i64>(0), 50_009);
    drop(app);
    let pid = instance.running_pid().expect("it runs on");
    sempre_test_support::process::signal(pid.try_into()?, nix::sys::signal::Signal::SIGQUIT)?;
    Ok(())
}
