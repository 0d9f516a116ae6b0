//! Parameters that are set while a server runs.

use crate::servers::{Server, folder, mysql};
use std::collections::BTreeMap;

/// An option that is no variable, but switches the plugin of its name, counts from the next start on.
async fn waits_for_a_start(server: &Server, plugin: &str) {
    let mut session = server.session().await;
    let parameter = |value: &str| BTreeMap::from([(plugin.to_owned(), value.to_owned())]);
    assert!(session.set_parameters(&parameter("ON")).await.unwrap().waiting.is_empty());
    assert_eq!(session.set_parameters(&parameter("OFF")).await.unwrap().waiting, [plugin]);
}

#[tokio::test]
async fn a_plugin_of_mariadb_is_switched_at_a_start() {
    let root = folder();
    waits_for_a_start(&Server::first(root.path()).await, "unix_socket").await;
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_plugin_of_mysql_is_switched_at_a_start() {
    let installation = mysql();
    let root = folder();
    let server = Server::place(root.path(), "a", 1).of(&installation).begin().await;
    waits_for_a_start(&server, "ngram").await;
}
