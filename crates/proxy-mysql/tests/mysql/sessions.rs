//! Tests that ordinary sessions behave the same with and without routing.

use crate::{
    common::{stderr, stdout},
    raw_client::{packet, raw, read_packet},
    servers::*,
};
use mysql_async::{Row, prelude::Queryable};
use sempre_wire::my::command;
use std::time::Duration;
use tokio::{io::AsyncWriteExt, time::timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn texts_and_prepared_statements_work() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let mut client = connect(routed.address).await;
    assert_eq!(server_of(&mut client).await, "old");
    let row: (i64, String) =
        client.exec_first("select ? + 1, ?", (41, "x")).await.unwrap().unwrap();
    assert_eq!(row, (42, "x".into()));
    // Several statements in one text, an error in the middle.
    let mut results = client.query_iter("select 1; select 2, 3").await.unwrap();
    assert_eq!(results.collect::<i64>().await.unwrap(), [1]);
    assert_eq!(results.collect::<(i64, i64)>().await.unwrap(), [(2, 3)]);
    drop(results);
    let mut results = client.query_iter("select 1; select nothing; select 2").await.unwrap();
    results.collect::<i64>().await.unwrap();
    assert_eq!(code(results.collect::<Row>().await).0, 1054);
    drop(results);
    // Longer than one packet, both ways.
    client.query_drop("set global max_allowed_packet = 1073741824").await.unwrap();
    let mut client = connect(routed.address).await;
    let long = "x".repeat(20_000_000);
    let back: String = client.exec_first("select ?", (&long,)).await.unwrap().unwrap();
    assert!(back == long);
    assert_eq!(one(&mut client, &format!("select length('{long}')")).await, "20000000");
    assert_eq!(one(&mut client, "select 'still there'").await, "still there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_works() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let client = async |arguments: &[&str]| {
        let all = [&["-uapp", "-psecret", "-N", "app"], arguments].concat();
        program("mariadb", routed.address, &all).await
    };
    assert_eq!(stdout(&client(&["-e", "select 1; select 'two'"]).await), "1\ntwo");
    assert!(stderr(&client(&["-e", "select * from no_such_table"]).await).contains("1146"));
    // Compression is not offered, and the client continues without it.
    assert_eq!(stdout(&client(&["--compress", "-e", "select 3"]).await), "3");
    // LOAD DATA LOCAL.
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("rows");
    std::fs::write(&file, (1..=100_000).map(|line| format!("{line}\n")).collect::<String>())
        .unwrap();
    let load = format!(
        "create table loaded (a int); load data local infile '{}' into table loaded; \
         select sum(a) from loaded",
        file.display()
    );
    assert_eq!(stdout(&client(&["--local-infile=1", "-e", &load]).await), "5000050000");
    let missing = "load data local infile '/no/such/file' into table loaded";
    assert!(stderr(&client(&["--local-infile=1", "-e", missing]).await).contains("not found"));
    // A dump is the same with and without routing.
    let dump = ["-uapp", "-psecret", "--single-transaction", "--skip-dump-date", "app", "loaded"];
    let through = program("mariadb-dump", routed.address, &dump).await;
    let direct = program("mariadb-dump", ([127, 0, 0, 1], old.port).into(), &dump).await;
    assert!(stdout(&through).contains("100000"));
    assert_eq!(stdout(&through), stdout(&direct));
    stdout(&client(&["-e", "drop table loaded"]).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_can_kill_query_of_another_client() {
    let old = MariaDb::new("old");
    let routed = routed(&old);
    let (mut one_client, mut other) =
        tokio::join!(connect(routed.address), connect(routed.address));
    let number = one_client.id();
    let (long, kill) = ("select sleep(61)", format!("kill query {number}"));
    for is_prepared in [false, true] {
        let runs = tokio::spawn(async move { (one_client.query_drop(long).await, one_client) });
        old.until_running(long).await;
        match is_prepared {
            false => other.query_drop(kill.as_str()).await.unwrap(),
            true => other.exec_drop(kill.as_str(), ()).await.unwrap(),
        }
        let result;
        (result, one_client) = runs.await.unwrap();
        assert_eq!(code(result).0, 1317);
        assert_eq!(one(&mut one_client, "select 1").await, "1");
    }
    // COM_PROCESS_KILL also ends a connection.
    let runs = tokio::spawn(async move { one_client.query_drop(long).await });
    old.until_running(long).await;
    let mut raw = raw(routed.address).await;
    let kill = [&[command::PROCESS_KILL], &number.to_le_bytes()[..]].concat();
    raw.write_all(&packet(0, &kill)).await.unwrap();
    assert_eq!(read_packet(&mut raw).await[0], 0);
    match runs.await.unwrap().unwrap_err() {
        mysql_async::Error::Server(error) => assert_eq!(error.code, 1927, "{error}"),
        error => assert!(error.is_fatal(), "{error}"),
    }
    old.until_left(&number.to_string()).await;
}

/// The leader of a group commit waits on behalf of the whole group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_commit_still_waits_for_standbys() {
    let server = tokio::task::spawn_blocking(|| MariaDb::logging("waits")).await.unwrap();
    let routed = routed(&server);
    let (mut client, mut other) = tokio::join!(connect(routed.address), connect(routed.address));
    let number = client.id();
    let waits = "set global rpl_semi_sync_master_wait_point = 'AFTER_SYNC', \
                 global rpl_semi_sync_master_timeout = 600000, \
                 global rpl_semi_sync_master_enabled = 1";
    other.query_drop(waits).await.unwrap();
    let insert = "insert into t (what) values ('waits')";
    let mut commits = tokio::spawn(async move { client.query_drop(insert).await });
    server.until_waiting().await;
    for kill in ["kill query", "kill hard query"] {
        other.query_drop(format!("{kill} {number}")).await.unwrap();
    }
    let answer = timeout(Duration::from_secs(1), &mut commits).await;
    assert!(answer.is_err(), "{answer:?}");
    server.until_waiting().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_and_change_user_clear_session_state() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut client = connect(routed.address).await;
    client.query_drop("set @a = 1, time_zone = '+03:00'").await.unwrap();
    client.query_drop("create temporary table mine (a int)").await.unwrap();
    client.query_drop("use mysql").await.unwrap();
    client.reset().await.unwrap();
    let database = one(&mut client, "select database()").await;
    assert_eq!(
        one(&mut client, "select concat(@@time_zone, ifnull(@a, ' none'))").await,
        "SYSTEM none"
    );
    // After the reset, the session can migrate again.
    crate::common::fail_over_to(&routed, pair.new.target());
    assert_eq!(server_of(&mut client).await, "new");
    assert_eq!(one(&mut client, "select database()").await, database);
    client.change_user(Default::default()).await.unwrap();
    assert_eq!(server_of(&mut client).await, "new");
}
