//! Tests of the scripts that fetch servers.

use std::{
    env,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    process::Command,
};

/// Installs one program, and then runs the command in `THEN`.
const MICROMAMBA: &str = r#"#!/bin/sh
while [ "$1" != --prefix ]; do shift; done
mkdir -p "$2/bin" && cp /bin/true "$2/bin/mongod" && eval "$THEN"
"#;

#[test]
fn fetched_server_appears_only_when_complete_and_is_readable_by_all() {
    let (tools, servers) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let micromamba = tools.path().join("micromamba");
    fs::write(&micromamba, MICROMAMBA).unwrap();
    fs::set_permissions(&micromamba, Permissions::from_mode(0o755)).unwrap();
    let fetch = |then| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/mongodb.sh");
        let mut command = Command::new("sh");
        command.args(["-c", "umask 077; exec \"$0\"", script]).env("THEN", then);
        command.env("PATH", format!("{}:{}", tools.path().display(), env::var("PATH").unwrap()));
        command.env("SEMPRE_MONGODB", servers.path().join("mongodb")).status().unwrap().success()
    };
    for failure in ["exit 1", "kill $PPID"] {
        assert!(!fetch(failure));
        assert_eq!(fs::read_dir(servers.path()).unwrap().count(), 0, "{failure}");
    }
    assert!(fetch("true"));
    let installed = fs::metadata(servers.path().join("mongodb-8.0")).unwrap();
    assert_eq!(installed.permissions().mode() & 0o777, 0o755);
}
