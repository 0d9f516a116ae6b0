//! Rolling restarts under routed clients that tolerate no error.

use crate::{
    common::{
        cluster::{Cluster, data, witness},
        writer::connect,
    },
    operations::configuration::show,
};
use serde_json::{Value, json};
use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// The routers of a busy machine need more than the default to learn of a restart.
const DRAIN: &str = "drain_timeout_ms=3s";

/// Runs a rolling restart while one session writes, and returns the command's result.
fn roll(cluster: &Cluster, flags: &[&str]) -> Value {
    let (address, stop) = (cluster.member("m1").read_write(), AtomicBool::new(false));
    let write = async {
        let client = connect(&address).await;
        let last = client.query_one("select coalesce(max(id), 0) from w", &[]).await.unwrap();
        let mut rows = vec![last.get::<_, i64>(0)];
        while !stop.load(Ordering::Relaxed) {
            let row = rows[rows.len() - 1] + 1;
            for statement in ["begin", &format!("insert into w values ({row})"), "commit"] {
                client.batch_execute(statement).await.unwrap();
                tokio::time::sleep(Duration::from_millis(3)).await;
            }
            rows.push(row);
        }
        rows.split_off(1)
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(write));
        let (code, out, err) =
            cluster.at("m1", &[&["--json", "restart", "--rolling"], flags].concat());
        stop.store(true, Ordering::Relaxed);
        assert_eq!(code, 0, "{err}");
        cluster.has_rows(&writer.join().unwrap());
        serde_json::from_str(&out).unwrap()
    })
}

fn set_max_connections(cluster: &Cluster, value: &str) {
    cluster.ok(&["config", "set", &format!("postgresql.max_connections={value}")]);
    assert_eq!(roll(cluster, &["--pending"])["warnings"], json!([]));
    for member in cluster.members.iter().filter(|member| !member.spec.witness) {
        assert_eq!(show(cluster, &member.spec.name, "max_connections").unwrap(), value);
    }
}

#[test]
fn rolling_restart_does_not_wait_for_a_delayed_standby() {
    let delayed = data("m3").tags("replay_delay_ms = 3600000");

    let cluster = Cluster::start(vec![data("m1"), data("m2"), delayed], &[DRAIN]);
    let before = cluster.postmaster("m3");
    assert_eq!(roll(&cluster, &[])["warnings"], json!([]));
    assert_eq!(cluster.status().unwrap()["primary"], "m2");
    assert_ne!(cluster.postmaster("m3"), before);
}

#[test]
fn rolling_restart_runs_replaced_binaries_when_no_standby_may_be_promoted() {
    let mut cluster = Cluster::configure(vec![data("m1"), data("m2").tags("never_primary = true")]);
    // Each build of the server is a script that records the processes that it starts.
    let bin = cluster.folder.path().join("bin");
    let (real, started) = (crate::common::program("postgres"), bin.join("started"));
    fs::create_dir(&bin).unwrap();
    for entry in fs::read_dir(real.parent().unwrap()).unwrap().flatten() {
        std::os::unix::fs::symlink(entry.path(), bin.join(entry.file_name())).unwrap();
    }
    let put = |name: &str, text: String, mode: u32| {
        let new = bin.join("new");
        fs::write(&new, text).unwrap();
        fs::set_permissions(&new, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
        fs::rename(new, bin.join(name)).unwrap();
    };
    let install = |build: &str| {
        let script = format!("#!/bin/sh\necho {build} $$. >>{started:?}\nexec {real:?} \"$@\"\n");
        put("postgres", script, 0o755);
    };
    put("started", String::new(), 0o666);
    let sempre = crate::common::binary();
    put("sempre", format!("#!/bin/sh\nunset SEMPRE_PG_BIN\nexec {sempre:?} \"$@\"\n"), 0o755);
    install("old");
    for name in ["m1", "m2"] {
        let spec = &mut cluster.member_mut(name).spec;
        (spec.postgres, spec.binary) = (format!("bin_dir = {bin:?}"), Some(bin.join("sempre")));
        cluster.rewrite_config(name);
    }
    cluster.form(&[DRAIN]);
    cluster.join("m2");
    cluster.until_field("/members/1/state", "streaming");
    install("new");
    // A session of the read-only port leaves each server between two transactions.
    let (address, stop) = (cluster.member("m1").read_only(), AtomicBool::new(false));
    let read = async {
        let client = connect(&address).await;
        while !stop.load(Ordering::Relaxed) {
            for statement in ["begin", "select pg_sleep(0.02)", "commit"] {
                client.batch_execute(statement).await.unwrap();
            }
        }
    };
    let result = std::thread::scope(|scope| {
        scope.spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(read));
        let result = scope.spawn(|| roll(&cluster, &[])).join();
        stop.store(true, Ordering::Relaxed);
        result.unwrap()
    });
    assert_eq!((&result["restarted"], &result["primary"]), (&json!(["m2", "m1"]), &json!("m1")));
    for name in ["m1", "m2"] {
        let line = format!("new {}.", cluster.postmaster(name).unwrap());
        assert!(fs::read_to_string(&started).unwrap().contains(&line), "{name}");
    }
}

#[test]
fn rolling_restart_raises_and_lowers_a_limit_without_client_errors() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[DRAIN]);
    let idle = cluster.ok(&["restart", "--rolling", "--pending"]);
    assert_eq!(idle, "restarted: none; m1 is the primary\n");
    set_max_connections(&cluster, "120");
    assert_eq!(cluster.status().unwrap()["primary"], "m2");
    set_max_connections(&cluster, "60");
    assert_eq!(cluster.status().unwrap()["primary"], "m2", "lowering needs no switchover");

    let before = cluster.postmaster("m2");
    cluster.ok(&["pause"]);
    cluster.refused(&["restart", "--rolling"], "SEMPRE-0035");
    cluster.ok(&["resume"]);
    cluster.stop("m1");
    let refusal = cluster.refused(&["restart", "--rolling"], "no member was restarted");
    assert!(refusal.contains("the state of m1"), "{refusal}");
    assert_eq!(cluster.postmaster("m2"), before);
}

mod smoke {
    use super::*;

    #[test]
    fn rolling_restart_raises_a_limit_without_client_errors() {
        let cluster = Cluster::start(vec![data("m1"), data("m2")], &[DRAIN]);
        set_max_connections(&cluster, "120");
        assert_eq!(cluster.status().unwrap()["primary"], "m2");
    }
}
