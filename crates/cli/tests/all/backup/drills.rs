//! Scheduled restore drills, which run on an otherwise idle member.

use crate::common::cluster::{Cluster, data};
use sempre_model::Condition;
use sempre_test_support::process::{self, Signal};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

fn proved(cluster: &Cluster) -> Option<Value> {
    let proved = cluster.status()?["repositories"][0]["proved"].clone();
    (!proved.is_null()).then_some(proved)
}

fn spare(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.member(name).dir.join("data.sempre-drill")
}

/// Processes whose working directory is below this directory.
fn processes_in(folder: &Path) -> Vec<i32> {
    let all = fs::read_dir("/proc").unwrap().flatten();
    let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let within = |pid: &i32| {
        fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd.starts_with(folder))
    };
    pids.filter(within).collect()
}

/// The worker process that runs this drill server.
fn worker(postmaster: i32) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{postmaster}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}

#[test]
fn scheduled_drills_run_and_clean_up() {
    let flag = tempfile::Builder::new().prefix("sw").tempdir_in("/tmp").unwrap();
    fs::set_permissions(flag.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let [go, fail, held] = ["go", "fail", "held"].map(|name| flag.path().join(name));
    fs::write(&go, "").unwrap();
    // A check that waits while one file is missing, and fails while the other exists.
    let check = format!(
        "while ! test -e {}; do touch {}; sleep 0.1; done; ! test -e {} && psql -Atc 'select count(*) from w'",
        go.display(),
        held.display(),
        fail.display()
    );
    let spec = |name: &str| data(name).route(&format!("[drill]\nchecks = [\"{check}\"]"));
    let mut cluster = Cluster::start(vec![spec("m1"), spec("m2"), spec("m3")], &[]);
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    assert!(proved(&cluster).is_none());

    // The drill runs automatically on a member that is neither the primary nor the archiver.
    let archiver = cluster.until("somebody archives", |cluster| {
        Some(cluster.status()?["repositories"][0]["archiver"].as_str()?.to_owned())
    });
    let driller = ["m2", "m3"].into_iter().find(|name| *name != archiver).unwrap();
    cluster.ok(&["config", "set", "drill_interval_ms=3s"]);
    let proof = cluster.until("a restore is proved", |c| Some(proved(c)?["Ok"].clone()));
    assert!(proof["rto_ms"].as_u64() > Some(0), "{proof}");
    assert!(proof["lost_bytes"].is_u64() && proof["rpo_ms"].is_u64(), "{proof}");
    assert_eq!(proof["checks"].as_array().unwrap().len(), 2, "{proof}");
    let events = cluster.events();
    let by =
        events.iter().find(|e| e["text"].as_str().unwrap().contains("started a restore drill"));
    assert!(by.unwrap()["text"].as_str().unwrap().starts_with(driller), "{by:?}, {archiver}");

    // A failed drill raises a warning, and the next successful one clears it.
    fs::write(&fail, "").unwrap();
    cluster.until_condition(Condition::DrillFailed, "the last drill could not restore");
    fs::remove_file(&fail).unwrap();
    cluster.until("a drill works again", |c| proved(c)?["Ok"].is_object().then_some(()));

    // A killed drill is reported, cleaned up and retried.
    let server = |cluster: &Cluster| -> Option<(String, i32)> {
        ["m1", "m2", "m3"].into_iter().find_map(|name| {
            let pid = fs::read_to_string(spare(cluster, name).join("data/postmaster.pid")).ok()?;
            let pid = pid.lines().next()?.trim().parse().ok()?;
            Path::new(&format!("/proc/{pid}")).exists().then(|| (name.to_owned(), pid))
        })
    };
    fs::remove_file(&go).unwrap();
    cluster.until("a drill waits in its check", |_| held.exists().then_some(()));
    let waits = |cluster: &Cluster| {
        let (name, pid) = server(cluster)?;
        let checking = processes_in(&spare(cluster, &name).join("data")).len() > 1;
        checking.then_some((name, pid))
    };
    let (name, pid) = cluster.until("a drill is in progress", waits);
    process::signal(worker(pid).unwrap(), Signal::SIGKILL).unwrap();
    cluster.until("the kill is known", |c| proved(c)?["Err"].is_string().then_some(()));
    cluster.until("the server of the killed drill is gone", |_| {
        (!Path::new(&format!("/proc/{pid}")).exists()).then_some(())
    });

    // If the agent is killed during a drill, the next agent cleans up and repeats it.
    let (again, pid) = cluster.until("a drill is in progress", |cluster| {
        waits(cluster).filter(|(_, found)| *found != pid)
    });
    assert_eq!(again, name);
    cluster.kill_agent(&again);
    cluster
        .ok_at(if again == "m2" { "m3" } else { "m2" }, &["config", "set", "drill_interval_ms=0"]);
    cluster.run(&again);
    fs::write(&go, "").unwrap();
    cluster.until("a drill works again", |c| proved(c)?["Ok"].is_object().then_some(()));
    cluster.until("nothing is left", |cluster| {
        let gone = !Path::new(&format!("/proc/{pid}")).exists();
        let clear = ["m1", "m2", "m3"].iter().all(|name| !spare(cluster, name).exists());
        (gone && clear).then_some(())
    });
    cluster.until_healthy();
}

mod smoke {
    use super::*;

    #[test]
    fn scheduled_drill_runs_the_members_check_and_cleans_up() {
        let check = "[drill]\nchecks = [\"psql -Atc 'table w'\"]";
        let cluster = Cluster::formed(vec![data("m1").route(check)], &[]);
        cluster.add_repository();
        cluster.ok(&["backup", "run"]);
        cluster.ok(&["config", "set", "drill_interval_ms=1h"]);
        let result = cluster.until("the drill has ended", proved);
        assert!(result["Ok"]["checks"].to_string().contains("table w"), "{result}");
        cluster.until("nothing is left", |cluster| (!spare(cluster, "m1").exists()).then_some(()));
    }
}
