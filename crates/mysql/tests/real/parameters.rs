//! Tests of setting parameters in a running server.

use crate::servers::{Server, mysql, temp_dir};
use std::collections::BTreeMap;

/// An option that switches a plugin is not a variable, and takes effect at the next start.
async fn waits_for_a_start(server: &Server, plugin: &str) {
    let mut session = server.session().await;
    let parameter = |value: &str| BTreeMap::from([(plugin.to_owned(), value.to_owned())]);
    assert!(session.set_parameters(&parameter("ON")).await.unwrap().waiting.is_empty());
    assert_eq!(session.set_parameters(&parameter("OFF")).await.unwrap().waiting, [plugin]);
}

#[tokio::test]
async fn size_with_a_long_unit_takes_effect() {
    let root = temp_dir();
    let server = Server::first(root.path()).await;
    let mut session = server.session().await;
    let size = BTreeMap::from([("tmp_table_size".to_owned(), "32MB".to_owned())]);
    assert_eq!(session.set_parameters(&size).await.unwrap().refused, []);
    assert_eq!(session.query("SELECT @@global.tmp_table_size").await.unwrap().value(), "33554432");
}

#[tokio::test]
async fn mariadb_plugin_option_waits_for_a_restart() {
    let root = temp_dir();
    waits_for_a_start(&Server::first(root.path()).await, "unix_socket").await;
}

mod full {
    use super::*;

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn mysql_plugin_option_waits_for_a_restart() {
        let installation = mysql();
        let root = temp_dir();
        let server = Server::place(root.path(), "a", 1).of(&installation).begin().await;
        waits_for_a_start(&server, "ngram").await;
    }
}
