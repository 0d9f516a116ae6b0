//! Tests of initialization and its interruption.

use crate::servers::{ADMIN, Server, mysql, temp_dir, until, wait_for_staging};
use nix::sys::signal::Signal;
use sempre_fs_util::beside;
use sempre_mysql::{Data, Flavour, Installation, Options, Recovery};
use std::fs;

/// An interrupted initialization starts over, whether or not the data directory can be renamed.
async fn begins_again(installation: &Installation) {
    let (root, parameters) = (temp_dir(), Options::new());
    for mut server in Server::places(root.path(), installation) {
        let data_dir = server.instance.layout.data_dir.clone();
        tokio::select! {
            made = server.instance.init_db_with(ADMIN, &parameters) => {
                panic!("finished before the interruption: {made:?}")
            }
            () = wait_for_staging(&data_dir) => {}
        }
        assert_eq!(server.instance.inspect().unwrap(), Data::Missing);

        server.instance.kill_orphans();
        server.instance.init_db_with(ADMIN, &parameters).await.unwrap();
        assert_eq!(server.instance.inspect().unwrap(), Data::Present(None));
        server.start(None, Recovery::Keep).await;
        assert!(!beside(&data_dir, "copy").exists(), "the staging directory is removed");
    }
}

#[tokio::test]
async fn orphaned_temporary_server_is_killed() {
    let root = temp_dir();
    let mut server = Server::first(root.path()).await;
    server.instance.kill_orphans();
    // The managed server keeps running.
    server.write(1).await;
    server.end(Signal::SIGTERM);

    let old = server.instance.open_unmanaged(&Options::new()).await.unwrap();
    assert!(server.instance.unmanaged_pid().unwrap().is_some());
    server.instance.kill_orphans();
    until("it has ended", async || server.instance.unmanaged_pid().unwrap().is_none()).await;
    drop(old);
}

/// A group member is in this state if its state transfer never started.
#[test]
fn directory_with_only_the_marker_file_has_no_data() {
    let root = temp_dir();
    let server = Server::place(root.path(), "a", 1);
    let data_dir = &server.instance.layout.data_dir;
    fs::create_dir(data_dir).unwrap();
    server.instance.mark(7, false).unwrap();
    assert_eq!(server.instance.inspect().unwrap(), Data::Missing);
    fs::write(data_dir.join("thesis.txt"), "mine").unwrap();
    assert!(matches!(server.instance.inspect().unwrap(), Data::Foreign(_)));
}

mod full {
    use super::*;

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn interrupted_mysql_initialization_starts_over() {
        let installation = mysql();
        begins_again(&installation).await;
    }

    #[tokio::test]
    async fn interrupted_mariadb_initialization_starts_over() {
        begins_again(&Installation::find(Flavour::Mariadb, None).unwrap()).await;
    }

    /// Data that is meant for adoption may arrive late.
    #[tokio::test]
    async fn files_created_during_initialization_are_kept() {
        let root = temp_dir();
        let server = Server::place(root.path(), "a", 1);
        let data_dir = &server.instance.layout.data_dir;
        let thesis = data_dir.join("thesis.txt");
        let puts = async {
            wait_for_staging(data_dir).await;
            fs::create_dir(data_dir).unwrap();
            fs::write(&thesis, "mine").unwrap();
        };
        let parameters = Options::new();
        let (made, ()) = tokio::join!(server.instance.init_db_with(ADMIN, &parameters), puts);
        let error = made.unwrap_err().to_string();
        assert!(error.contains("during initialization"), "{error}");
        assert_eq!(fs::read_to_string(&thesis).unwrap(), "mine");
    }
}
