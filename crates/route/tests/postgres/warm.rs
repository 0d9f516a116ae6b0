//! Before a switchover, sessions log in to the standby that takes over: real servers, and a real
//! promotion.

use crate::cluster::Cluster;
use crate::common::*;
use futures_util::{StreamExt, stream::poll_fn};
use sempre_route::{PoolMode, PoolSettings, ProxySettings, Target};
use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};
use tokio::{sync::Barrier, task::JoinSet, time::sleep};
use tokio_postgres::{AsyncMessage, Client, NoTls};

/// Enough sessions to take turns.
const MANY: usize = 52;
const PID: &str = "select pg_backend_pid()";
/// Connections of clients to a server, but for the one that asks.
const OTHERS: &str = "select count(*) from pg_stat_activity where pid <> pg_backend_pid() \
                      and backend_type = 'client backend'";

fn in_mode(mode: PoolMode) -> ProxySettings {
    let pool = PoolSettings { mode, ..PoolSettings::default() };
    ProxySettings { pool, ..ProxySettings::default() }
}

async fn sessions(cluster: &Cluster, count: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..count {
        let client = connect(&cluster.routed.plain()).await.unwrap().0;
        // Who has asked for nothing yet has no server connection.
        client.batch_execute("select 1").await.unwrap();
        clients.push(client);
    }
    clients
}

/// A switchover was asked for; ends when everybody is warmed up.
async fn warm_up(cluster: &Cluster) {
    let routed = &cluster.routed;
    let mut warmed = routed.router.warmed().unwrap();
    routed.change(|table| table.warm = Some(cluster.standby.target()));
    let done = warmed.wait_for(|warmed| warmed.as_ref().is_some_and(|m| m.as_str() == "second"));
    tokio::time::timeout(PATIENCE, done).await.expect("it ends").unwrap();
}

/// The primary hands over to the standby, as an agent does it.
async fn hand_over(cluster: &Cluster) {
    cluster.routed.change(|table| {
        table.draining = true;
        table.primary = None;
    });
    let gone = OTHERS.to_owned();
    until_answers(&direct(&cluster.primary).await, &gone, "0").await;
    cluster.primary.signal("-INT");
    cluster.promote().await;
    serves(cluster, cluster.standby.target());
}

fn serves(cluster: &Cluster, target: Target) {
    cluster.routed.change(|table| {
        let generation = table.generation.next();
        (table.generation, table.cut_below) = (generation, generation);
        (table.draining, table.warm) = (false, None);
        table.primary = Some(target);
    });
}

/// The processes that clients have on the standby.
async fn there(cluster: &Cluster) -> Vec<String> {
    let sql = OTHERS.replace("count(*)", "string_agg(pid::text, ' ')");
    let pids = simple(&direct(&cluster.standby).await, &sql).await;
    pids.split_whitespace().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_go_on_with_the_connections_they_warmed_up() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let clients = sessions(&cluster, 6).await;
    let (listens, mut connection) =
        tokio_postgres::connect(&cluster.routed.plain(), NoTls).await.unwrap();
    let mut messages = poll_fn(move |context| connection.poll_message(context)).boxed();
    let heard = tokio::spawn(async move {
        while let Some(message) = messages.next().await {
            if let Ok(AsyncMessage::Notification(notification)) = message {
                return notification.payload().to_owned();
            }
        }
        String::new()
    });
    listens.batch_execute("listen news; set app.who = 'ann'").await.unwrap();
    let mut prepared = Vec::new();
    for (number, client) in clients.iter().enumerate() {
        let memory = 5 + number;
        client.batch_execute(&format!("set work_mem = '{memory}MB'")).await.unwrap();
        client.batch_execute("prepare p as insert into t values ($1)").await.unwrap();
        prepared.push(client.prepare("insert into t values ($1 + 1)").await.unwrap());
    }
    // A standby has no serializable transactions: its settings come afterwards.
    clients[5].batch_execute("set default_transaction_isolation = serializable").await.unwrap();

    warm_up(&cluster).await;
    assert_eq!(cluster.routed.stats().warm_made, 7);
    let warm = there(&cluster).await;
    assert_eq!(warm.len(), 7);
    for client in &clients {
        client.batch_execute("execute p(0)").await.unwrap();
    }

    hand_over(&cluster).await;
    for (number, client) in clients.iter().enumerate() {
        let row = client.execute(&prepared[number], &[&(number as i32)]).await.unwrap();
        assert_eq!(row, 1);
        assert_eq!(server_of(client).await, "second");
        assert_eq!(simple(client, "show work_mem").await, format!("{}MB", 5 + number));
        client.batch_execute("execute p(100)").await.unwrap();
        assert!(warm.contains(&simple(client, PID).await), "it is the warm one");
        assert_eq!(simple(client, "show transaction_read_only").await, "off");
    }
    let level = "show default_transaction_isolation";
    assert_eq!(simple(&clients[5], level).await, "serializable");
    assert_eq!(simple(&clients[4], level).await, "read committed");
    assert_eq!(simple(&listens, "show app.who").await, "ann");
    clients[0].batch_execute("notify news, 'hello'").await.unwrap();
    assert_eq!(heard.await.unwrap(), "hello");
    assert_eq!(simple(&clients[0], "select count(*) from t").await, "18");
    assert_eq!(cluster.routed.stats().warm_used, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_changed_since_is_made_up_for_and_a_dead_one_is_replaced() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let mut clients = sessions(&cluster, 4).await;
    for client in &clients {
        client.batch_execute("set work_mem = '5MB'").await.unwrap();
        client.batch_execute("prepare p as select 1").await.unwrap();
    }
    let old = clients[0].prepare("select 'old'").await.unwrap();
    let kept = clients[0].prepare("select 'kept'").await.unwrap();
    warm_up(&cluster).await;
    let warm = there(&cluster).await;
    assert_eq!(warm.len(), 4);

    // Other statements of the protocol; other settings; nothing any more; a dead connection.
    drop(old);
    let new = clients[0].prepare("select 'new'").await.unwrap();
    clients[1].batch_execute("set work_mem = '6MB'; set app.who = 'ann'").await.unwrap();
    clients[1].batch_execute("deallocate p").await.unwrap();
    clients[1].batch_execute("prepare p as select 2").await.unwrap();
    clients[2].batch_execute("discard all").await.unwrap();
    clients[2].batch_execute("set application_name = 'third'").await.unwrap();
    let last = clients.pop().unwrap();
    last.batch_execute("set application_name = 'last'").await.unwrap();

    let dies = format!("select pg_terminate_backend({})", warm[3]);
    direct(&cluster.standby).await.batch_execute(&dies).await.unwrap();
    hand_over(&cluster).await;

    let mut used = Vec::new();
    for client in clients.iter().chain([&last]) {
        client.batch_execute("insert into t values (1)").await.unwrap();
        used.push(simple(client, PID).await);
    }
    assert_eq!(used.iter().filter(|pid| warm.contains(pid)).count(), 3);
    assert!(!used.contains(&warm[3]));
    assert_eq!(cluster.routed.stats().warm_used, 3);
    let text = async |statement| clients[0].query_one(statement, &[]).await.unwrap();
    assert_eq!(text(&kept).await.get::<_, &str>(0), "kept");
    assert_eq!(text(&new).await.get::<_, &str>(0), "new");
    let names = "select count(*) from pg_prepared_statements \
                 where not from_sql and not starts_with(name, 'sempre_')";
    assert_eq!(simple(&clients[0], names).await, "2");
    assert_eq!(simple(&clients[0], "execute p").await, "1");
    assert_eq!(simple(&clients[1], "show work_mem").await, "6MB");
    assert_eq!(simple(&clients[1], "show app.who").await, "ann");
    assert_eq!(simple(&clients[1], "execute p").await, "2");
    assert_eq!(simple(&clients[2], "show work_mem").await, "4MB");
    assert_eq!(simple(&clients[2], "show application_name").await, "third");
    let left = "select count(*) from pg_prepared_statements where from_sql";
    assert_eq!(simple(&clients[2], left).await, "0");
    assert_eq!(simple(&last, "show work_mem").await, "5MB");
    assert_eq!(simple(&last, "show application_name").await, "last");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_write_is_prepared_there_and_one_that_cannot_be_costs_nothing() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let clients = sessions(&cluster, 5).await;
    let admin = direct(&cluster.primary).await;
    admin.batch_execute("create table gone (a int); create table held (a int)").await.unwrap();
    clients[0].batch_execute("insert into t values (1)").await.unwrap();
    clients[1].execute("insert into t values ($1)", &[&2_i32]).await.unwrap();
    for sql in ["begin", "insert into gone values (1)", "commit"] {
        clients[2].batch_execute(sql).await.unwrap();
    }
    clients[3].batch_execute("insert into held values (1)").await.unwrap();
    // The standby has that lock, too. One that was waited for would use up the time for a log-in.
    for sql in ["drop table gone", "begin", "lock table held"] {
        admin.batch_execute(sql).await.unwrap();
    }

    warm_up(&cluster).await;
    assert_eq!(cluster.routed.stats().warm_made, 5);
    let standby = direct(&cluster.standby).await;
    // What each was asked last: behind an error, nothing more.
    for (start, count) in [
        ("select pg_catalog.pg_indexes_size", "2"),
        ("insert into gone", "1"),
        ("insert into held", "1"),
        ("select pg_catalog.pg_current_xact_id_if_assigned", "1"),
    ] {
        let asked = format!("{OTHERS} and starts_with(query, '{start}')");
        assert_eq!(simple(&standby, &asked).await, count, "{start}");
    }

    admin.batch_execute("rollback").await.unwrap();
    drop(admin);
    hand_over(&cluster).await;
    let ours = "select count(*) from pg_prepared_statements where name = 'sempre_xid'";
    for client in &clients {
        assert_eq!(simple(client, ours).await, "1");
        assert_eq!(simple(client, "show lock_timeout").await, "0");
        client.batch_execute("insert into t values (3)").await.unwrap();
    }
    assert_eq!(simple(&clients[0], "select count(*) from t").await, "7");
    assert_eq!(cluster.routed.stats().warm_used, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn they_are_closed_when_the_switchover_is_cancelled_or_goes_elsewhere() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let third = tokio::task::spawn_blocking(|| Server::new("third")).await.unwrap();
    direct(&third).await.batch_execute("create table t (a int)").await.unwrap();
    let clients = sessions(&cluster, 3).await;
    let standby = direct(&cluster.standby).await;
    warm_up(&cluster).await;
    until_answers(&standby, OTHERS, "3").await;
    cluster.routed.change(|table| table.warm = None);
    until_answers(&standby, OTHERS, "0").await;
    for client in &clients {
        assert_eq!(server_of(client).await, "first");
    }
    // Again; and then somebody else takes over.
    warm_up(&cluster).await;
    until_answers(&standby, OTHERS, "3").await;
    cluster.routed.change(|table| (table.draining, table.primary) = (true, None));
    serves(&cluster, third.target());
    for client in &clients {
        // The router hears of it in a moment.
        until_answers(client, "show cluster_name", "third").await;
        client.batch_execute("insert into t values (1)").await.unwrap();
    }
    until_answers(&standby, OTHERS, "0").await;
    assert_eq!(cluster.routed.stats().warm_used, 0);
    assert_eq!(simple(&standby, "select count(*) from t").await, "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn none_is_used_before_its_server_confirms_that_it_is_the_primary() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let client = sessions(&cluster, 1).await.remove(0);
    warm_up(&cluster).await;
    cluster.routed.verifier.0.store(false, SeqCst);
    hand_over(&cluster).await;
    let before = cluster.routed.stats().unverified;
    let writes = tokio::spawn(async move {
        client.batch_execute("insert into t values (1)").await.unwrap();
        client
    });
    until("it was asked twice", || cluster.routed.stats().unverified >= before + 2).await;
    let standby = direct(&cluster.standby).await;
    assert_eq!(simple(&standby, "select count(*) from t").await, "0");
    assert!(!writes.is_finished());
    cluster.routed.verifier.0.store(true, SeqCst);
    let client = writes.await.unwrap();
    assert_eq!(cluster.routed.stats().warm_used, 1);
    assert_eq!(simple(&client, "select count(*) from t").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_is_behind_or_full_is_not_waited_for() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let clients = sessions(&cluster, 3).await;
    let standby = direct(&cluster.standby).await;
    standby.batch_execute("select pg_wal_replay_pause()").await.unwrap();
    until_answers(&standby, "select pg_get_wal_replay_pause_state()", "paused").await;
    clients[0].batch_execute("alter role postgres set work_mem = '9MB'").await.unwrap();
    warm_up(&cluster).await;
    assert_eq!(cluster.routed.stats().warm_made, 0, "it would not know the role's settings");
    cluster.routed.change(|table| table.warm = None);
    standby.batch_execute("select pg_wal_replay_resume()").await.unwrap();
    cluster.caught_up().await;
    // What cannot log in is not tried for ever, and its session is carried as before.
    let role = "create role single login connection limit 3; grant all on t to single";
    clients[0].batch_execute(role).await.unwrap();
    cluster.caught_up().await;
    let dsn = cluster.routed.plain().replace("user=postgres", "user=single");
    let mut held = Vec::new();
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], cluster.standby.port));
    for _ in 0..3 {
        let dsn = crate::common::dsn(address, "disable").replace("user=postgres", "user=single");
        held.push(connect(&dsn).await.unwrap().0);
    }
    let single = connect(&dsn).await.unwrap().0;
    single.batch_execute("select 1").await.unwrap();
    warm_up(&cluster).await;
    assert_eq!(cluster.routed.stats().warm_made, 3);
    drop(held);
    hand_over(&cluster).await;
    for client in clients.iter().chain([&single]) {
        client.batch_execute("insert into t values (1)").await.unwrap();
    }
    assert_eq!(cluster.routed.stats().warm_used, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pools_that_are_shared_are_warmed_up_as_far_as_they_are_in_use() {
    let cluster = Cluster::start(in_mode(PoolMode::Transaction)).await;
    let clients = sessions(&cluster, 8).await;
    // Two are in the middle of a transaction, one keeps its own; the others need none.
    for client in &clients[..2] {
        client.batch_execute("begin; insert into t values (1)").await.unwrap();
    }
    clients[2].batch_execute("set work_mem = '5MB'").await.unwrap();
    warm_up(&cluster).await;
    assert_eq!(cluster.routed.stats().warm_made, 3);
    let warm = there(&cluster).await;
    // As long as the old primary serves, nobody takes one: it would be of no use.
    for sql in ["begin", "commit"] {
        for client in &clients[3..] {
            client.batch_execute(sql).await.unwrap();
        }
    }
    until_answers(&direct(&cluster.standby).await, OTHERS, "3").await;
    for client in &clients[..2] {
        client.batch_execute("commit").await.unwrap();
    }
    hand_over(&cluster).await;
    let insert = |client: Client| async move {
        client.batch_execute("insert into t values (1)").await.unwrap();
        (simple(&client, "show work_mem").await, simple(&client, PID).await)
    };
    let mut own = 0;
    for client in clients {
        let (memory, pid) = insert(client).await;
        assert!(warm.contains(&pid) || memory == "4MB");
        own += usize::from(memory == "5MB");
    }
    assert_eq!(own, 1);
    let stats = cluster.routed.stats();
    assert!((2..=3).contains(&stats.warm_used), "{stats:?}");
}

/// Each transaction gets a connection of its own, and none lasts as long as a log-in.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_shares_connections_is_warmed_up_while_it_works() {
    let cluster = Cluster::start(in_mode(PoolMode::Transaction)).await;
    let mut working = JoinSet::<()>::new();
    let all_work = Arc::new(Barrier::new(9));
    for client in sessions(&cluster, 8).await {
        let all_work = all_work.clone();
        working.spawn(async move {
            client.batch_execute("begin").await.unwrap();
            all_work.wait().await;
            client.batch_execute("commit").await.unwrap();
            loop {
                for sql in ["begin", "select 1", "select 2", "select 3", "commit"] {
                    client.batch_execute(sql).await.unwrap();
                }
            }
        });
    }
    all_work.wait().await;
    warm_up(&cluster).await;
    assert!(cluster.routed.stats().warm_made > 0);
    working.shutdown().await;
}

/// Few processes shut down sooner, and few have to read the catalogs again before clients go on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_sessions_take_turns_on_few_connections_around_the_switchover() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let admin = direct(&cluster.primary).await;
    admin.batch_execute("create table counted (a serial)").await.unwrap();
    let clients = sessions(&cluster, MANY).await;
    let mut prepared = Vec::new();
    for (number, client) in clients.iter().enumerate() {
        client.batch_execute(&format!("set work_mem = '{}MB'", 5 + number)).await.unwrap();
        if number % 2 == 1 {
            client
                .batch_execute("set role pg_write_all_data; set jit_above_cost = 7")
                .await
                .unwrap();
        }
        prepared.push(client.prepare("insert into t values ($1)").await.unwrap());
    }
    clients[3].batch_execute("set app.who = 'ann'").await.unwrap();
    // What these have no other connection can tell, or would miss something.
    clients[0].batch_execute("insert into counted default values").await.unwrap();
    assert_eq!(simple(&clients[0], "select lastval()").await, "1");
    clients[1].batch_execute("listen news").await.unwrap();
    // A long transaction keeps its connection, too.
    clients[2].batch_execute("begin; insert into t values (0)").await.unwrap();

    warm_up(&cluster).await;
    let left: usize = simple(&admin, OTHERS).await.parse().unwrap();
    assert!((4..=16 + 4).contains(&left), "{left} connections are left");
    let works = async |number: usize| {
        let client = &clients[number];
        let own = 5 + number;
        assert_eq!(client.execute(&prepared[number], &[&(number as i32)]).await.unwrap(), 1);
        assert_eq!(simple(client, "show work_mem").await, format!("{own}MB"));
        // Nothing is left of who had the connection before.
        let (role, cost) = [("none", "100000"), ("pg_write_all_data", "7")][number % 2];
        assert_eq!(simple(client, "show role").await, role);
        assert_eq!(simple(client, "show jit_above_cost").await, cost);
    };
    let all = || futures_util::future::join_all((0..MANY).map(works));
    all().await;
    // Nobody finds what only the other one has set.
    let who = "select coalesce(current_setting('app.who', true), 'nobody')";
    for (number, client) in clients.iter().enumerate() {
        let want = if number == 3 { "ann" } else { "nobody" };
        assert_eq!(simple(client, who).await, want);
    }
    clients[0].batch_execute("insert into counted default values").await.unwrap();
    assert_eq!(simple(&clients[0], "select lastval()").await, "2");
    clients[2].batch_execute("commit").await.unwrap();
    // Not waited for: idle ones are closed in the end, whoever had them.
    let left: usize = simple(&admin, OTHERS).await.parse().unwrap();
    assert!(left < MANY, "each has a connection of its own again");
    drop(admin);

    hand_over(&cluster).await;
    all().await;
    assert_eq!(simple(&clients[2], "select count(*) from t").await, (2 * MANY + 1).to_string());
    // In the end each has one of its own again.
    let mut own = std::collections::BTreeSet::new();
    let each = async || {
        let pids = clients.iter().map(|client| simple(client, PID));
        futures_util::future::join_all(pids).await.into_iter().collect::<Vec<_>>()
    };
    let ends = tokio::time::Instant::now() + PATIENCE;
    while own.len() < MANY && tokio::time::Instant::now() < ends {
        own = each().await.into_iter().collect();
    }
    assert_eq!(own.len(), MANY);
    // None has two: who used another one first gives its own back in a while.
    until_answers(&direct(&cluster.standby).await, OTHERS, &MANY.to_string()).await;
    assert_eq!(each().await.into_iter().collect::<std::collections::BTreeSet<_>>(), own);
    works(7).await;
}

/// Each needs its connection nearly all the time: with few of them it would wait for the others' clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_that_wait_for_their_clients_keep_as_many_connections_as_they_need() {
    const THINK: Duration = Duration::from_millis(250);
    let cluster = Cluster::start(ProxySettings::default()).await;
    let mut working = JoinSet::new();
    for (client, number) in sessions(&cluster, MANY).await.into_iter().zip(0..) {
        working.spawn(async move {
            // So that some transaction ends all the time.
            sleep(THINK * number / MANY as u32).await;
            loop {
                client.batch_execute("begin; insert into t values (1)").await.unwrap();
                sleep(THINK).await;
                client.batch_execute("commit").await.unwrap();
            }
        });
    }
    let admin = direct(&cluster.primary).await;
    until_answers(&admin, &format!("select count(*) >= {MANY} from t"), "t").await;
    warm_up(&cluster).await;
    // They are counted anew until the hand-over begins.
    for _ in 0..20 {
        let left: usize = simple(&admin, OTHERS).await.parse().unwrap();
        assert!(left > MANY / 2, "{left} connections are left");
        sleep(THINK / 2).await;
    }
    assert!(working.try_join_next().is_none(), "nobody had an error");
    working.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_user_loses_its_last_connection_where_sessions_take_turns() {
    const USERS: usize = MANY / 2;
    let cluster = Cluster::start(ProxySettings::default()).await;
    let admin = direct(&cluster.primary).await;
    let mut clients = Vec::new();
    for user in 0..USERS {
        admin.batch_execute(&format!("create role u{user} login")).await.unwrap();
        let dsn = format!("{} user=u{user}", cluster.routed.plain());
        for _ in 0..2 {
            let client = connect(&dsn).await.unwrap().0;
            client.batch_execute("select 1").await.unwrap();
            clients.push(client);
        }
    }
    warm_up(&cluster).await;
    let users = OTHERS.replace("count(*)", "count(*) || ' of ' || count(distinct usename)");
    until_answers(&admin, &users, &format!("{USERS} of {USERS}")).await;
}
