//! A member of a group that is written to no more.

use crate::servers::{ADMIN, Server, WITHIN, folder, mysql, until};
use sempre_mysql::{Flavour, Installation, Recovery, Session};
use tokio::time::timeout;

/// Whoever closes a server waits for what is under way there, and all new writes wait for that.
async fn closes_in_time(installation: Installation) {
    let root = folder();
    let mut server = Server::place(root.path(), "a", 1);
    server.instance.installation = installation;
    server.instance.init_db(ADMIN).await.unwrap();
    let mut session = server.start(None, Recovery::Keep).await;
    session.open_in_group(true).await.unwrap();
    let statements = [
        "CREATE DATABASE t",
        "CREATE TABLE t.w (id INT PRIMARY KEY)",
        "INSERT INTO t.w VALUES (1)",
        "CREATE USER ann@localhost IDENTIFIED BY 'x'",
        "GRANT ALL ON t.* TO ann@localhost",
    ];
    session.run(statements).await.unwrap();
    let client = async || Session::connect(&server.instance.socket(), "ann", "x").await.unwrap();

    let mut slow = client().await;
    let update = ["UPDATE t.w SET id = id WHERE SLEEP(600) = 0"];
    let update = tokio::spawn(async move { slow.run(update).await });
    until("it runs", async || session.count_at("User sleep").await.unwrap() == 1).await;
    timeout(WITHIN, session.close_in_group()).await.expect("it waits for that").unwrap();
    assert!(update.await.unwrap().is_err(), "it was not cut off");
    assert!(client().await.run(["INSERT INTO t.w VALUES (2)"]).await.is_err(), "it is open");
}

#[tokio::test]
async fn a_statement_that_takes_long_does_not_keep_mariadb_open() {
    closes_in_time(Installation::find(Flavour::Mariadb, None).unwrap()).await;
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_statement_that_takes_long_does_not_keep_mysql_open() {
    let installation = mysql();
    closes_in_time(installation).await;
}
