//! `sempre support-bundle`.

use crate::common::{
    cluster::{Cluster, Spec, data},
    succeeds, words,
};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    net::TcpListener,
    os::unix::fs::PermissionsExt,
};

/// The files of a new bundle by their paths, and what it says is missing.
fn bundle(cluster: &Cluster, member: &str) -> (BTreeMap<String, String>, String) {
    let dir = tempfile::tempdir().unwrap();
    let mut command = cluster.member(member).command();
    let result = succeeds(command.current_dir(&dir).args(["--json", "support-bundle"]));
    let result: Value = serde_json::from_str(&result).unwrap();
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    let file = File::open(dir.path().join(result["file"].as_str().unwrap())).unwrap();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    let files = archive.entries().unwrap().map(Result::unwrap).map(|entry| {
        let path = entry.path().unwrap().display().to_string();
        (path.split_once('/').unwrap().1.to_owned(), io::read_to_string(entry).unwrap())
    });
    (files.collect(), result["missing"].to_string())
}

#[track_caller]
fn assert_no_secret(files: &BTreeMap<String, String>, secrets: &[String]) {
    for (name, text) in files {
        let has_secret = |line: &&str| secrets.iter().any(|it| line.contains(it));
        assert_eq!(text.lines().find(has_secret), None, "{name}");
    }
}

/// A member whose config file has secrets. Its hook fails with one in its output.
fn member_with_secrets(name: &str) -> Spec {
    let more = "# Hidden-comment\n[parameters]\n'app.own_password' = 'Hidden-own'\n\
        [hooks]\non_start = ['/bin/sh', '-c', 'echo hook says $0 >&2; exit 1', 'Hidden-hook']\n";
    Spec { more: more.into(), ..data(name) }
}

/// Plants secrets that begin with `Hidden`, and returns those that sempre has generated.
fn plant(cluster: &Cluster, receiver: &TcpListener) -> Vec<String> {
    let url = format!("http://{}/Hidden-path?a=Hidden-query", receiver.local_addr().unwrap());
    cluster.ok(&["webhook", "add", "ops", &url]);
    cluster.add_repository();
    cluster.add_hba(
        r#""host a a 127.9.0.0/24 ldap ldapserver=localhost ldapbasedn=b ldapbinddn=c ldapbindpasswd=Hidden-ldap""#,
    );
    let command = "parameters.archive_cleanup_command=true -p Hidden-command";
    cluster.ok(&["config", "set", "parameters.app.token=Hidden-parameter", command]);
    cluster.until("the parameter is set", |it| it.try_sql("m1", "show app.token").ok());
    for statement in [
        "create user a password 'Hidden-sql' wrong",
        "create user a\npassword $x$\nHidden-dollar$x$ wrong",
        "select 'Hidden-value'::int",
        "create table u (a text unique); insert into u values ('Hidden-row'), ('Hidden-row')",
    ] {
        assert!(cluster.try_sql("m1", statement).unwrap_err().contains("ERROR:"));
    }
    let dir = &cluster.member("m1").dir;
    let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap();
    let key = cluster.json(&words("backup key"))["key"].as_str().unwrap().to_owned();
    let tokens = ["token", "access add anna --role viewer"].map(|it| cluster.ok(&words(it)));
    let mut secrets = Vec::from_iter(tokens.into_iter().chain([key, read("rest.token")]));
    secrets.iter_mut().for_each(|it| *it = it.trim().to_owned());
    // A log that has a secret without any quoting.
    let mut log = File::options().append(true).open(dir.join("run/guard.log")).unwrap();
    writeln!(log, "planted {}", secrets.join(" and ")).unwrap();
    let keys = fs::read_dir(dir.join("tls")).unwrap().map(|it| it.unwrap().path());
    let keys = keys.filter_map(|path| fs::read_to_string(path).ok());
    let keys =
        keys.filter_map(|pem| Some(pem.split_once("PRIVATE KEY-----\n")?.1[..60].to_owned()));
    let count = secrets.len();
    secrets.extend(keys);
    assert!(secrets.len() > count, "the member has no private key");
    secrets.push("Hidden".into());
    secrets
}

mod smoke {
    use super::{Cluster, TcpListener, assert_no_secret, bundle, member_with_secrets, plant};

    #[test]
    fn bundle_has_every_member_and_no_secret() {
        let members = ["m1", "m2"].map(member_with_secrets);
        let mut cluster = Cluster::formed(members.into(), &[]);
        cluster.join("m2");
        cluster.until("the standby serves", |it| it.try_sql("m2", "select 1").ok());
        let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
        let secrets = plant(&cluster, &receiver);
        cluster.until("the hook has failed", |it| it.events_of(&["hook"]).pop());

        let (files, missing) = bundle(&cluster, "m2");
        assert_eq!(missing, "[]");
        assert_no_secret(&files, &secrets);
        for member in ["m1", "m2"] {
            for (name, content) in [
                ("status.json", "\"writable\""),
                ("events.json", "hook says"),
                ("config.json", "ldapbindpasswd=********"),
                ("config-file.json", "app.own_password"),
                ("system.txt", "Linux"),
                ("agent.log", "running a hook"),
                ("postgresql.log", "ready to accept"),
            ] {
                let text = &files[&format!("{member}/{name}")];
                assert!(text.contains(content), "{member}/{name}: {text}");
            }
        }
        assert!(files["m1/postgresql.log"].contains("duplicate key value"));
        assert!(files["m1/guard.log"].contains("planted"));

        // Without its agent, a member's files come only from its own machine.
        cluster.kill_members(&["m1"]);
        let (files, missing) = bundle(&cluster, "m2");
        assert!(missing.contains("m1: ") && files["missing.txt"].contains("m1: "), "{missing}");
        assert!(!files.contains_key("m1/postgresql.log") && files.contains_key("m2/status.json"));
        cluster.kill_members(&["m2"]);
        let (files, _) = bundle(&cluster, "m1");
        assert!(files["m1/postgresql.log"].contains("duplicate key value"));
        assert_no_secret(&files, &secrets);
    }
}
