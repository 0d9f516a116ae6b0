//! Tests of the queries that monitor a Group Replication member.

use crate::servers::{Server, mysql, temp_dir, until};
use sempre_mysql::Recovery;

/// This query detects hung commits. The performance schema is off, as it is in a cluster.
#[tokio::test]
#[ignore = "needs MySQL"]
async fn mysql_threads_are_counted_by_state() {
    let installation = mysql();
    let root = temp_dir();
    let mut server = Server::place(root.path(), "a", 1);
    server.instance.installation = installation;
    server.prepare().await;
    let mut session = server.start(None, Recovery::Keep).await;
    assert_eq!(session.count_in_state("User sleep").await.unwrap(), 0);
    let mut other = server.session().await;
    let sleeps = tokio::spawn(async move { other.run(["DO SLEEP(60)"]).await });
    until("it is seen", async || session.count_in_state("User sleep").await.unwrap() == 1).await;
    sleeps.abort();
}
