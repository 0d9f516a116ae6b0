//! Differential test of session migration. Two sessions run the same random statements, one of them
//! migrates, and both must then answer alike. It may end instead only if it holds state that cannot
//! be restored, and the error must name that state.
//!
//! The statements cover what the PostgreSQL manual lists for DISCARD ALL, SET, LOAD, the sequence
//! and random functions and the replication functions. `SEMPRE_SEEDS=FROM..TO` selects the seeds.

use crate::common::*;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio_postgres::{Client, SimpleQueryMessage};

const OBJECTS: &str = r#"
    create role reader; create role owner superuser; create schema other; create sequence numbers;
    create table t (a int); create table other.t (b text); create table fired (a int);
    grant all on schema public, other to public; grant all on t, other.t, fired, numbers to public;
    create function tenant(v text) returns text language sql as
        $$ select set_config('app.tenant', v, false) $$;
    create function outer_tenant(v text) returns void language plpgsql as
        $$ begin perform tenant(v); end $$;
    create function put(k text, v text) returns text return set_config('app.' || k, v, false);
    create function parsed_put(v text) returns text return put(v, v);
    create function for_transaction(k text) returns text return set_config(k, 'x', true);
    create function harmless() returns int language plpgsql as $$ begin return 1; end $$;
    create procedure prepares() language plpgsql as $$ begin
        -- Dynamic SQL.
        execute 'prepare dynamic as select 7'; execute 'set app.dynamic = ' || 7; listen inside;
        unlisten inside;
    end $$;
    create function fires() returns trigger language plpgsql as
        $$ begin set app.fired = 1; set lock_timeout = '9s'; return null; end $$;
    create trigger fires after insert on fired execute function fires();
    create view setting as select set_config('geqo', 'off', false)"#;

/// Statements whose effects are restored. `{n}` stands for a small number.
const RESTORED: &[&str] = &[
    "set work_mem = '{n}MB'",
    "set search_path = other, public",
    "set schema 'other'",
    "set time zone 'Asia/Kathmandu'",
    "set time zone interval '-0{n}:30' hour to minute",
    "set datestyle = 'German, DMY'",
    "set intervalstyle = iso_8601",
    "set standard_conforming_strings = off",
    "set names 'LATIN1'",
    "set xml option document",
    "set application_name = 'client {n}'",
    "set random_page_cost = 1.{n}",
    "set statement_timeout = '{n}min'",
    "set session characteristics as transaction isolation level repeatable read, read only",
    "set session_replication_role = replica",
    "set plpgsql.extra_warnings = 'all'",
    "set role reader",
    "set role owner",
    "set role none",
    "set session authorization reader",
    "reset session authorization",
    "reset work_mem",
    "reset all",
    "discard all",
    "discard plans",
    "set app.plain = {n}",
    "set app.plain = ''",
    "reset app.plain",
    r#"set "app" . "Quoted" = 'it''s {n}'"#,
    "select set_config($$app.dollars$$, '{n}', false)",
    "select set_config('app.' || 'joined', '{n}', false)",
    "begin; set local app.local = {n}; set app.kept = {n}; commit",
    "begin; set app.undone = {n}; set jit = off; rollback",
    "begin; set enable_sort = off; savepoint s; set enable_hashjoin = off; rollback to s; commit",
    "do $$ begin set app.block = {n}; perform set_config('extra_float_digits', '0', false); end $$",
    "select tenant('{n}')",
    "select outer_tenant('outer {n}')",
    "select harmless()",
    "call prepares()",
    "prepare p (int) as select $1 + {n}",
    "prepare q as select * from t",
    "deallocate p",
    "deallocate all",
    // A session that still listens needs a real switchover.
    "listen c{n}; unlisten *",
    r#"begin; listen "A ""b"""; rollback"#,
    "unlisten *",
    "begin; create temp table gone (a int) on commit drop; select pg_advisory_xact_lock_shared(1); commit",
    "begin; declare plain cursor for select 1; commit",
    "select pg_advisory_unlock_all()",
    "close all",
    "discard temp",
];

/// Statements whose effects only the server knows. They are read before a switchover.
const HIDDEN: &[&str] = &["insert into fired values (1)", "table setting"];

/// Statements whose effects cannot be restored: a query that tells whether the session still holds
/// the state, and words that the error must contain.
const REFUSED: &[(&str, &str, &str)] = &[
    ("create temp table mine (a int)", "select to_regclass('pg_temp.mine')", "temporary table"),
    ("create type pg_temp.mood as enum ()", "select to_regtype('pg_temp.mood')", "temporary type"),
    (
        "create function pg_temp.f() returns int return 1",
        "select to_regprocedure('pg_temp.f()')",
        "temporary function",
    ),
    ("declare held cursor with hold for select 1", "select name from pg_cursors", "held cursor"),
    (
        "select pg_advisory_lock_shared({n})",
        "select 1 from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()",
        "advisory lock",
    ),
    ("select setseed(0.{n})", "select 1", "seed"),
    ("set seed = 0.{n}", "select 1", "seed"),
    ("load 'auto_explain'", "select 1 from pg_settings where name ~ '^auto_ex'", "LOAD"),
    ("select put('computed', '{n}')", "select 1", "name was computed"),
    ("select for_transaction('app.' || 'unlisted')", "select 1", "name was computed"),
    ("select parsed_put('computed')", "select 1", "name was computed"),
];

const PROBES: &[&str] = &[
    // This loads the library whose settings the next query lists.
    "do 'begin end'",
    "select name, setting from pg_settings order by name",
    "select session_user, current_user, current_schemas(true)::text !~ 'other'",
    "select n, current_setting('app.' || n, true) from unnest(array['plain', 'quoted', 'dollars', \
     'joined', 'local', 'kept', 'undone', 'block', 'tenant', 'dynamic', 'fired', 'marker']) n",
    "select pg_listening_channels() order by 1",
    "select name, statement, parameter_types, from_sql from pg_prepared_statements order by 1",
    "execute p(1)",
    "execute q",
    "execute dynamic",
    "select '2020-01-02 03:04+00'::timestamptz, '1 day'::interval, 0.1::float8 + 0.2",
];

/// The rows of a statement, or its error.
async fn answer(client: &Client, sql: &str) -> Result<Vec<String>, String> {
    let messages = client.simple_query(sql).await.map_err(|error| match error.as_db_error() {
        Some(error) => format!("{} {}", error.code().code(), error.message()),
        None => error.to_string(),
    })?;
    let row = |message: SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            Some(format!("{:?}", (0..row.len()).map(|at| row.get(at)).collect::<Vec<_>>()))
        }
        SimpleQueryMessage::RowDescription(columns) => Some(columns[0].name().to_owned()),
        _ => None,
    };
    Ok(messages.into_iter().filter_map(row).collect())
}

/// Moves all sessions to new backends, as a switchover does or as a failure does.
async fn migrate(routed: &Routed, server: &Server, planned: bool) {
    if !planned {
        return moves_to(routed, server);
    }
    routed.change(|table| table.draining = true);
    let left = || routed.router.clients().iter().all(|client| client.backend.is_none());
    until("the sessions have left", left).await;
    routed.change(|table| table.draining = false);
}

async fn play(server: &Server, seed: u64) -> bool {
    let mut random = StdRng::seed_from_u64(seed);
    let routed = Routed::proxy(table(1, Some(server.target())));
    let (stays, (moves, connection)) =
        (direct(server).await, connect(&routed.plain()).await.unwrap());
    let planned = random.random_bool(0.5);
    let (mut script, mut held) = (Vec::new(), Vec::new());
    for _ in 0..random.random_range(1..14) {
        let refused = REFUSED.choose(&mut random).filter(|_| random.random_bool(0.04));
        let usual = if planned && random.random_bool(0.1) { HIDDEN } else { RESTORED };
        let sql = refused.map_or(*usual.choose(&mut random).unwrap(), |refused| refused.0);
        let mut sql = sql.replace("{n}", &random.random_range(1..10).to_string());
        if random.random_bool(0.05) && !sql.starts_with("prepare") && !sql.starts_with("begin") {
            // Such a query reaches the router in parts.
            sql = format!("/* {} */ {sql}", "long ".repeat(40_000));
        }
        let expected = answer(&stays, &sql).await;
        assert_eq!(answer(&moves, &sql).await, expected, "seed {seed}: {sql} after {script:#?}");
        if expected.is_err() && sql.starts_with("begin") {
            for client in [&stays, &moves] {
                client.batch_execute("rollback").await.unwrap();
            }
        }
        held.extend(refused.map(|refused| (refused, expected.is_ok())));
        script.push(sql.replace("long ", ""));
    }
    // A role's defaults apply to new sessions only.
    let admin = direct(server).await;
    let defaults = random.random_bool(0.3);
    if defaults {
        if !planned {
            // The defaults at login are known once the state has been read.
            for client in [&stays, &moves] {
                client.batch_execute("set app.marker = 1").await.unwrap();
            }
        }
        let change = "alter role postgres set timezone = 'Europe/Lisbon'; \
                      alter role postgres set role = owner; alter role postgres set work_mem = '77MB'";
        admin.batch_execute(change).await.unwrap();
    }
    migrate(&routed, server, planned).await;
    let (mut must_name, mut may_end) = (Vec::new(), false);
    for ((_, holds, words), succeeded) in held {
        let holds =
            answer(&stays, holds).await.is_ok_and(|rows| rows.len() > 1 && rows[1] != "[None]");
        must_name.extend((holds && succeeded).then_some(*words));
        // Such state is known only from the text of a statement, which may have failed.
        may_end |= !succeeded && ["seed", "LOAD", "name was computed"].contains(words);
    }
    let story = format!("seed {seed}, planned: {planned}, defaults: {defaults}, {script:#?}");
    let survives = must_name.is_empty() && (!may_end || answer(&moves, "select 1").await.is_ok());
    if survives {
        for probe in PROBES {
            let (expected, got) = (answer(&stays, probe).await, answer(&moves, probe).await);
            let differing = |ours: &[String], theirs: &[String]| -> Vec<String> {
                ours.iter().filter(|row| !theirs.contains(row)).cloned().collect()
            };
            match (&expected, &got) {
                (Ok(a), Ok(b)) => {
                    assert!(a == b, "{:?} became {:?}: {story}", differing(a, b), differing(b, a))
                }
                _ => assert_eq!(got.map(drop), expected.map(drop), "{probe}: {story}"),
            }
        }
    } else {
        let ended = tokio::time::timeout(PATIENCE, connection).await.expect(&story);
        let error = ended.unwrap().expect_err(&story);
        let detail = error.as_db_error().and_then(|error| error.detail()).unwrap_or_default();
        assert!(must_name.iter().all(|words| detail.contains(words)), "{detail}: {story}");
    }
    admin.batch_execute("alter role postgres reset all").await.unwrap();
    survives
}

async fn play_all(seeds: &str) {
    let server = tokio::task::spawn_blocking(|| Server::new("differential")).await.unwrap();
    direct(&server).await.batch_execute(OBJECTS).await.unwrap();
    let seeds = std::env::var("SEMPRE_SEEDS").unwrap_or(seeds.into());
    let (from, to) = seeds.split_once("..").expect("SEMPRE_SEEDS is FROM..TO");
    let mut outcomes = [0, 0];
    for seed in from.parse().unwrap()..to.parse::<u64>().unwrap() {
        outcomes[usize::from(play(&server, seed).await)] += 1;
    }
    let [ended, survived] = outcomes;
    eprintln!("{survived} sessions survived, {ended} ended");
    assert!(ended + survived < 30 || (ended > 0 && survived > ended), "both outcomes are tested");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migrated_session_has_the_same_state_or_ends_and_names_what_was_lost() {
    play_all("0..30").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_sequence_value_ends_the_session_that_asks_for_it() {
    let server = tokio::task::spawn_blocking(|| Server::new("sequences")).await.unwrap();
    direct(&server).await.batch_execute("create table t (a serial)").await.unwrap();
    let routed = Routed::proxy(table(1, Some(server.target())));
    let insert = "insert into t default values returning a";
    for (before, after, asks, expected) in [
        (insert, "select 1", "select lastval()", Err("57P01")),
        ("select nextval('t_a_seq')", "select 1", "select currval('t_a_seq')", Err("57P01")),
        (insert, insert, "select lastval()", Ok("4")),
        ("select 1", "select 1", "select lastval()", Err("55000")),
    ] {
        let (client, _connection) = connect(&routed.plain()).await.unwrap();
        simple(&client, before).await;
        migrate(&routed, &server, true).await;
        simple(&client, after).await;
        match (answer(&client, asks).await, expected) {
            (Ok(rows), Ok(value)) => assert!(rows[1].contains(value), "{rows:?}"),
            (Err(error), Err(code)) => {
                assert!(error.starts_with(code) && error.contains("lastval"), "{error}")
            }
            (got, _) => panic!("{asks} after {before}: {got:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_queries_need_no_sequential_scan() {
    use sempre_wire::pg::state::{ROUTINES_QUERY, STATE_QUERY};
    let old = Server::new("old");
    let client = direct(&old).await;
    client.batch_execute("set enable_seqscan = off").await.unwrap();
    for query in [STATE_QUERY, ROUTINES_QUERY] {
        let explain = format!("explain {}", String::from_utf8_lossy(query).replace("$1", "'{}'"));
        let rows = client.query(&explain, &[]).await.unwrap();
        let plan = rows.iter().map(|row| row.get(0)).collect::<Vec<String>>().join("\n");
        assert!(plan.contains("Index Scan") && !plan.contains("Seq Scan"), "{plan}");
    }
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn migrated_sessions_of_a_hundred_seeds_keep_their_state_or_end() {
        play_all("0..100").await;
    }
}
