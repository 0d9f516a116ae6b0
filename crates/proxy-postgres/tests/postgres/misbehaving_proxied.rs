//! The proxy with misbehaving clients, and with servers that are lost during bulk data.

use crate::common::*;
use crate::raw::Raw;
use sempre_wire::pg::write;
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_lost_inside_copy_in_rolls_it_back() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    for server in [&pair.old, &pair.new] {
        let made = direct(server).await;
        made.batch_execute("create table if not exists copied (a text)").await.unwrap();
    }
    let mut to = [&pair.new, &pair.old].into_iter();
    for extended in [false, true] {
        let mut client = Raw::begin(&routed).await;
        let mut begin = Vec::new();
        if extended {
            write::parse(&mut begin, b"", b"copy copied from stdin", &[]);
            write::bind(&mut begin, b"", b"", &[]);
            write::execute(&mut begin, b"", 0);
            write::flush(&mut begin);
        } else {
            begin = query("copy copied from stdin");
        }
        client.say(&begin).await;
        client.until(b'G').await;
        let mut data = Vec::new();
        write::copy_data(&mut data, b"a line\n");
        client.say(&data).await;
        moves_to(&routed, to.next().unwrap());
        let mut end = data.clone();
        write::copy_done(&mut end);
        if extended {
            write::sync(&mut end);
        }
        client.say(&end).await;
        let said = client.until(b'Z').await;
        assert!(said.contains("40001") && said.ends_with('I'), "extended: {extended}: {said}");
        assert!(client.server().await.contains(if extended { "old" } else { "new" }));
    }
    for server in [&pair.old, &pair.new] {
        let admin = direct(server).await;
        assert_eq!(simple(&admin, "select count(*) from copied").await, "0");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_loss_during_copy_out_is_reported_between_rows() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    // The output ends between two rows, because a notice flushes it.
    let pauses = "create or replace function pauses(int) returns int language plpgsql as $$ begin \
                  if $1 = 3 then raise notice 'now'; perform pg_sleep(600); end if; return $1; end $$";
    direct(&pair.old).await.batch_execute(pauses).await.unwrap();
    let mut client = Raw::begin(&routed).await;
    client.say(&query("copy (select pauses(g) from generate_series(1, 5) g) to stdout")).await;
    client.until(b'N').await;
    moves_to(&routed, &pair.new);
    let said = timeout(PATIENCE, client.until(b'Z')).await.unwrap();
    assert!(said.starts_with('E') && said.ends_with('I'), "{said}");
    assert!(client.server().await.contains("new"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnect_during_request_leaves_no_backend() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let made = direct(&old).await;
    made.batch_execute("create table if not exists left_by (a text)").await.unwrap();
    let mut copy = query("copy left_by from stdin");
    write::copy_data(&mut copy, b"a line\n");
    let mut no_sync = Vec::new();
    write::parse(&mut no_sync, b"", b"insert into left_by values ('x')", &[]);
    write::bind(&mut no_sync, b"", b"", &[]);
    write::execute(&mut no_sync, b"", 0);
    for left in [&copy, &no_sync] {
        for politely in [true, false] {
            let mut client = Raw::begin(&routed).await;
            let mut said = left.clone();
            if politely {
                write::terminate(&mut said);
            }
            client.say(&said).await;
            if politely {
                let _ = all(&mut client.0).await;
            }
            drop(client);
            until("gone", || routed.stats().open == 0).await;
            let locks = "select count(*) from pg_locks where relation = 'left_by'::regclass and pid <> pg_backend_pid()";
            until_answers(&made, locks, "0").await;
        }
    }
    assert_eq!(simple(&made, "select count(*) from left_by").await, "0");
}

/// A simple query that fails in a block leaves a portal that points to freed memory. Executing that
/// portal crashes PostgreSQL, and ends all sessions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn portal_of_failed_query_cannot_crash_the_server() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let bystander = direct(&old).await;
    let mut execute = Vec::new();
    write::execute(&mut execute, b"", 0);
    write::sync(&mut execute);
    let mut bad_bind = Vec::new();
    write::bind(&mut bad_bind, b"", b"missing", &[]);
    write::sync(&mut bad_bind);
    let between = [Vec::new(), query("selekt"), bad_bind];
    for round in 0..60 {
        let mut client = Raw::begin(&routed).await;
        let (begin, fails) = (query("begin"), query("rollback to a"));
        let parts = [&begin[..], &fails, &between[round % 3], &execute, &execute];
        let cycles = parts.iter().filter(|part| !part.is_empty()).count();
        let mut said = String::new();
        if round % 2 == 0 {
            client.say(&parts.concat()).await;
            for _ in 0..cycles {
                said += &client.until(b'Z').await;
            }
        } else {
            for part in parts.iter().filter(|part| !part.is_empty()) {
                client.say(part).await;
                said += &client.until(b'Z').await;
            }
        }
        assert_eq!(said.matches("portal \"\" does not exist").count(), 2, "{round}: {said}");
        // A portal that a Bind created is executed, also in a separate cycle.
        let mut bind = Vec::new();
        write::parse(&mut bind, b"", b"rollback", &[]);
        write::bind(&mut bind, b"", b"", &[]);
        write::sync(&mut bind);
        client.say(&[&bind[..], &execute].concat()).await;
        client.until(b'Z').await;
        let said = client.until(b'Z').await;
        assert!(said.contains("ROLLBACK") && said.ends_with('I'), "{round}: {said}");
    }
    assert_eq!(simple(&bystander, "select 1").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_and_broken_lengths_do_no_harm() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    // Invalid lengths: the maximum of the field, above the server's limit, and below the size of
    // the field.
    for wrong in [b"Q\x7f\xff\xff\xff", b"d\xff\xff\xff\xff", b"P\0\0\0\0", b"E\0\x01\0\0"] {
        let mut client = Raw::begin(&routed).await;
        client.say(wrong).await;
        client.0.shutdown().await.unwrap();
        let _ = all(&mut client.0).await;
    }
    // Many clients stall or disconnect during startup. Others can still connect.
    let mut silent = Vec::new();
    for number in 0..200 {
        let mut client = TcpStream::connect(routed.address).await.unwrap();
        let length = startup().len() * (number % 2) / 2;
        client.write_all(&startup()[..length]).await.unwrap();
        silent.push(client);
    }
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    assert_eq!(server_of(&client).await, "old");
    drop(silent);
    drop(client);
    until("all gone", || routed.stats().open == 0).await;
}
