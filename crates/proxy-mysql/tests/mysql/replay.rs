//! Transaction replay. The servers are independent and start with the same data, like a primary and
//! a standby that has received no uncommitted change.

use crate::{
    autocommit::compare,
    common::{Routed, fail_over_to},
    mysql_server::two,
    plain::Plain,
    servers::*,
};
use mysql_async::prelude::Queryable;
use sempre_model::replay::ReplayFailure::{self, *};
use sempre_proxy_mysql::MySqlSettings;
use sempre_test_support::mysql::Server;
use sempre_wire::my::command;
use std::time::{Duration, Instant};

pub const SCHEMA: &str = "set global log_bin_trust_function_creators = 1; use app;
    create user owner@'%'; grant all on app.* to owner@'%';
    create user dml@'%'; grant select, insert, update, delete on app.* to dml@'%';
    create user never@'%'; grant all on app.* to never@'%';
    create role sempre_no_replay; grant sempre_no_replay to never@'%';
    create table r (id int primary key auto_increment, v int, d decimal(3, 1));
    create table host (name text); insert into host values (@@report_host);
    create table u (id int primary key auto_increment);
    create table loose (id int auto_increment, key (id));
    create table parts (id int primary key auto_increment) partition by hash (id) partitions 2;
    create table fired (v int); create table old_style (v int) engine = myisam;
    create trigger fire before insert on fired for each row set new.v = 1;
    create view plain_view as select v from r;
    create procedure counts() set @x = row_count();
    delimiter //
    create definer = owner@'%' function writes() returns int begin insert into r (v) values (99); return 1; end//
    delimiter ;
    create view writing as select writes() w;
";
/// Waits on the old server only.
const SLOW: &str = "sleep(if(@@report_host = 'old', 60, 0))";

/// An account, the statements of its transaction, and the outcome.
const CASES: [(&str, &str, Result<(), ReplayFailure>); 18] = [
    ("owner", "begin | insert into r (v) values (1), (1) | select last_insert_id()", Ok(())),
    ("owner", "set autocommit = 0 | savepoint a | insert into r (v) values (1)", Ok(())),
    (
        "owner",
        "set @a = 1 | begin | set @a = @a + 1 | select @a | select 1 from plain_view limit 0",
        Ok(()),
    ),
    ("owner", "begin | insert into r values (50, 1, 0) | select nothing", Ok(())),
    ("owner", "begin | insert into r (v) values (2) | select name from host", Err(ResultDiffers)),
    (
        "owner",
        "begin | insert into u values (null) on duplicate key update id = 3",
        Err(GeneratedKey),
    ),
    ("owner", "begin | insert into loose values (null)", Err(GeneratedKey)),
    ("owner", "begin | insert into parts values (null)", Err(GeneratedKey)),
    ("owner", "begin | insert into fired values (2)", Err(Excluded)),
    ("owner", "begin | insert into old_style values (2)", Err(Excluded)),
    ("owner", "begin | select w from writing", Err(Excluded)),
    ("owner", "begin | insert into u select max(id) + 900 from r", Err(DependentWrite)),
    ("owner", "begin | update plain_view set v = 0 where v = 9", Err(DependentWrite)),
    (
        "owner",
        "begin | select count(*) into @n from r | delete from u where id = @n",
        Err(DependentWrite),
    ),
    ("owner", "begin | select @@innodb_lock_wait_timeout | delete from u where id = 0", Ok(())),
    ("dml", "begin | select v from plain_view", Err(Excluded)),
    ("never", "begin | insert into r (v) values (2)", Err(Disabled)),
    ("owner", "set @sempre_replay = 0 | begin | insert into r (v) values (2)", Err(Disabled)),
];

pub async fn servers() -> [MariaDb; 2] {
    let servers = MariaDb::own(["old", "new"]).await;
    for server in &servers {
        server.administer(SCHEMA);
    }
    servers
}

pub async fn session(routed: &Routed, user: &str) -> Plain {
    let mut session = Plain::connect(routed.address, user).await;
    session.run("use app").await;
    session
}

async fn check(
    route: impl Fn() -> Routed,
    old: &Server,
    new: &Server,
    dml: Result<(), ReplayFailure>,
) {
    // The new server would generate other ids.
    for table in ["r", "u", "loose", "parts"] {
        old.administer(&format!("alter table app.{table} auto_increment = 100"));
    }
    let own = ("dml", "begin | update r set v = 7 where id = 0", dml);
    for (user, statements, expected) in CASES.into_iter().chain([own]) {
        let routed = route();
        let mut session = session(&routed, user).await;
        for statement in statements.split(" | ") {
            session.query(statement).await;
        }
        fail_over_to(&routed, new.target());
        let answer = session.query("commit").await;
        assert_eq!(answer.starts_with("ERROR 1213"), expected.is_err(), "{statements}: {answer}");
        assert_eq!(routed.router.replays(expected), 1, "{statements}");
        let left = "concat(@@insert_id, @@innodb_lock_wait_timeout)";
        assert_eq!(session.value(left).await, "050", "{statements}");
    }
    let mut direct = Plain::connect(new.address(), "owner").await;
    let rows = "(select group_concat(id order by id) from app.r where v > 0)";
    assert_eq!(direct.value(rows).await, "50,100,101,102");
}

/// The new server has given the id 2 to a statement that has not stored that row yet.
async fn check_issued_id(routed: Routed, old: &Server, new: &Server) {
    let table = "create table app.issued (id int primary key auto_increment, v int)";
    old.administer(&format!("{table} auto_increment = 2"));
    new.administer(table);
    let mut session = session(&routed, "owner").await;
    session.run("begin").await;
    session.run("insert into issued (v) values (1)").await;
    let mut gate = Plain::connect(new.address(), "owner").await;
    let mut other = Plain::connect(new.address(), "owner").await;
    gate.run("do get_lock('gate', 0)").await;
    let replays = async {
        let waiting = "select 1 from information_schema.processlist where state = 'User lock'";
        gate.until(&format!("exists ({waiting})")).await;
        fail_over_to(&routed, new.target());
        assert!(session.query("commit").await.starts_with("ERROR 1213"));
        gate.run("do release_lock('gate')").await;
    };
    let insert = "insert ignore into app.issued (v) values (7), (7 * get_lock('gate', 60))";
    tokio::join!(other.run(insert), replays);
    assert_eq!(routed.router.replays(Err(GeneratedKey)), 1);
    let ids = "(select group_concat(id order by id) from app.issued where v = 7)";
    assert_eq!(other.value(ids).await, "1,2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn id_is_kept_in_a_group_only_if_no_other_member_accepts_writes() {
    let [old, new] = servers().await;
    old.administer("alter table app.r auto_increment = 100");
    for (one_writer, expected) in [(false, Err(GeneratedKey)), (true, Ok(()))] {
        let routed = routed(&old);
        let mut session = session(&routed, "owner").await;
        session.run("begin").await;
        session.run("insert into r (v) values (1)").await;
        routed.change(|table| (table.group, table.one_writer) = (true, one_writer));
        fail_over_to(&routed, new.target());
        session.query("select 1").await;
        assert_eq!(routed.router.replays(expected), 1, "{one_writer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_is_replayed_only_if_nothing_can_differ() {
    let [old, new] = servers().await;
    check(|| routed(&old), &old, &new, Ok(())).await;
    check_issued_id(routed(&old), &old, &new).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
async fn mysql_replays_transactions_and_hides_its_commits() {
    let [old, new] = two().await;
    for server in [&old, &new] {
        server.administer(SCHEMA);
    }
    let route = || routed_with(MySqlSettings::default(), old.target());
    // MySQL hides triggers from an account without the TRIGGER privilege.
    check(route, &old, &new, Err(Excluded)).await;
    check_issued_id(route(), &old, &new).await;
    for server in [&old, &new] {
        server.administer("truncate app.r");
    }
    compare(route(), &new).await;

    // A savepoint would hide that the group has aborted the transaction.
    for is_group in [false, true] {
        let routed = route();
        routed.change(|table| table.group = is_group);
        let mut session = session(&routed, "owner").await;
        let count = "show session status like 'Com_savepoint'";
        let before = session.query(count).await;
        for sql in ["begin", "insert into u values (null)", "commit", "insert into u values (null)"]
        {
            session.run(sql).await;
        }
        assert_eq!(session.query(count).await == before, is_group);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_replay_precedes_other_work_and_ends_with_its_limit_or_another_fault() {
    let [old, new] = servers().await;
    for server in [&old, &new] {
        server.administer("insert into app.r (id, v) values (1, 0)");
    }
    let mut holder = Plain::connect(new.address(), "owner").await;
    holder.run("begin; select v from app.r for update").await;
    for why in [NotConfirmed, LostAgain] {
        let routed = routed(&old);
        let mut other = session(&routed, "owner").await;
        let mut session = session(&routed, "owner").await;
        session.run("begin").await;
        session.run("update r set v = 1").await;
        fail_over_to(&routed, new.target());
        new.until_running("update r set v = 1").await;
        if why == NotConfirmed {
            let start = Instant::now();
            other.run("do 1").await;
            assert!(start.elapsed() >= routed.table.borrow().limits.barrier());
        } else {
            fail_over_to(&routed, old.target());
        }
        assert!(session.query("commit").await.starts_with("ERROR 1213"));
        assert_eq!(routed.router.replays(Err(why)), 1);
        let left = "concat((select v from r), @@innodb_lock_wait_timeout)";
        assert_eq!(session.value(left).await, "050");
    }
}

/// The write waits behind a blocked replay, and its server is lost meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsent_write_does_not_get_the_outcome_of_the_previous_commit() {
    let [old, new] = servers().await;
    for server in [&old, &new] {
        server.administer("insert into app.r (id, v) values (1, 0)");
    }
    let mut holder = Plain::connect(new.address(), "owner").await;
    holder.run("begin; select v from app.r where id = 1 for update").await;
    let routed = routed(&old);
    *routed.verifier.1.lock().unwrap() = Some(true);
    let (mut writer, mut blocked) =
        (session(&routed, "dml").await, session(&routed, "owner").await);
    writer.run("insert into u values (1)").await;
    blocked.run("begin").await;
    blocked.run("update r set v = 1 where id = 1").await;
    fail_over_to(&routed, new.target());
    new.until_running("update r set v = 1 where id = 1").await;
    let mut admin = new.direct().await;
    let fails_again = async {
        let logged_in = "select count(*) from information_schema.processlist \
            where user = 'dml' and db = 'app' and command = 'Sleep' and time_ms > 50";
        let start = Instant::now();
        while one(&mut admin, logged_in).await == "0" {
            assert!(start.elapsed() < Duration::from_secs(60), "the writer did not log in");
        }
        fail_over_to(&routed, old.target());
    };
    tokio::join!(writer.run("insert into u values (2)"), fails_again);
    let count = "select count(*) from u where id = 2";
    let copies = [one(&mut old.direct().await, count).await, one(&mut admin, count).await];
    assert!(copies == ["1", "0"] || copies == ["0", "1"], "{copies:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_transaction_is_reported_after_a_second_loss_during_a_prepare() {
    let [old, new] = servers().await;
    let routed = routed(&old);
    let mut session = session(&routed, "never").await;
    session.run("begin").await;
    session.run("insert into r (v) values (1)").await;
    fail_over_to(&routed, new.target());
    session.command(command::PING, b"").await;
    let mut holder = Plain::connect(new.address(), "owner").await;
    let mut dropper = Plain::connect(new.address(), "owner").await;
    holder.run("begin; select id from app.u").await;
    // Only an exclusive lock, or the wait for one, blocks a prepare.
    let prepares = async {
        new.until_blocked("drop table").await;
        session.command(command::PREPARE, b"select id from u").await
    };
    let fails_again = async {
        new.until_blocked("select id from u").await;
        fail_over_to(&routed, old.target());
        holder.run("rollback").await;
    };
    tokio::join!(dropper.run("drop table app.u"), prepares, fails_again);
    assert!(session.query("commit").await.starts_with("ERROR 1213"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_commit_after_a_failed_call_is_not_acknowledged() {
    let [old, new] = servers().await;
    old.administer(
        "delimiter //
        create procedure app.fails() begin
            insert into app.r (v) values (1); signal sqlstate '45000';
        end//",
    );
    let routed = routed(&old);
    *routed.verifier.1.lock().unwrap() = Some(false);
    let mut session = session(&routed, "owner").await;
    session.run("set autocommit = 0").await;
    assert!(session.query("call fails()").await.starts_with("ERROR 1644"));
    let mut admin = old.direct().await;
    admin.query_drop("backup stage start; backup stage block_commit").await.unwrap();
    let fails_over = async {
        old.until_running("commit").await;
        fail_over_to(&routed, new.target());
    };
    let answer = tokio::join!(session.query("commit"), fails_over).0;
    assert!(answer.starts_with("ERROR 1213"), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_of_a_failed_call_is_not_dropped_silently() {
    let [old, new] = servers().await;
    old.administer(
        "delimiter //
        create procedure app.fails() begin
            start transaction; insert into app.r (v) values (1); signal sqlstate '45000';
        end//",
    );
    let routed = routed(&old);
    let mut holder = Plain::connect(old.address(), "owner").await;
    let mut dropper = Plain::connect(old.address(), "owner").await;
    let mut session = session(&routed, "owner").await;
    assert!(session.query("call fails()").await.starts_with("ERROR 1644"));
    holder.run("begin; select id from app.u").await;
    let prepares = async {
        old.until_blocked("drop table").await;
        session.command(command::PREPARE, b"select id from u").await
    };
    let fails_over = async {
        old.until_blocked("select id from u").await;
        fail_over_to(&routed, new.target());
        holder.run("rollback").await;
    };
    let prepared = tokio::join!(dropper.run("drop table app.u"), prepares, fails_over).1;
    let answers = [prepared, session.query("commit").await];
    assert!(answers.iter().any(|it| it.starts_with("ERROR")), "{answers:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_prepared_statements_keep_their_ids_and_are_replayed_once() {
    let [old, new] = servers().await;
    old.administer("alter table app.r auto_increment = 100");
    let routed = routed(&old);
    let mut client = connect(routed.address).await;
    for (v, again) in [(1, false), (2, true)] {
        client.query_drop("begin").await.unwrap();
        let insert = client.prep("insert into r (v) values (?) returning id").await.unwrap();
        let mut ids = Vec::new();
        for _ in 0..2 {
            ids.push(client.exec_first::<u32, _, _>(&insert, (v,)).await.unwrap().unwrap());
        }
        client.close(insert).await.unwrap();
        fail_over_to(&routed, if again { old.target() } else { new.target() });
        let stored = client.query::<u32, _>(format!("select id from r where v = {v}")).await;
        assert_eq!(stored.unwrap(), ids);
        if again {
            fail_over_to(&routed, new.target());
        }
        assert_eq!(client.query_drop("commit").await.is_err(), again);
    }
    assert_eq!(routed.router.replays(Err(LostAgain)), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_statement_is_not_repeated_if_it_may_have_written_or_was_killed() {
    let [old, new] = servers().await;
    for (sql, expected) in [
        (format!("select {SLOW} + w from writing"), "ERROR 1180"),
        (format!("insert into old_style values ({SLOW})"), "ERROR 1180"),
        (format!("insert into fired values ({SLOW})"), "ERROR 1213"),
        (format!("insert into fired values ({SLOW}) /* first */"), "(1, 0, 0,"),
        (format!("insert into r (v) values ({SLOW}) /* killed */"), "ERROR 1213"),
    ] {
        let routed = routed(&old);
        let mut other = session(&routed, "dml").await;
        let mut session = session(&routed, "owner").await;
        let mut admin = Plain::connect(old.address(), "owner").await;
        let id = session.id;
        if sql.contains("first") {
            session.run("begin").await;
        }
        let fails_over = async {
            let list = format!("information_schema.processlist where id = {id}");
            admin.until(&format!("exists (select 1 from {list} and state = 'User sleep')")).await;
            if sql.contains("killed") {
                // The KILL has no effect on the server, like one that a hung server never reads.
                assert!(other.query(&format!("kill query {id}")).await.starts_with("ERROR"));
            }
            fail_over_to(&routed, new.target());
        };
        let answer = tokio::join!(session.query(&sql), fails_over).0;
        assert!(answer.starts_with(expected), "{sql}: {answer}");
    }
    assert_eq!(one(&mut new.direct().await, "select count(*) from r").await, "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_delivered_result_continues_only_with_the_same_rows() {
    let [old, new] = servers().await;
    for server in [&old, &new] {
        server.administer("insert into app.r (id) select seq from app.seq_1_to_999");
    }
    for (column, is_same) in [("v", true), ("@@report_host", false)] {
        let routed = routed(&old);
        let mut client = connect(routed.address).await;
        let sql = format!("select id, repeat('x', 999), {column}, if(id = 900, {SLOW}, 0) from r");
        let mut result = client.query_iter(sql).await.unwrap();
        let mut ids = vec![result.next().await.unwrap().unwrap().get::<u32, _>(0).unwrap()];
        fail_over_to(&routed, new.target());
        let end = loop {
            match result.next().await {
                Ok(Some(row)) => ids.push(row.get(0).unwrap()),
                end => break end,
            }
        };
        assert_eq!(end.is_ok(), is_same);
        assert!(ids.iter().copied().eq(1..=ids.len() as u32) && (ids.len() == 999) == is_same);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_commit_is_reported_or_repeated() {
    let [old, new] = servers().await;
    let mut admin = old.direct().await;
    for (v, is_explicit, committed, copies) in [
        (1, true, Some(false), "1"),
        (2, false, Some(false), "1"),
        (3, false, Some(true), "0"),
        (4, false, None, "0"),
    ] {
        let routed = routed(&old);
        *routed.verifier.1.lock().unwrap() = committed;
        let mut client = connect(routed.address).await;
        let insert = format!("insert into r (v) values ({v})");
        if is_explicit {
            client.query_drop("begin").await.unwrap();
            client.query_drop(&insert).await.unwrap();
        }
        let last = if is_explicit { "commit".to_owned() } else { insert };
        // This stage blocks commits, but not the writes before them.
        admin.query_drop("backup stage start; backup stage block_commit").await.unwrap();
        let commits = tokio::spawn(async move { (client.query_drop(last).await, client) });
        old.until_running("commit").await;
        fail_over_to(&routed, new.target());
        let (result, mut client) = commits.await.unwrap();
        match committed {
            Some(_) => assert_eq!(
                result.map(|()| client.affected_rows()).unwrap(),
                u64::from(!is_explicit)
            ),
            None => assert_eq!(code(result).0, 1180),
        }
        if committed == Some(true) {
            // The value was lost with the server. An earlier one must not take its place.
            let error = client.query_drop("select last_insert_id()").await.unwrap_err();
            assert!(error.to_string().contains("the value of LAST_INSERT_ID()"), "{error}");
        }
        admin.query_drop("backup stage end").await.unwrap();
        let count = format!("select count(*) from r where v = {v}");
        assert_eq!(one(&mut new.direct().await, &count).await, copies, "{v}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_of_a_replayed_transaction_keep_their_order() {
    let [old, new] = servers().await;
    old.administer("alter table app.r auto_increment = 100");
    new.administer("alter table app.r auto_increment = 200");
    let (seen, unseen) =
        ("insert into r (v) values (1)", "insert into r (v) values (2) returning v");
    for (inserts, expected) in [([unseen, seen], Err(GeneratedKey)), ([seen, unseen], Ok(()))] {
        let routed = routed(&old);
        let mut session = session(&routed, "owner").await;
        session.run("begin").await;
        for insert in inserts {
            session.run(insert).await;
        }
        fail_over_to(&routed, new.target());
        session.query("commit").await;
        assert_eq!(routed.router.replays(expected), 1, "{inserts:?}");
    }
    let order = "select group_concat(v order by id) from r";
    assert_eq!(one(&mut new.direct().await, order).await, "1,2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_that_ends_the_previous_one_is_replayed_alone() {
    let [old, new] = servers().await;
    let cases = [
        ("set autocommit = 0 | select v from r | begin", Ok(())),
        ("begin | insert into u values (null) | /* next */ begin", Ok(())),
        ("begin | insert into u values (null) | commit and chain", Ok(())),
        ("begin | insert into u values (null) | rollback and chain", Ok(())),
        (
            "set transaction isolation level read committed | begin | commit and chain",
            Err(Excluded),
        ),
    ];
    for (id, (statements, expected)) in cases.into_iter().enumerate() {
        let routed = routed(&old);
        let mut session = session(&routed, "owner").await;
        for statement in statements.split(" | ") {
            session.run(statement).await;
        }
        session.run(&format!("insert into r (id) values ({})", id + 1)).await;
        fail_over_to(&routed, new.target());
        let answer = session.query("commit").await;
        assert_eq!(answer.starts_with("ERROR 1213"), expected.is_err(), "{statements}: {answer}");
        assert_eq!(routed.router.replays(expected), 1, "{statements}");
    }
    let mut direct = new.direct().await;
    assert_eq!(one(&mut direct, "select group_concat(id order by id) from r").await, "1,2,3,4");
    assert_eq!(one(&mut direct, "select count(*) from u").await, "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_transaction_without_locks_is_replayed_after_another_client() {
    let [old, new] = servers().await;
    let serializable = "set transaction isolation level serializable | begin | select v from r";
    for (statements, expected) in [
        ("begin | insert into r (v) values (1)", Err(NotConfirmed)),
        ("begin | select v from r for update", Err(NotConfirmed)),
        (serializable, Err(NotConfirmed)),
        ("begin | select v from r", Ok(())),
    ] {
        let routed = routed(&old);
        let mut session = session(&routed, "owner").await;
        for statement in statements.split(" | ") {
            session.run(statement).await;
        }
        // The client of another router has passed.
        routed.verifier.2.pass(sempre_model::Generation(2), Duration::ZERO).await;
        fail_over_to(&routed, new.target());
        assert_eq!(session.query("commit").await.starts_with("ERROR 1213"), expected.is_err());
        assert_eq!(routed.router.replays(expected), 1, "{statements}");
    }
    assert_eq!(one(&mut new.direct().await, "select count(*) from r").await, "0");
}

/// The router takes the end of the connection for a part of the switchover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_whose_server_has_outlived_it_is_not_replayed() {
    let [old, new] = servers().await;
    let routed = routed(&old);
    let mut session = session(&routed, "owner").await;
    session.run("begin").await;
    session.run("insert into r (v) values (1)").await;
    routed.change(|table| (table.primary, table.draining) = (None, true));
    old.administer(&format!("kill {}", session.id));
    crate::common::until("the connection is lost", || routed.stats().server_gone == 1).await;
    routed.change(|table| {
        table.generation = table.generation.next();
        table.cut_below = table.generation;
        (table.primary, table.draining) = (Some(new.target()), false);
    });
    assert!(session.query("commit").await.starts_with("ERROR 1213"));
    assert_eq!(routed.router.replays(Err(LocksLost)), 1);
}

/// Each block of the file has a name, a schema, and the statements of one transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_of_frameworks_cross_a_failover() {
    let [old, new] = servers().await;
    for block in include_str!("frameworks.txt").split("\n\n") {
        let mut lines = block.lines();
        let (name, schema) = (lines.next().unwrap(), &lines.next().unwrap()["schema: ".len()..]);
        let schema = format!("use app; drop table if exists posts; {schema}");
        old.administer(&format!("{schema}; alter table posts auto_increment = 100"));
        new.administer(&schema);
        let routed = routed(&old);
        let mut session = session(&routed, "owner").await;
        for (protocol, sql) in lines.map(|line| line.split_once(": ").unwrap()) {
            if protocol == "simple" {
                session.run(sql).await;
            } else {
                session.command(command::PREPARE, sql.as_bytes()).await;
                assert!(!session.execute(session.statement).await.contains("ERROR "), "{sql}");
            }
        }
        fail_over_to(&routed, new.target());
        assert!(!session.query("commit").await.starts_with("ERROR"), "{name}");
        let first = "select id from posts where title = 'second'";
        assert_eq!(one(&mut new.direct().await, first).await, "100", "{name}");
    }
}
