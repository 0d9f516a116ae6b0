//! Patroni's REST API and the input of its users.

use crate::common::{
    cluster::{Cluster, data},
    told,
};
use nix::unistd::Uid;
use serde_json::{Value, json};
use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    process::Command,
};

/// The user ID of `nobody`.
const NOBODY: u32 = 65_534;

/// Sends a request with the token to `m1`, and returns the JSON of its 200 response.
fn rest(cluster: &Cluster, method: &str, path: &str, body: &Value) -> Value {
    let member = cluster.member("m1");
    let token = fs::read_to_string(member.dir.join("rest.token")).unwrap();
    let body = body.to_string();
    let request = format!(
        "{method} {path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(member.rest()).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert_eq!(head.split(' ').nth(1), Some("200"), "{method} {path}: {body}");
    serde_json::from_str(body).unwrap()
}

fn wait_for_work_mem(cluster: &Cluster, value: &str) {
    cluster.until_sql("m1", "show work_mem", value);
}

fn patroni_documents_configure_the_server(cluster: &Cluster) {
    let parameters = json!({"max_connections": "101"});
    let patch = json!({"loop_wait": 5, "ttl": 20, "postgresql": {"parameters": parameters}});
    let response = rest(cluster, "PATCH", "/config", &patch);
    assert_eq!(response["ttl"], 20);
    assert!(response["ignored"]["loop_wait"].is_string(), "{response}");
    let pending = "select pending_restart from pg_settings where name = 'max_connections'";
    cluster
        .until("a restart is pending", |cluster| (cluster.sql("m1", pending) == "t").then_some(()));

    let put = json!({
        "ttl": 30, "loop_wait": 10, "retry_timeout": 10, "maximum_lag_on_failover": 1_048_576,
        "postgresql": {"use_slots": true, "use_pg_rewind": true, "parameters": {
            "hot_standby": "on", "wal_level": "hot_standby", "max_wal_senders": 5,
            "unix_socket_directories": ".", "wal_keep_segments": 8, "fsync": "off",
            "synchronous_commit": "off", "work_mem": "7MB",
        }},
    });
    assert_eq!(rest(cluster, "PUT", "/config", &put)["synchronous_mode"], "quorum");
    wait_for_work_mem(cluster, "7MB");
    assert_eq!(cluster.sql("m1", "show fsync; show synchronous_commit"), "on\non");

    let reset = json!({"postgresql": {"parameters": {"work_mem": null}}});
    rest(cluster, "PATCH", "/config", &reset);
    wait_for_work_mem(cluster, "4MB");
}

fn config_set_accepts_patroni_spellings(cluster: &Cluster) {
    let set = ["config", "set", "postgresql.parameters.work_mem=8MB", "loop_wait=5"];
    cluster.exits("m1", &set, 0, "ignored loop_wait");
    wait_for_work_mem(cluster, "8MB");
    cluster.ok(&["config", "set", "postgresql.parameters.work_mem=null"]);
    wait_for_work_mem(cluster, "4MB");
    cluster.exits("m1", &["config", "set", "mysql.max_connections=50"], 2, "runs PostgreSQL");
}

fn times_printed_by_psql_schedule_a_restart(cluster: &Cluster) {
    for (style, zone) in [
        ("ISO", "Asia/Kolkata"),
        ("SQL, MDY", "America/Los_Angeles"),
        ("SQL, DMY", "America/Sao_Paulo"),
        ("Postgres, MDY", "UTC"),
        ("German", "Europe/Berlin"),
    ] {
        let select = "select timestamptz '2099-07-20 12:00:00.123456Z'";
        let time = cluster
            .sql("m1", &format!("set datestyle = {style}; set timezone = '{zone}'; {select}"));
        let said = cluster.ok(&["restart", "m1", "--at", &time]);
        assert!(said.contains("2099-07-20T12:00:00.123Z"), "{time}: {said}");
        cluster.ok(&["restart", "m1", "--cancel"]);
    }
}

fn unusable_token_file_is_named_as_the_cause(cluster: &Cluster) {
    let member = cluster.member("m1");
    let file = member.dir.join("rest.token");
    // The build directory may be closed to other users.
    let program = cluster.folder.path().join("sempre");
    fs::copy(crate::common::binary(), &program).unwrap();
    let unprivileged = |arguments: &[&str]| {
        let mut command = Command::new(&program);
        if Uid::effective().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        told(command.arg("--config").arg(&member.config).args(arguments).output().unwrap())
    };
    fs::set_permissions(&file, fs::Permissions::from_mode(0o000)).unwrap();
    assert_eq!(unprivileged(&["status"]).0, 0);
    for arguments in [&["pause"][..], &["backup", "verify"], &["config", "set", "strict=on"]] {
        let (code, _, err) = unprivileged(arguments);
        assert_eq!(code, 3, "{arguments:?}: {err}");
        for words in ["cannot read the REST token", "Permission denied", "as root"] {
            assert!(err.contains(words), "{arguments:?}: {err}");
        }
    }
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();

    let token = fs::read_to_string(&file).unwrap();
    for (content, why) in [("x".repeat(2 << 20), "limit of 1 MiB"), ("\n".into(), "not contain")] {
        fs::write(&file, content).unwrap();
        assert!(cluster.refused(&["pause"], "SEMPRE-0001").contains(why), "{why}");
    }
    fs::write(&file, format!("\u{feff}{token}\r\n")).unwrap();
    cluster.ok(&["pause"]);
}

mod smoke {
    use super::*;

    #[test]
    fn cluster_accepts_the_input_of_patroni_and_psql_users() {
        let cluster = Cluster::formed(vec![data("m1")], &[]);
        patroni_documents_configure_the_server(&cluster);
        config_set_accepts_patroni_spellings(&cluster);
        times_printed_by_psql_schedule_a_restart(&cluster);
        unusable_token_file_is_named_as_the_cause(&cluster);
    }
}
