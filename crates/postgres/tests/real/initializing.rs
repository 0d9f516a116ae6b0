//! Tests of the initialization of a data directory.

use crate::servers::{Server, secrets, temp_dir};
use sempre_postgres::DataDir;
use std::time::Duration;

#[tokio::test]
async fn interrupted_initialization_starts_over() {
    let (root, secrets) = (temp_dir(), secrets());
    let mut server = Server::empty(root.path(), "a");
    let init = server.instance.init_db(&secrets, &[]);
    tokio::time::timeout(Duration::from_millis(300), init).await.unwrap_err();
    assert_eq!(server.instance.inspect(), DataDir::Missing);

    server.instance.init_db(&secrets, &[]).await.unwrap();
    server.start(&server.primary_settings()).await.unwrap();
}
