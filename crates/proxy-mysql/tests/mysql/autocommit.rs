//! Writes outside a transaction, which the router commits itself.

use crate::{
    common::Routed,
    plain::Plain,
    replay::{SCHEMA, servers, session},
    servers::*,
};
use sempre_proxy_mysql::MySqlSettings;
use sempre_test_support::mysql::Server;
use sempre_wire::my::command;
use std::sync::Arc;

/// The client cannot tell that the router commits its statements.
pub async fn compare(routed: Routed, reference: &Server) {
    let mut session = session(&routed, "owner").await;
    let mut direct = Plain::connect(reference.address(), "owner").await;
    direct.run("use app").await;
    for client in [&mut session, &mut direct] {
        client.command(command::PREPARE, b"set @x = row_count()").await;
    }
    for write in [
        "insert into r (v) values (1), (2)",
        "update r set v = v + 1 where id = 1",
        "insert into r (id) values (1)",
        "insert into r (d) values (1.25), (1.35)",
        "insert into r (id, d) values (1, 1.25)",
        "insert ignore into r (v, d) values ('x', 1.25)",
        "delete from r where id = 0 limit 1",
    ] {
        for read in ["select row_count()", "show warnings"] {
            assert_eq!(session.query(write).await, direct.query(write).await, "{write}");
            assert_eq!(session.query(read).await, direct.query(read).await, "{write}; {read}");
        }
        for read in [
            "set @x = concat(row_count(), @@warning_count, @@session.error_count)",
            "show warnings | set @x = row_count()",
            "show errors | get diagnostics @x = number",
            "get diagnostics @y = number | get diagnostics condition @y @x = message_text",
            "get diagnostics condition 1 @x = returned_sqlstate",
            "call counts()",
            "prepared",
        ] {
            let mut values = Vec::new();
            for client in [&mut session, &mut direct] {
                client.query(write).await;
                for statement in read.split(" | ") {
                    match statement {
                        "prepared" => client.execute(client.statement).await,
                        _ => client.query(statement).await,
                    };
                }
                values.push(client.value("@x").await);
            }
            assert_eq!(values[0], values[1], "{write}; {read}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_outside_a_transaction_looks_like_a_direct_one() {
    let [server, reference] = servers().await;
    compare(routed(&server), &reference).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_row_count_keeps_found_rows() {
    let [server] = MariaDb::own(["old"]).await;
    server.administer(SCHEMA);
    server.administer("create function app.same() returns int deterministic return 7");
    let routed = routed(&server);
    let mut session = session(&routed, "owner").await;
    for found in [1, 9, 2000] {
        for (other, value) in [("row_count()", 2), ("same()", 7)] {
            session
                .run(&format!("select sql_calc_found_rows 1 from seq_1_to_{found} limit 1"))
                .await;
            session.run("insert into r (v) values (1), (2)").await;
            let both = session.value(&format!("found_rows(), ' ', {other}")).await;
            assert_eq!(both, format!("{found} {value}"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_runs_unchanged_if_it_names_in_transaction_or_resolution_is_off() {
    let [server] = MariaDb::own(["old"]).await;
    server.administer(SCHEMA);
    server.administer("create function app.inside() returns int return @@in_transaction");
    let mut direct = Plain::connect(server.address(), "owner").await;
    for (writes_directly, value, expected) in
        [(false, "inside()", "1"), (false, "@@in_transaction", "0"), (true, "inside()", "0")]
    {
        let settings = MySqlSettings {
            accounts: Some(Arc::new(accounts(&server))),
            writes_directly,
            ..MySqlSettings::default()
        };
        let routed = routed_with(settings, server.target());
        let mut session = session(&routed, "owner").await;
        session.run(&format!("insert into old_style values ({value})")).await;
        assert_eq!(direct.value("(select v from app.old_style)").await, expected, "{value}");
        direct.run("delete from app.old_style").await;
    }
}
