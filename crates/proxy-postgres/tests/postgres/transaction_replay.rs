//! Replay of transactions whose results the client has seen. The two servers are independent, so a
//! test decides what the new primary has.

use crate::{common::*, raw::Raw};
use sempre_model::replay::ReplayFailure;
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Mode, PoolMode, PoolSettings};
use sempre_wire::pg::write;
use std::sync::Arc;
use tokio_postgres::{Client, NoTls, error::SqlState};

const SCHEMA: &str = "drop schema if exists shop cascade; create schema shop; \
    create table shop.stock (item int primary key, amount int); \
    insert into shop.stock values (1, 10); \
    create table shop.orders (id serial primary key, token uuid default gen_random_uuid()); \
    create table shop.lines (order_id int references shop.orders); \
    create function shop.take() returns int language sql \
        as 'update shop.stock set amount = amount - 1 returning 1'";
pub const TAKE: &str = "update stock set amount = amount - 1 returning amount";
pub const AMOUNT: &str = "select amount from shop.stock where item = 1";
pub const WAITING: &str = "select count(*) from pg_locks where not granted";

pub struct Shop {
    pair: Arc<Pair>,
    pub routed: Routed,
    pub old: Client,
    pub new: Client,
    pub client: Client,
}

impl Shop {
    pub async fn open(mode: PoolMode) -> Self {
        let pair = tokio::task::spawn_blocking(pair).await.unwrap();
        let (old, new) = (direct(&pair.old).await, direct(&pair.new).await);
        for admin in [&old, &new] {
            admin.batch_execute(SCHEMA).await.unwrap();
            admin.batch_execute("alter role all set search_path = public, shop").await.unwrap();
        }
        let pool = PoolSettings { mode: Some(mode), ..PoolSettings::default() };
        let style = ProxySettings { pool, ..ProxySettings::default() };
        let routed = Routed::start_in(style, Mode::ReadWrite, table(1, Some(pair.old.target())));
        let (client, _connection) = connect(&routed.plain()).await.unwrap();
        Self { pair, routed, old, new, client }
    }

    pub async fn run(&self, sql: &str) {
        self.client.batch_execute(sql).await.unwrap();
    }

    pub fn fail_over(&self) {
        moves_to(&self.routed, &self.pair.new);
    }

    /// Checks that the open transaction was lost, and was counted once.
    pub async fn assert_lost(&self, why: ReplayFailure) {
        let error = self.client.batch_execute("commit").await.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE), "{error:?}");
        let failures = ReplayFailure::ALL.map(|why| self.routed.router.replays(Err(why)));
        assert_eq!(failures, ReplayFailure::ALL.map(|other| u64::from(other == why)));
        assert_eq!(self.routed.router.replays(Ok(())), 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_with_savepoints_settings_and_statements_commits_once() {
    for mode in [PoolMode::Off, PoolMode::Transaction] {
        let shop = Shop::open(mode).await;
        let client = &shop.client;
        let closed = client.prepare(TAKE).await.unwrap();
        shop.run("begin isolation level repeatable read").await;
        shop.run("set work_mem = '7MB'; savepoint s").await;
        let error = client.batch_execute("insert into stock values (1, 0)").await.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::UNIQUE_VIOLATION), "{error:?}");
        shop.run("rollback to s").await;
        assert_eq!(client.query_one(&closed, &[]).await.unwrap().get::<_, i32>(0), 9);
        drop(closed);
        let kept = client.prepare(TAKE).await.unwrap();
        client.query_one(&kept, &[]).await.unwrap();
        // This Bind arrives in parts.
        client.execute("select length($1)", &[&"x".repeat(200_000)]).await.unwrap();
        shop.fail_over();
        assert_eq!(client.query_one(&kept, &[]).await.unwrap().get::<_, i32>(0), 7);
        assert_eq!(simple(client, "show transaction_isolation").await, "repeatable read");
        assert_eq!(simple(&shop.new, AMOUNT).await, "10");
        shop.run("commit").await;
        assert_eq!(simple(client, "show work_mem").await, "7MB");
        assert_eq!(simple(&shop.old, AMOUNT).await, "10");
        assert_eq!(simple(&shop.new, AMOUNT).await, "7");
        assert_eq!(shop.routed.router.replays(Ok(())), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_keys_name_the_rows_of_their_client() {
    const ORDER: &str = "insert into orders default values returning id";
    for mode in [PoolMode::Off, PoolMode::Transaction] {
        let shop = Shop::open(mode).await;
        shop.new.batch_execute("select setval('shop.orders_id_seq', 32)").await.unwrap();
        shop.run("begin").await;
        let token = simple(&shop.client, "insert into orders default values returning token, id");
        let token = token.await;
        let id: i32 = shop.client.query_one(ORDER, &[]).await.unwrap().get(0);
        shop.client.execute("insert into lines values ($1)", &[&id]).await.unwrap();
        shop.fail_over();
        assert_eq!(simple(&shop.client, ORDER).await, "33");
        shop.run("commit").await;
        let ids = "select string_agg(id::text, ',' order by id) from shop.orders";
        assert_eq!(simple(&shop.new, ids).await, "1,2,33");
        assert_eq!(simple(&shop.new, "select token from shop.orders where id = 1").await, token);
        assert_eq!(simple(&shop.new, "select order_id from shop.lines").await, "2");
    }
}

/// The earlier row would get a higher key or a later time than the kept one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_is_not_kept_out_of_order() {
    const SETUP: &str = "create table shop.log (id int default nextval('shop.orders_id_seq')); \
        create function shop.note() returns trigger language plpgsql \
            as 'begin insert into shop.log default values; return null; end'; \
        create table shop.noted (id int default nextval('shop.orders_id_seq')); \
        create trigger note before insert on shop.noted execute function shop.note(); \
        create table shop.events (at timestamptz default now(), \
            exact timestamptz default clock_timestamp())";
    const UNSEEN: &str = "insert into orders default values";
    for (first, second) in [
        (UNSEEN, "insert into orders default values returning id"),
        (UNSEEN, "select nextval('orders_id_seq')"),
        (TAKE, "insert into noted default values returning id"),
        ("insert into events default values", "insert into events default values returning exact"),
    ] {
        let shop = Shop::open(PoolMode::Off).await;
        for admin in [&shop.old, &shop.new] {
            admin.batch_execute(SETUP).await.unwrap();
        }
        shop.new.batch_execute("select setval('shop.orders_id_seq', 32)").await.unwrap();
        for sql in ["begin", first, second] {
            shop.run(sql).await;
        }
        shop.fail_over();
        shop.assert_lost(ReplayFailure::GeneratedKey).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_that_cannot_be_repeated_is_rolled_back() {
    let large = format!("select length('{}')", "x".repeat(1 << 20));
    for (sql, why) in [
        ("show cluster_name", ReplayFailure::ResultDiffers),
        (
            "insert into shop.orders default values returning token::text",
            ReplayFailure::GeneratedKey,
        ),
        ("select from stock for update skip locked", ReplayFailure::Excluded),
        ("set local sempre.replay = off", ReplayFailure::Disabled),
        (&large[..], ReplayFailure::TooLarge),
    ] {
        let shop = Shop::open(PoolMode::Off).await;
        for sql in ["begin", TAKE, sql] {
            shop.run(sql).await;
        }
        shop.fail_over();
        shop.assert_lost(why).await;
        // No lock remains, and the next transaction is recorded again.
        shop.run("begin").await;
        assert_eq!(simple(&shop.client, TAKE).await, "9");
        moves_to(&shop.routed, &shop.pair.old);
        shop.run("commit").await;
        assert_eq!(simple(&shop.new, AMOUNT).await, "10");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statement_that_ran_into_its_timeout_does_not_run_again() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.run("begin; savepoint s").await;
    let slow = "set local statement_timeout = 50; select pg_sleep(600)";
    let error = shop.client.batch_execute(slow).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
    shop.run("rollback to s").await;
    shop.fail_over();
    shop.assert_lost(ReplayFailure::Excluded).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statement_that_is_cancelled_without_a_primary_does_not_run_again() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.old.batch_execute("begin; lock shop.stock").await.unwrap();
    let cancel = async {
        until_answers(&shop.old, WAITING, "1").await;
        shop.routed.change(|table| {
            table.generation = table.generation.next();
            (table.cut_below, table.primary) = (table.generation, None);
        });
        until("it is held", || shop.routed.stats().held == 1).await;
        shop.client.cancel_token().cancel_query(NoTls).await.unwrap();
        let stats = || shop.routed.stats();
        until("the request was heard", || (stats().total, stats().open) == (2, 1)).await;
        shop.routed.change(|table| table.primary = Some(shop.pair.new.target()));
    };
    let (done, ()) = tokio::join!(shop.client.batch_execute(TAKE), cancel);
    assert_eq!(done.unwrap_err().code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
    assert_eq!(simple(&shop.new, AMOUNT).await, "10");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_that_is_interrupted_or_blocked_leaves_nothing() {
    for why in [ReplayFailure::LostAgain, ReplayFailure::Timeout] {
        let shop = Shop::open(PoolMode::Off).await;
        shop.new.batch_execute("begin; select from shop.stock for update").await.unwrap();
        for sql in ["begin", "insert into orders default values returning id", TAKE] {
            shop.run(sql).await;
        }
        shop.fail_over();
        until_answers(&shop.new, WAITING, "1").await;
        if why == ReplayFailure::LostAgain {
            moves_to(&shop.routed, &shop.pair.old);
        }
        shop.assert_lost(why).await;
        if why == ReplayFailure::Timeout {
            until_answers(&shop.new, WAITING, "0").await;
        }
        // This waits for the locks of the replay.
        shop.new.batch_execute("rollback; begin; lock shop.orders").await.unwrap();
        assert_eq!(simple(&shop.new, "select count(*) from shop.orders").await, "0");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_delivered_read_continues_without_repeating_a_row() {
    // The last row waits on the old server only. The earlier ones overflow its output buffer.
    const READ: &[u8] = b"select 'row ' || g || '.', pg_sleep(case when g = 2000 \
        and current_setting('cluster_name') = 'old' then 600 else 0 end) \
        from generate_series(1, 2000) g";
    let (mut simple, mut extended) = (Vec::new(), Vec::new());
    write::query(&mut simple, READ);
    write::parse(&mut extended, b"", READ, &[]);
    write::bind(&mut extended, b"", b"", &[]);
    write::execute(&mut extended, b"", 0);
    write::sync(&mut extended);
    for request in [simple, extended] {
        let shop = Shop::open(PoolMode::Transaction).await;
        let mut client = Raw::begin(&shop.routed).await;
        client.say(&request).await;
        let mut said = client.until(b'D').await;
        shop.fail_over();
        said += &client.until(b'Z').await;
        assert!(said.contains("SELECT 2000"), "{said}");
        let rows = said.split("row ").skip(1).map(|row| row.split('.').next().unwrap());
        assert!(rows.map(|row| row.parse::<u32>().unwrap()).eq(1..=2000));
    }
}

/// The server is lost before it answers the id query that precedes the COMMIT.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_that_only_reads_is_replayed_without_its_id() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.old.batch_execute("begin; lock shop.stock").await.unwrap();
    let mut request = Vec::new();
    for sql in ["begin", AMOUNT, "commit"] {
        write::parse(&mut request, b"", sql.as_bytes(), &[]);
        write::bind(&mut request, b"", b"", &[]);
        write::execute(&mut request, b"", 0);
    }
    write::sync(&mut request);
    let mut client = Raw::begin(&shop.routed).await;
    client.say(&request).await;
    until_answers(&shop.old, WAITING, "1").await;
    shop.fail_over();
    let said = client.until(b'Z').await;
    assert!(said.contains("SELECT 1") && said.contains("COMMIT"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn select_that_may_write_has_an_unknown_outcome() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.old.batch_execute("begin; lock shop.stock").await.unwrap();
    let fail = async {
        until_answers(&shop.old, WAITING, "1").await;
        shop.fail_over();
    };
    let (done, ()) = tokio::join!(shop.client.batch_execute("select take()"), fail);
    assert_eq!(done.unwrap_err().code(), Some(&SqlState::TRANSACTION_RESOLUTION_UNKNOWN));
    assert_eq!(simple(&shop.new, AMOUNT).await, "10");
}

/// The state cannot be read between the transactions, so a migration would drop the channel.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_that_began_to_listen_just_before_its_transaction_ends() {
    for requests in [&["listen a", "begin"][..], &["begin; listen a; commit; begin"][..]] {
        let shop = Shop::open(PoolMode::Off).await;
        let mut client = Raw::begin(&shop.routed).await;
        client.say(&requests.iter().flat_map(|sql| query(sql)).collect::<Vec<u8>>()).await;
        for _ in requests {
            client.until(b'Z').await;
        }
        shop.fail_over();
        let said = client.until(b'E').await;
        assert!(said.contains("C57P01"), "{said}");
    }
}

/// The replay waits in an INSERT whose key is forced, because another client has taken that key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_whose_key_is_taken_or_whose_backend_is_killed_leaves_nothing() {
    for is_killed in [false, true] {
        let shop = Shop::open(PoolMode::Off).await;
        shop.new.batch_execute("select setval('shop.orders_id_seq', 32)").await.unwrap();
        shop.new.batch_execute("begin; insert into shop.orders values (1, null)").await.unwrap();
        for sql in ["begin", TAKE, "insert into orders default values returning id"] {
            shop.run(sql).await;
        }
        shop.fail_over();
        until_answers(&shop.new, WAITING, "1").await;
        if is_killed {
            let kill = "select pg_terminate_backend(pid, 60000) from pg_locks where not granted";
            assert_eq!(simple(&shop.new, kill).await, "t");
        }
        shop.new.batch_execute("commit").await.unwrap();
        match is_killed {
            true => {
                let error = shop.client.batch_execute("commit").await.unwrap_err();
                let code = error.code().map(|code| code.code());
                assert!(error.is_closed() || matches!(code, Some("57P01" | "40001")), "{error:?}");
            }
            false => shop.assert_lost(ReplayFailure::ResultDiffers).await,
        }
        // This waits for the locks of the replay.
        shop.new.batch_execute("begin; lock shop.orders, shop.stock").await.unwrap();
        assert_eq!(simple(&shop.new, AMOUNT).await, "10");
        let rows = "select count(*) || ',' || count(token) from shop.orders";
        assert_eq!(simple(&shop.new, rows).await, "1,0");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_with_an_advisory_lock_fails_and_its_session_continues() {
    let shop = Shop::open(PoolMode::Off).await;
    shop.run("begin").await;
    shop.run("select pg_advisory_xact_lock(1)").await;
    shop.fail_over();
    let error = shop.client.batch_execute(TAKE).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE), "{error:?}");
    shop.run("rollback").await;
    assert_eq!(simple(&shop.client, TAKE).await, "9");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statement_that_is_prepared_again_keeps_the_types_that_its_client_knows() {
    for mode in [PoolMode::Off, PoolMode::Transaction] {
        let shop = Shop::open(mode).await;
        let write = shop.client.prepare("update stock set amount = $1").await.unwrap();
        let read = shop.client.prepare("select amount from stock").await.unwrap();
        let same = shop.client.prepare("select item from stock where amount = $1").await.unwrap();
        assert_eq!(shop.client.query_one(&read, &[]).await.unwrap().get::<_, i32>(0), 10);
        // Both types have four bytes, so no length reveals the change.
        shop.new.batch_execute("alter table shop.stock alter amount type real").await.unwrap();
        // An idle client of a pool has no connection that could be cut.
        shop.run("begin").await;
        shop.fail_over();
        shop.run("commit").await;

        shop.client.execute(&write, &[&250]).await.unwrap();
        assert_eq!(simple(&shop.new, AMOUNT).await, "250", "{mode:?}");
        assert_eq!(shop.client.query_one(&same, &[&250]).await.unwrap().get::<_, i32>(0), 1);
        for _ in 0..2 {
            let error = shop.client.query(&read, &[]).await.unwrap_err();
            let error = error.as_db_error().unwrap();
            assert_eq!(error.code(), &SqlState::FEATURE_NOT_SUPPORTED, "{mode:?}");
            assert_eq!(error.routine(), Some("RevalidateCachedQuery"));
        }
        let read = shop.client.prepare("select amount from stock").await.unwrap();
        let amount: f32 = shop.client.query_one(&read, &[]).await.unwrap().get(0);
        assert_eq!(amount.to_string(), "250");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pooled_statement_works_with_many_parameters_and_after_a_column_is_widened() {
    let shop = Shop::open(PoolMode::Transaction).await;
    shop.run("create table shop.names (id int, name varchar(10))").await;
    let query = "select name from names where id = $1";
    let old = shop.client.prepare(query).await.unwrap();
    shop.client.query(&old, &[&1]).await.unwrap();
    shop.old.batch_execute("alter table shop.names alter name type varchar(20)").await.unwrap();
    let error = shop.client.query(&old, &[&1]).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::FEATURE_NOT_SUPPORTED));
    shop.client.query(query, &[&1]).await.unwrap();

    let list = Vec::from_iter((1..=3_000).map(|number| format!("${number}"))).join(", ");
    let long = format!("select amount from stock where item in ({list})");
    let values = vec![&1 as &(dyn tokio_postgres::types::ToSql + Sync); 3_000];
    assert_eq!(shop.client.query_one(&long, &values).await.unwrap().get::<_, i32>(0), 10);
}
