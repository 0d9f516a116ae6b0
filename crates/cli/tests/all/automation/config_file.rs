//! `sempre config apply` and `sempre config export`.

use crate::common::{cluster::Cluster, text};
use serde_json::Value;
use std::fs;

/// Runs `config apply` with this file and option, and returns the exit code, the JSON result and the
/// messages.
fn apply(cluster: &Cluster, content: &str, option: &str) -> (i32, Value, String) {
    let file = cluster.folder.path().join("cluster.toml");
    fs::write(&file, content).unwrap();
    let arguments = ["--json", "config", "apply", text(&file), option];
    let (code, out, err) = cluster.at("m1", &arguments[..5 - usize::from(option.is_empty())]);
    assert!(!format!("{out}{err}").contains("Hidden"), "{out}{err}");
    (code, serde_json::from_str(&out).unwrap_or_default(), err)
}

#[track_caller]
fn changes(cluster: &Cluster, content: &str, option: &str) -> usize {
    let (code, result, err) = apply(cluster, content, option);
    assert_eq!(code, 0, "{err}");
    let count = result["changes"].as_array().unwrap().len();
    assert_eq!(result["changed"], count > 0);
    count
}

mod smoke {
    use super::{apply, changes};
    use crate::common::{
        cluster::{Cluster, data},
        timers::PATIENT,
        words,
    };
    use std::net::TcpListener;

    #[test]
    fn file_is_applied_once_and_its_export_has_no_secret() {
        let cluster = Cluster::formed(vec![data("m1")], &[]);
        let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
        let site = format!("http://{}", receiver.local_addr().unwrap());
        cluster.ok(&words("config set parameters.temp_buffers=9MB max_lag_bytes=2MB"));
        cluster.ok(&["webhook", "add", "old", &format!("{site}/Hidden0")]);
        let state = || {
            let config = cluster.json(&words("config show"));
            let parts = ["policy", "parameters", "hba"].map(|part| config[part].to_string());
            let webhooks = cluster.ok(&words("config export"));
            parts.concat() + webhooks.split_once("[webhooks]").unwrap().1
        };
        let rules = cluster.json(&words("config show"))["hba"].to_string();
        let ldap = "host a a 127.9.0.0/24 ldap ldapserver=localhost ldapbasedn=b ldapbinddn=c ldapbindpasswd=Hidden1";
        // The file would reset the timers that it leaves out.
        let timers = PATIENT.join("\n");
        let file = format!(
            "hba = ['{ldap}', {}\n[policy]\nbackup_schedule = '0 2 * * *'\n{timers}\n\
             [parameters]\nWork_Mem = '7MB'\napp.token = 'Hidden2'\n[webhooks]\nops = '{site}/Hidden3'\n",
            &rules[1..]
        );

        let before = state();
        assert_eq!(changes(&cluster, &file, "--dry-run"), 8);
        assert!(apply(&cluster, &file, "").2.contains("Add --yes"));
        for (wrong, cause) in [
            (file.replace("http:", "gopher:"), &*format!("line {}", 8 + PATIENT.len())),
            (file.replace("7MB", "7 apples"), "work_mem"),
            (file.replace("* * *", "* *"), "line 3"),
            ("# nothing\n".into(), "is empty"),
        ] {
            let (code, _, err) = apply(&cluster, &wrong, "--yes");
            assert!(code == 2 && err.contains(cause), "{code}: {err}");
        }
        assert_eq!(state(), before);

        assert_eq!(changes(&cluster, &file, "--yes"), 8);
        cluster.until("the parameter applies", |it| {
            (it.sql("m1", "show work_mem") == "7MB").then_some(())
        });
        let applied = state();
        assert!(applied.contains("Hidden2") && !applied.contains("temp_buffers"), "{applied}");
        assert_eq!(changes(&cluster, &file, ""), 0);

        // The masks keep the stored secrets, also beside a change.
        let exported = cluster.ok(&words("config export"));
        assert!(!exported.contains("Hidden"), "{exported}");
        assert_eq!(changes(&cluster, &exported, ""), 0);
        let edited = exported.replace("7MB", "8MB").replace("\n]", "\n'local a a reject']");
        assert_eq!(changes(&cluster, &edited, "--yes"), 2);
        assert_eq!(changes(&cluster, &file, "--yes"), 2);
        assert_eq!(state(), applied);
        assert_eq!(changes(&cluster, &file.replace("Hidden3", "Hidden4"), "--yes"), 1);
    }
}
