//! Tests of the initialization of a data directory.

use crate::servers::{Server, secrets, temp_dir, until};
use sempre_postgres::DataDir;

#[tokio::test]
async fn interrupted_initialization_starts_over() {
    let (root, secrets) = (temp_dir(), secrets());
    let mut server = Server::empty(root.path(), "a");
    let first_file =
        sempre_fs_util::beside(&server.instance.layout.data_dir, "init").join("PG_VERSION");
    tokio::select! {
        biased;
        begun = until("initdb has begun", async || Ok(first_file.exists())) => begun.unwrap(),
        ended = server.instance.init_db(&secrets, &[]) => panic!("it was not interrupted: {ended:?}"),
    }
    assert_eq!(server.instance.inspect(), DataDir::Missing);

    server.instance.init_db(&secrets, &[]).await.unwrap();
    server.start(&server.primary_settings()).await.unwrap();
}
