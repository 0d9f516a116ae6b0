//! What is asked of MySQL's servers in a group.

use crate::servers::{ADMIN, Server, folder, mysql, until};
use sempre_mysql::Recovery;

/// Commits that wait for ever are found by that. The performance schema is off, as it is in a cluster.
#[tokio::test]
#[ignore = "needs MySQL"]
async fn what_connections_of_mysql_are_at_is_seen() {
    let installation = mysql();
    let root = folder();
    let mut server = Server::place(root.path(), "a", 1);
    server.instance.installation = installation;
    server.instance.init_db(ADMIN).await.unwrap();
    let mut session = server.start(None, Recovery::Keep).await;
    assert_eq!(session.count_at("User sleep").await.unwrap(), 0);
    let mut other = server.session().await;
    let sleeps = tokio::spawn(async move { other.run(["DO SLEEP(60)"]).await });
    until("it is seen", async || session.count_at("User sleep").await.unwrap() == 1).await;
    sleeps.abort();
}
