//! Planned changes while clients write.

use super::rig::{self, data_node, writer};
use crate::{
    common::{http_get, writer::Written},
    mariadb::rig::{Writer, administer, has_rows, mysql},
};
use sempre_model::Condition;
use std::{
    io::{BufRead, BufReader, Write},
    os::unix::fs::symlink,
    path::Path,
};

/// Stops a client, and returns its rows. Each of two data nodes may abort the transaction that is in
/// progress when it shuts down. NDB gives several reasons for that, all under the temporary error 1297.
pub fn stop_without_outage(client: Writer) -> Vec<i64> {
    let Written { rows, errors } = client.finish();
    assert!(
        errors.len() <= 2 && errors.iter().all(|it| it.1.contains("(error 1297)")),
        "{errors:?}"
    );
    rows
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn rolling_restart_applies_parameters_without_an_outage() {
    let mut cluster = rig::start();
    let witness = cluster.member("w");
    let mut port = std::net::TcpStream::connect((witness.address.as_str(), witness.port)).unwrap();
    port.write_all(b"get status\n\n").unwrap();
    assert_eq!(BufReader::new(port).lines().next().unwrap().unwrap(), "Authorization failed");

    administer(
        &cluster,
        "a",
        "CREATE TABLE t.own (i INT PRIMARY KEY) ENGINE = InnoDB; CREATE VIEW t.v AS SELECT 1",
    );
    cluster.until_condition(
        Condition::NdbLocalTables,
        "only the SQL node of a has these tables: t.own",
    );
    administer(&cluster, "a", "ALTER TABLE t.own ENGINE = NDB");

    let process = data_node(&cluster, "b");
    cluster.kill_agent("b");
    cluster.run("b");
    cluster.until_healthy();
    assert_eq!(data_node(&cluster, "b"), process);

    let client = writer(&cluster, "a", 1);
    cluster.ok(&["config", "set", "mysql.ndbd.DataMemory=320M", "mysql.back_log=77"]);
    let [heartbeat, threads] = ["HeartbeatIntervalDbDb=800", "MaxNoOfExecutionThreads=4"]
        .map(|it| format!("mysql.ndbd.{it}"));
    cluster.ok(&["config", "set", heartbeat.as_str(), threads.as_str()]);
    // The running nodes still have the default.
    cluster.fails("a", &["config", "set", "mysql.ndbd.HeartbeatIntervalDbDb=1600"], "200 to 800");
    cluster.fails("a", &["config", "set", "mysql.ndbd.FragmentLogFileSize=99M"], "is fixed");
    cluster.ok(&["restart", "--rolling"]);
    cluster.until_healthy();
    cluster.ok(&["drill", "failover", "--yes"]);
    let written = stop_without_outage(client);
    let data_threads = "SELECT COUNT(*) FROM ndbinfo.threads WHERE HEX(thread_name) = HEX('ldm')";
    assert_eq!(administer(&cluster, "a", data_threads), "4\n");
    let metrics = http_get(&cluster.member("a").rest(), "/metrics").unwrap();
    for member in ["a", "b"] {
        has_rows(&cluster, member, &written);
        assert_eq!(administer(&cluster, member, "SELECT @@back_log"), "77\n");
        let sample = format!("member=\"{member}\",node_group=\"0\"}} {}\n", 320 << 20);
        assert!(metrics.contains(&sample), "{metrics}");
    }
}

/// Replaces the installation around `bin` with links to the one around `programs`.
fn install(programs: &Path, bin: &Path) {
    let beside = |name| (programs.with_file_name(name), bin.with_file_name(name));
    for (original, link) in [(programs.into(), bin.into()), beside("lib"), beside("share")] {
        let _ = std::fs::remove_file(&link);
        symlink(original, link).unwrap();
    }
}

#[test]
#[ignore = "needs MySQL, an older MySQL and NDB Cluster"]
fn rolling_restart_upgrades_the_sql_nodes() {
    let (mut cluster, new) = (rig::configure(), mysql().programs.unwrap());
    let installed = cluster.shared_dir("mysql").join("bin");
    install(Path::new("/var/tmp/sempre-mysql-8.4/bin"), &installed);
    for (index, name) in ["a", "b"].into_iter().enumerate() {
        let tables = &mut cluster.members[index].spec.more;
        *tables = tables.replace(new.to_str().unwrap(), installed.to_str().unwrap());
        cluster.rewrite_config(name);
    }
    let cluster = rig::start_configured(cluster);
    let are_old =
        || ["a", "b"].map(|it| administer(&cluster, it, "SELECT @@version").starts_with("8.4."));
    assert_eq!(are_old(), [true; 2]);
    administer(&cluster, "a", rig::TRIGGER);

    let client = writer(&cluster, "a", 1);
    install(&new, &installed);
    cluster.ok(&["restart", "--rolling"]);
    cluster.until_healthy();
    let written = stop_without_outage(client);
    assert_eq!(are_old(), [false; 2]);
    for member in ["a", "b"] {
        has_rows(&cluster, member, &written);
        rig::has_trigger(&cluster, member);
    }
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn second_node_group_is_added_while_clients_write() {
    let mut cluster = rig::start();
    let client = writer(&cluster, "a", 1);
    administer(&cluster, "a", rig::TRIGGER);
    ["c", "d"].iter().for_each(|name| cluster.place(rig::member(name)));
    cluster.join("c");
    cluster.until_condition(Condition::NdbMembersMissing, "waits for one more data member");
    cluster.join("d");
    cluster.primary_is("b");
    cluster.until_event("node group 1 was created");
    cluster.until_event("all tables are spread over both node groups");
    assert_eq!(cluster.until_healthy()["ndb"]["node_groups"], 2);
    cluster.until_event("`t`.`doubled` stays in node group 0");
    rig::has_trigger(&cluster, "b");
    let holders = "SELECT COUNT(DISTINCT node_id) FROM ndbinfo.memory_per_fragment WHERE fq_name = 't/def/w' AND fixed_elem_count > 0";
    assert_eq!(administer(&cluster, "d", holders), "4\n");
    let written = stop_without_outage(client);

    let client = writer(&cluster, "d", 1_000_000);
    cluster.kill_members(&["a", "c"]);
    client.until_written(50);
    has_rows(&cluster, "d", &written);
    has_rows(&cluster, "b", &client.stop());
}
