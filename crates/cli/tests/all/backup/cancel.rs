//! Cancellation of file backups, image backups and scheduled drills.

use crate::common::cluster::{Cluster, data};
use std::fs;

#[test]
fn cancel_ends_a_file_backup_an_image_backup_and_a_scheduled_drill() {
    let check = "[drill]\nchecks = [\"while psql -c 'select 1'; do sleep 0.2; done\"]";
    let cluster = Cluster::formed(vec![data("m1").route(check)], &["backup_max_bytes_per_s=10kB"]);
    cluster.add_repository();
    let source = cluster.shared_dir("source").join("disk");
    fs::write(&source, vec![7; 8 << 20]).unwrap();
    for kind in ["files", "images"] {
        let add =
            ["backup", kind, "add", "x", "--member", "m1", "--path", source.to_str().unwrap()];
        cluster.ok(&add);
        let option = format!("--{kind}");
        cluster.refused(&["backup", "cancel", &option, "x"], "SEMPRE-0013");
        std::thread::scope(|scope| {
            let run = scope.spawn(|| cluster.at("m1", &["backup", "run", &option, "x"]));
            cluster.until("the worker reports progress", |cluster| {
                cluster.status()?["repositories"][0][kind][0]["progress"].is_object().then_some(())
            });
            cluster.ok(&["backup", "cancel", &option, "x"]);
            let (exit, _, error) = run.join().unwrap();
            assert!(exit != 0 && error.contains("an operator cancelled it"), "{error}");
        });
        let warnings = cluster.status().unwrap()["oddities"].to_string();
        assert!(!warnings.contains("backup_failed"), "{warnings}");
    }
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=0"]);
    cluster.ok(&["backup", "run"]);
    cluster.refused(&["backup", "cancel", "--drill"], "SEMPRE-0013");
    cluster.ok(&["config", "set", "drill_interval_ms=1h"]);
    let scratch = cluster.member("m1").dir.join("data.sempre-drill");
    cluster.until("the drill restores", |_| scratch.exists().then_some(()));
    cluster.ok(&["backup", "cancel", "--drill"]);
    cluster.until("the drill's files are removed", |_| (!scratch.exists()).then_some(()));
    assert!(cluster.ok(&["status"]).contains("an operator cancelled it"));

    cluster.ok(&["backup", "run", "--files", "x"]);
    cluster.ok(&["backup", "run", "--images", "x"]);
    cluster.ok(&["backup", "verify"]);
}
