//! PostgreSQL's log settings are honored, and the agent still finds the cause of a failed start.

use super::start;
use std::fs;

#[test]
fn failed_start_is_explained_with_every_log_destination() {
    let settings = ["postgresql.logging_collector=on", "postgresql.log_filename=server.log"];
    let mut cluster = start(&["m1", "m2"], &settings);
    cluster.exits(
        "m1",
        &["config", "set", "postgresql.log_directory=/nonexistent/log"],
        2,
        "log_directory",
    );
    let has_json = cluster.sql("m1", "show server_version_num").as_str() >= "150000";

    // Each missing directory fails the start after the collector has begun.
    for (destination, shown, file, missing) in [
        ("csvlog", "csvlog", "server.csv", "pg_twophase"),
        ("jsonlog", "jsonlog", "server.json", "pg_replslot"),
        ("syslog", "syslog,stderr", "server.log", "pg_notify"),
    ] {
        if destination == "jsonlog" && !has_json {
            continue;
        }
        cluster.ok(&["config", "set", &format!("postgresql.log_destination={destination}")]);
        cluster.until_sql("m2", "show log_destination", shown);
        let data = cluster.data_dir("m2");
        cluster.until("the message is in the collector's file", |cluster| {
            cluster.sql("m2", "do $$ begin raise log 'marker'; end $$");
            fs::read_to_string(data.join("log").join(file)).ok()?.contains("marker").then_some(())
        });
        cluster.stop("m2");
        fs::rename(data.join(missing), data.join("moved")).unwrap();
        cluster.run("m2");
        cluster.until_warning(&format!("FATAL:  could not open directory \\\"{missing}"));
        fs::rename(data.join("moved"), data.join(missing)).unwrap();
        // The agent has suspected the changed parameter. A reload tries it again.
        cluster.until_sql("m2", "select 1", "1");
        cluster.ok_at("m2", &["reload"]);
        cluster.until_healthy();
    }
}
