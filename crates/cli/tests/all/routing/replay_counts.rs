//! The counts of replayed and failed transactions in the history, the console and the metrics.

mod smoke {
    use crate::common::{
        cluster::{Cluster, data, query, witness},
        writer::connect,
    };
    use serde_json::json;
    use tokio_postgres::{Client, error::SqlState};

    async fn begin(address: &str) -> Client {
        let client = connect(address).await;
        client.batch_execute("begin").await.unwrap();
        client
    }

    #[test]
    fn transaction_with_a_generated_key_commits_after_a_crash_and_is_counted() {
        let members = vec![data("m1"), data("m2"), witness("m3")];
        let cluster = Cluster::start(members, &["on_crash=failover"]);
        cluster.until_field("/survives/any_member", true);
        let [second, third] = ["m2", "m3"].map(|name| cluster.member(name).read_write());
        // The first commit brings the sequence's reserved values to the standbys.
        query(&second, "create table t (id serial primary key, note text)").unwrap();
        query(&second, "insert into t (note) values ('first')").unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let (replayed, id, failed) = runtime.block_on(async {
            let (replayed, failed) = (begin(&second).await, begin(&third).await);
            let row = replayed.query_one("insert into t (note) values ('open') returning id", &[]);
            let id: i32 = row.await.unwrap().get(0);
            failed.batch_execute("select from w for update skip locked").await.unwrap();
            (replayed, id, failed)
        });

        cluster.kill_database("m1");
        let primary = cluster.until_successor("m1");
        runtime.block_on(replayed.batch_execute("commit")).unwrap();
        let error = runtime.block_on(failed.batch_execute("select 2")).unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE), "{error:?}");
        assert_eq!(cluster.sql(&primary, "select id from t where note = 'open'"), id.to_string());

        let generation = cluster.last_change()["generation"].to_string();
        let expected = json!({"replayed": 1, "failed": {"excluded": 1}});
        cluster.until("the history has the counts of both routers", |cluster| {
            let history = cluster.json(&["history"]);
            (history["replays"]["changes"][generation.as_str()] == expected).then_some(())
        });
        let counts = "1 replayed, 1 failed (excluded 1)";
        cluster.until("the table and the console have the counts", |cluster| {
            let shown = [cluster.ok(&["history"]), cluster.get("m1", "/ui/history")];
            shown.iter().all(|text| text.contains(counts)).then_some(())
        });
        for (member, sample) in [
            ("m2", r#"transactions_replayed_total{scope="test",name="m2"} 1"#),
            ("m3", r#"transactions_failed_total{scope="test",name="m3",reason="excluded"} 1"#),
        ] {
            let metrics = cluster.get(member, "/metrics");
            assert!(metrics.contains(&format!("sempre_route_{sample}\n")), "{metrics}");
        }
    }
}
