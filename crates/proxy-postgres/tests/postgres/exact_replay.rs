//! The conditions under which a transaction that wrote or locked is replayed.

use crate::{
    common::*,
    raw::Raw,
    transaction_replay::{AMOUNT, Shop, TAKE, WAITING},
};
use sempre_model::{Generation, replay::ReplayFailure};
use sempre_route::PoolMode;
use sempre_wire::pg::write;
use std::time::Duration;

const EVENTS: &str = "create table shop.events (id serial, at timestamptz default now(), \
        exact timestamptz default clock_timestamp()); \
    create table shop.stamped (at timestamptz); \
    create function shop.stamp() returns trigger language plpgsql \
        as 'begin new.at = now(); return new; end'; \
    create trigger stamp before insert on shop.stamped for each row execute function shop.stamp()";

async fn shop_with(mode: PoolMode, setup: &str) -> Shop {
    let shop = Shop::open(mode).await;
    for admin in [&shop.old, &shop.new] {
        admin.batch_execute(setup).await.unwrap();
    }
    shop
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_that_depends_on_rows_without_a_lock_is_not_replayed() {
    const SETUP: &str = "create function shop.total() returns bigint language sql \
            as 'select sum(amount) from shop.stock'; \
        create function shop.note(n int) returns void language sql \
            as 'insert into shop.orders (id) values (n)'; \
        create table shop.copies (amount int); \
        create function shop.copy() returns trigger language plpgsql \
            as 'begin select amount into new.amount from shop.stock; return new; end'; \
        create trigger copy before insert on shop.copies for each row execute function shop.copy(); \
        create view shop.small as select * from shop.stock where amount < (select 100 from shop.stock)";
    let _servers = tokio::task::spawn_blocking(pair).await.unwrap();
    for sql in [
        "insert into orders (id) select amount from stock",
        "insert into orders (id) values (total())",
        "insert into copies default values",
        "select note(amount) from stock",
        "update small set amount = 1",
    ] {
        let shop = shop_with(PoolMode::Off, SETUP).await;
        shop.run("begin").await;
        shop.run(sql).await;
        shop.fail_over();
        shop.assert_lost(ReplayFailure::DependentWrite).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unanswered_write_may_depend_on_other_rows() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.old.batch_execute("begin; lock shop.orders").await.unwrap();
    shop.run("begin").await;
    shop.run(TAKE).await;
    let fail = async {
        until_answers(&shop.old, WAITING, "1").await;
        shop.fail_over();
    };
    tokio::join!(shop.run("insert into orders (id) select amount from stock"), fail);
    shop.run("commit").await;
    assert_eq!(simple(&shop.new, "select id from shop.orders").await, "9");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_transaction_without_locks_is_replayed_after_another_client() {
    let _servers = tokio::task::spawn_blocking(pair).await.unwrap();
    for (sql, holds) in
        [(TAKE, true), ("select from stock for share", true), ("lock stock", true), (AMOUNT, false)]
    {
        let shop = Shop::open(PoolMode::Off).await;
        shop.run("begin").await;
        shop.run(sql).await;
        // The client of another router has passed.
        shop.routed.verifier.2.pass(Generation(2), Duration::ZERO).await;
        shop.fail_over();
        match holds {
            true => shop.assert_lost(ReplayFailure::NotConfirmed).await,
            false => shop.run("commit").await,
        }
        shop.new.batch_execute("begin; lock shop.stock; rollback").await.unwrap();
        assert_eq!(simple(&shop.new, AMOUNT).await, "10");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_replay_holds_other_clients_until_the_limit_and_then_fails() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.new.batch_execute("begin; select from shop.stock for update").await.unwrap();
    shop.run("begin").await;
    shop.run(TAKE).await;
    shop.fail_over();
    until_answers(&shop.new, WAITING, "1").await;
    assert!(shop.routed.verifier.2.is_closed(Generation(2)));
    let (other, _connection) = connect(&shop.routed.plain()).await.unwrap();
    assert_eq!(server_of(&other).await, "new");
    shop.assert_lost(ReplayFailure::NotConfirmed).await;
    until_answers(&shop.new, WAITING, "0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_with_a_kept_time_commits_only_if_it_has_one_time() {
    const KEPT: &str = "insert into events (id, exact) values (1, null) returning at";
    const UNSEEN: &str = "insert into events (id, exact) values (2, null)";
    let _servers = tokio::task::spawn_blocking(pair).await.unwrap();
    for (before, after, commits) in [
        (&[KEPT, UNSEEN][..], TAKE, true),
        (&[KEPT][..], "insert into events values (3, null, null)", true),
        (&["insert into events (id, at) values (1, null) returning exact"][..], UNSEEN, true),
        (&[UNSEEN, KEPT][..], TAKE, false),
        (&[KEPT][..], UNSEEN, false),
        (&[KEPT][..], "select from events where at = now()", false),
        (&[KEPT][..], "insert into stamped default values", false),
        (&["insert into events (id) values (1) returning at"][..], TAKE, false),
    ] {
        let shop = shop_with(PoolMode::Off, EVENTS).await;
        for sql in ["begin"].iter().chain(before) {
            shop.client.query(*sql, &[]).await.unwrap();
        }
        shop.fail_over();
        shop.run(after).await;
        if commits {
            shop.run("commit").await;
            let times = "select count(distinct at) from shop.events";
            assert_eq!(simple(&shop.new, times).await, "1", "{before:?}, {after}");
        } else {
            shop.assert_lost(ReplayFailure::GeneratedKey).await;
            assert_eq!(simple(&shop.client, "select count(*) from events").await, "0");
        }
    }
}

/// PHP's PDO prepares each statement under a name, and closes it with DEALLOCATE.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_with_deallocate_and_lastval_is_replayed() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.new.batch_execute("select setval('shop.orders_id_seq', 32)").await.unwrap();
    let mut client = Raw::begin(&shop.routed).await;
    let prepared = |name: &str, sql: &str| {
        let mut out = Vec::new();
        write::parse(&mut out, name.as_bytes(), sql.as_bytes(), &[]);
        write::bind(&mut out, b"", name.as_bytes(), &[]);
        write::execute(&mut out, b"", 0);
        write::sync(&mut out);
        out
    };
    let before = [
        prepared("pdo_1", AMOUNT),
        query("BEGIN"),
        query("DEALLOCATE pdo_1"),
        prepared("pdo_2", "insert into orders default values"),
        query("DEALLOCATE pdo_2"),
        query("SELECT LASTVAL()"),
        prepared("pdo_3", "insert into lines values (1)"),
    ];
    let after = [query("DEALLOCATE pdo_3"), query("COMMIT"), prepared("pdo_1", AMOUNT)];
    for (at, request) in before.iter().chain(&after).enumerate() {
        if at == before.len() {
            shop.fail_over();
        }
        client.say(request).await;
        let said = client.until(b'Z').await;
        assert!(!said.contains("SERROR"), "{at}: {said}");
    }
    assert_eq!(simple(&shop.new, "select id from shop.orders").await, "1");
}

/// Each block of the file has a name, a schema, and the statements of one transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_of_frameworks_cross_a_failover() {
    let _servers = tokio::task::spawn_blocking(pair).await.unwrap();
    for block in include_str!("frameworks.txt").split("\n\n") {
        let mut lines = block.lines();
        let (name, schema) = (lines.next().unwrap(), &lines.next().unwrap()["schema: ".len()..]);
        let schema = format!("drop schema public cascade; create schema public; {schema}");
        let shop = shop_with(PoolMode::Off, &schema).await;
        let advance = "select setval(seqrelid, 500) from pg_sequence";
        shop.new.batch_execute(advance).await.unwrap();
        for (protocol, sql) in lines.map(|line| line.split_once(": ").unwrap()) {
            match protocol {
                "simple" => shop.run(sql).await,
                _ => drop(shop.client.query(sql, &[]).await.unwrap()),
            }
        }
        shop.fail_over();
        let committed = shop.client.batch_execute("commit").await;
        let failures = ReplayFailure::ALL.map(|why| shop.routed.router.replays(Err(why)));
        assert!(committed.is_ok(), "{name}: {committed:?}, {failures:?}");
        let first = "select lower(to_jsonb(posts)::text)::jsonb ->> 'id' from posts \
            where posts::text like '%second%'";
        assert_eq!(simple(&shop.new, first).await, "1", "{name}");
    }
}

/// The driver closes a dropped statement in the background, and discards the response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_of_a_lost_transaction_fails_also_after_a_close() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.run("begin").await;
    let statement =
        shop.client.prepare("insert into orders (id) select 1 from stock").await.unwrap();
    shop.client.execute(&statement, &[]).await.unwrap();
    shop.fail_over();
    drop(statement);
    shop.assert_lost(ReplayFailure::DependentWrite).await;
}
