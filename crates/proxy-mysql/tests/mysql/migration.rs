//! Cases of session migration that the differential test does not reach.

use crate::{
    common::{fail_over_to, until},
    corpus,
    mysql_server::MySql,
    plain::{Plain, switch_over},
    servers::{MariaDb, routed, routed_with},
};
use sempre_proxy_mysql::MySqlSettings;

async fn with_schema<const N: usize>(names: [&'static str; N]) -> [MariaDb; N] {
    let servers = MariaDb::own(names).await;
    for server in &servers {
        server.administer(&[corpus::SCHEMA, corpus::SCHEMA_OF_MARIADB].concat());
    }
    servers
}

/// A statement, an expression, and its value on the next server or a part of the refusal.
const AFTER_IDLE: [(&str, &str, &str); 9] = [
    ("call d.nothing()", "1", "1"),
    ("call d.set_role()", "current_role()", "reader"),
    ("select d.assign()", "@assigned", "5"),
    ("insert into d.ids values (500, 0), (null, 0), (null, 0)", "last_insert_id()", "501"),
    ("update d.five set v = v + 1", "row_count()", "5"),
    ("select sql_calc_found_rows d.assign() from d.five limit 1", "found_rows()", "5"),
    ("call d.take_lock()", "1", "lost locks of GET_LOCK"),
    ("insert into d.numbered values ()", "1", "LASTVAL"),
    ("xa start 'open'", "1", "lost an XA transaction"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_preserves_or_reports_state_from_stored_code() {
    let [old, new] = with_schema(["old", "new"]).await;
    old.administer("set global time_zone = '+04:00'");
    let routed = routed(&old);
    let mut admin = Plain::connect(old.address(), "tester").await;
    let mut sessions = Vec::new();
    for (statement, ..) in AFTER_IDLE {
        let mut session = Plain::connect(routed.address, "tester").await;
        session.run(statement).await;
        sessions.push(session);
    }
    // The router reads after half a second, which restarts the idle time.
    let list = "information_schema.processlist where user = 'tester' and id <> connection_id()";
    admin.until(&format!("(select min(time_ms) > 1000 from {list})")).await;
    let mut recent = Plain::connect(routed.address, "tester").await;
    let mut continues = Plain::connect(routed.address, "tester").await;
    // The router does not read after a statement with warnings.
    for session in [&mut recent, &mut continues] {
        session.run("insert ignore into d.ids (v) values ('x')").await;
    }
    old.kill();
    until("routing has noticed", || routed.stats().server_gone == 11).await;
    routed.change(|table| {
        table.generation = table.generation.next();
        table.primary = Some(new.target());
    });
    for (session, (statement, expression, expected)) in sessions.iter_mut().zip(AFTER_IDLE) {
        let value = session.value(expression).await;
        let is_refusal = expected.len() > 6 && value.starts_with("ERROR 1053");
        assert!(
            value == expected || is_refusal && value.contains(expected),
            "{statement}: {value}"
        );
    }
    assert_eq!(sessions[0].value("@@time_zone").await, "+04:00");
    assert!(recent.value("last_insert_id()").await.contains("lost the value of LAST_INSERT_ID()"));
    continues.run("insert into d.ids (v) values (0)").await;
    assert_eq!(continues.value("last_insert_id()").await, "8");

    // A role that the new server lacks is not replaced by the default role.
    let routed = crate::servers::routed(&new);
    let mut session = Plain::connect(routed.address, "tester").await;
    session.run("set role reader").await;
    new.administer("revoke reader from tester@'%'");
    fail_over_to(&routed, new.target());
    assert!(session.query("delete from e.w").await.contains("lost its role"));

    // A failing `init_connect` refuses the login with the server's error.
    new.administer("set global init_connect = 'not sql'");
    let refused = Plain::connect_with(routed.address, [127, 0, 0, 1], "tester", 0).await;
    assert_eq!(refused.err().map(|failure| failure.code), Some(1184));
}

/// Stored code whose effects the server does not report, and code that has none.
const UNREPORTED: &str = "
    use d;
    create function grab() returns int return get_lock(concat(uuid()), 0);
    create view locking as select grab() l;
    create table guarded (v int); create table doubled (v int);
    create trigger guard before insert on guarded for each row set new.v = grab();
    create trigger twice before insert on doubled for each row set new.v = new.v * 2;
    create function newest() returns int return last_insert_id();
    set sql_mode = oracle;
    delimiter //
    create package tally as function more return int; end//
    create package body tally as n int := 0; function more return int as begin n := n + 1; return n; end; end//
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_ends_only_sessions_whose_stored_code_may_have_left_state() {
    let [server] = with_schema(["only"]).await;
    server.administer(UNREPORTED);
    // The router does not read the state after a statement with warnings.
    for (statement, expression, lost) in [
        ("select l from d.locking", "1", Some("locks of GET_LOCK")),
        ("insert into d.guarded values (1)", "1", Some("locks of GET_LOCK")),
        ("select d.assign(), 1 + 'x'", "1", Some("variable")),
        ("insert ignore into d.ids (v) values ('x')", "d.newest()", Some("LAST_INSERT_ID()")),
        ("insert ignore into d.numbered values ('x'), (default)", "lastval(d.s)", Some("LASTVAL")),
        ("select v from d.guarded", "1", None),
        ("insert into d.doubled values (1)", "1", None),
        ("call d.add_id()", "1", None),
    ] {
        let routed = routed(&server);
        let mut session = Plain::connect(routed.address, "tester").await;
        session.run(statement).await;
        fail_over_to(&routed, server.target());
        let value = session.value(expression).await;
        let is_right = match lost {
            Some(lost) => value.starts_with("ERROR 1053") && value.contains(lost),
            None => value == "1",
        };
        assert!(is_right, "{statement}: {value}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_ends_a_session_with_package_variables() {
    let [server] = with_schema(["only"]).await;
    server.administer(UNREPORTED);
    let routed = routed(&server);
    let mut admin = Plain::connect(server.address(), "tester").await;
    let mut session = Plain::connect(routed.address, "tester").await;
    for statement in ["use d", "set sql_mode = oracle", "select tally.more()"] {
        session.run(statement).await;
    }
    switch_over(&routed, &mut admin, server.target()).await;
    let answer = session.value("1").await;
    assert!(answer.starts_with("ERROR 1053") && answer.contains("package variables"), "{answer}");
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn many_tables_delay_no_statement_and_lose_no_last_value_silently() {
        let [server] = with_schema(["only"]).await;
        // Such a table is only its definition file, so links multiply it quickly.
        server.administer("create table d.model (id int) engine = memory");
        let dir = server.path("data").join("d");
        for copy in 0..4 {
            let model = dir.join(format!("copy{copy}.frm"));
            std::fs::copy(dir.join("model.frm"), &model).unwrap();
            std::fs::set_permissions(&model, std::os::unix::fs::PermissionsExt::from_mode(0o644))
                .unwrap();
            for link in 0..25_000 {
                std::fs::hard_link(&model, dir.join(format!("t{copy}_{link}.frm"))).unwrap();
            }
        }
        let routed = routed(&server);
        let mut admin = Plain::connect(server.address(), "tester").await;
        let mut session = Plain::connect(routed.address, "tester").await;
        session.run("insert into d.numbered values ()").await;
        switch_over(&routed, &mut admin, server.target()).await;
        assert_eq!(session.value("(select count(*) from d.numbered)").await, "1");
        let opened = "(select variable_value < 50000 from information_schema.global_status \
            where variable_name = 'Opened_table_definitions')";
        assert_eq!(admin.value(opened).await, "1", "the router has read all definitions");
        let answer = session.query("select previous value for d.s").await;
        assert!(answer.starts_with("ERROR 1053") && answer.contains("LASTVAL"), "{answer}");

        // A session that stays has the list read on a second connection.
        let mut user = Plain::connect(routed.address, "tester").await;
        let mut other = Plain::connect(routed.address, "tester").await;
        user.run("insert into d.numbered values ()").await;
        let lists = "(select count(*) from information_schema.processlist \
            where info like 'SET STATEMENT max_statement_time=600%')";
        admin.until(lists).await;
        other.run("call d.nothing()").await;
        assert_eq!(admin.value(lists).await, "1", "the statement waited for the list");
        admin.until(&format!("({lists} = 0)")).await;
        switch_over(&routed, &mut admin, server.target()).await;
        let answer = user.value("1").await;
        assert!(answer.starts_with("ERROR 1053") && answer.contains("LASTVAL"), "{answer}");
        assert_eq!(other.value("lastval(d.s) is null").await, "1");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MySQL"]
    async fn mysql_names_a_lock_or_variable_of_a_routine_at_a_switchover() {
        let server = tokio::task::spawn_blocking(|| MySql::new("only")).await.unwrap();
        server.administer(&[corpus::SCHEMA, corpus::SCHEMA_OF_MYSQL].concat());
        let routed = routed_with(MySqlSettings::default(), server.target());
        let mut admin = Plain::connect(server.address(), "tester").await;
        for (statement, lost) in
            [("call d.take_lock()", "GET_LOCK"), ("do d.assign()", "@assigned")]
        {
            let mut session = Plain::connect(routed.address, "tester").await;
            session.run(statement).await;
            switch_over(&routed, &mut admin, server.target()).await;
            let answer = session.query("select @assigned").await;
            assert!(answer.starts_with("ERROR 1053") && answer.contains(lost), "{answer}");
        }
    }
}
