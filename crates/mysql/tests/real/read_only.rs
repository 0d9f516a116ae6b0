//! Tests of making a group member read-only.

use crate::servers::{Server, WITHIN, mysql, temp_dir, until};
use sempre_mysql::{Error, Flavour, Installation, Recovery, Session};
use tokio::time::timeout;

/// The change to read-only waits for running statements, and all new writes wait for it.
async fn closes_in_time(installation: Installation) {
    let root = temp_dir();
    let mut server = Server::place(root.path(), "a", 1);
    server.instance.installation = installation;
    server.prepare().await;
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
    until("it runs", async || session.count_in_state("User sleep").await.unwrap() == 1).await;
    timeout(WITHIN, session.close_in_group())
        .await
        .expect("the change waits for the statement")
        .unwrap();
    let error = update.await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Connection(_) | Error::Server { code: 1927, .. }), "{error}");
    let refused = client().await.run(["INSERT INTO t.w VALUES (2)"]).await.unwrap_err();
    assert!(refused.to_string().contains("read-only"), "{refused}");
}

#[tokio::test]
async fn long_statement_does_not_keep_mariadb_writable() {
    closes_in_time(Installation::find(Flavour::Mariadb, None).unwrap()).await;
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn long_statement_does_not_keep_mysql_writable() {
    let installation = mysql();
    closes_in_time(installation).await;
}
