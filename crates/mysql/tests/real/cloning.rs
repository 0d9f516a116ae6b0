//! Tests of cloning between real servers.

use crate::servers::{ADMIN, Server, mysql, temp_dir, until, wait_for_staging};
use sempre_fs_util::beside;
use sempre_mysql::{Data, MarkerFile, Recovery, Watch};
use std::{fs, os::unix::fs::DirBuilderExt};

#[tokio::test]
async fn clone_replicates_from_its_position() {
    let root = temp_dir();
    let a = Server::first(root.path()).await;
    a.write(1).await;
    let b = Server::place(root.path(), "b", 2);
    assert_eq!(b.instance.inspect().unwrap(), Data::Missing);
    b.copy(&a).await;
    let marks =
        MarkerFile { format: 1, system_identifier: 7, primary: false, end: None, own: None };
    assert_eq!(b.instance.inspect().unwrap(), Data::Present(Some(marks)));
    a.write(2).await;
    let mut b = b;
    let mut session = b.start(None, Recovery::Keep).await;
    assert_eq!(b.rows().await, ["1"]);
    b.follow(&mut session, &a, false).await;
    until("it has the rest", async || b.rows().await == ["1", "2"]).await;
    let history = session.history().await.unwrap();
    assert_eq!(history, a.session().await.history().await.unwrap());
}

mod full {
    use super::*;

    /// An interrupted clone starts over, whether or not the data directory can be renamed.
    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn interrupted_mysql_clone_starts_over() {
        let installation = mysql();
        let root = temp_dir();
        let a = Server::place(root.path(), "a", 1).of(&installation).begin().await;
        a.write(1).await;
        for mut server in Server::places(root.path(), &installation) {
            let data_dir = server.instance.layout.data_dir.clone();
            let socket = server.instance.layout.run_dir.join("fetcher.sock");
            let grows = async {
                until("there is a server that fetches", async || socket.exists()).await;
                wait_for_staging(&data_dir).await;
            };
            tokio::select! {
                fetched = server.fetch(&a) => panic!("finished before the interruption: {fetched:?}"),
                () = grows => {}
            }
            assert_eq!(server.instance.inspect().unwrap(), Data::Missing);

            server.instance.kill_orphans();
            fs::create_dir_all(&data_dir).unwrap();
            let old = data_dir.join("of-the-old-data");
            fs::write(&old, "").unwrap();
            server.fetch(&a).await.unwrap();
            assert!(!old.exists(), "the copy replaces what was there");
            server.start(None, Recovery::Keep).await;
            assert_eq!(server.rows().await, ["1"]);
            let left = ["copy", "fetcher"].map(|name| beside(&data_dir, name).exists());
            assert_eq!(left, [false; 2], "the staging directory is removed");
        }
    }

    #[tokio::test]
    async fn clone_leaves_out_the_unreadable_lost_and_found_of_a_volume() {
        let root = temp_dir();
        let a = Server::first(root.path()).await;
        a.write(1).await;
        let unreadable = a.instance.layout.data_dir.join("lost+found");
        fs::DirBuilder::new().mode(0o000).create(&unreadable).unwrap();
        let mut b = Server::place(root.path(), "b", 2);
        let copied = b.try_to_copy(&a).await;
        fs::remove_dir(&unreadable).unwrap();
        copied.unwrap();
        b.start(None, Recovery::Keep).await;
        assert_eq!(b.rows().await, ["1"]);
    }

    /// MariaDB's manual recommends another domain for long statements, so that they do not delay
    /// others.
    #[tokio::test]
    async fn writes_in_another_domain_are_cloned_and_replicated() {
        let root = temp_dir();
        let a = Server::first(root.path()).await;
        let mut watch = Watch::new(&a.instance, ADMIN).await.unwrap();
        let before = watch.observe().await.unwrap().lsn;
        let write = async |row: u32| {
            let insert = format!("INSERT INTO t.w VALUES ({row})");
            a.session().await.run(["SET SESSION gtid_domain_id = 5", &insert]).await.unwrap();
        };
        write(1).await;
        until("a marker transaction follows", async || watch.observe().await.unwrap().lsn > before)
            .await;
        let b = a.standby_of(root.path(), "b", 2, true).await;
        write(2).await;
        until("b has both", async || b.rows().await == ["1", "2"]).await;
        let mut on_b = Watch::new(&b.instance, ADMIN).await.unwrap();
        assert!(on_b.observe().await.unwrap().streaming_from.is_some());
    }
}
