//! Members whose machines have different software.

use crate::{
    common::cluster::{Cluster, data},
    mariadb::rig,
};
use sempre_model::Condition;
use std::{fs, os::unix::fs::PermissionsExt, process::Command};

const LACKS: &str = "m2 lacks extensions or plugins that another member has: ";

#[test]
fn missing_extension_is_named_until_it_is_installed() {
    // Debian's server finds its shared files relative to its binary.
    let mut majors = fs::read_dir("/usr/lib/postgresql").unwrap().flatten();
    let server = majors.find(|major| major.path().join("bin/postgres").exists());
    let major = server.unwrap().file_name().into_string().unwrap();
    let [lib, share] = ["lib", "share"].map(|kind| format!("/usr/{kind}/postgresql/{major}"));
    let copy = tempfile::tempdir().unwrap();
    fs::set_permissions(&copy, fs::Permissions::from_mode(0o755)).unwrap();
    let root = copy.path().to_str().unwrap();
    let copied = Command::new("cp").args(["-r", "--parents", &lib, &share, root]).status();
    assert!(copied.unwrap().success());

    let member = |name, root| data(name).postgres(&format!("bin_dir = \"{root}{lib}/bin\""));
    let cluster = Cluster::start(vec![member("m1", ""), member("m2", root)], &[]);

    let control = format!("{root}{share}/extension/hstore.control");
    let contents = fs::read(&control).unwrap();
    fs::remove_file(&control).unwrap();
    cluster.until_condition(Condition::ExtensionsMissing, &format!("{LACKS}hstore"));
    fs::write(control, contents).unwrap();
    cluster.until_condition_ends(Condition::ExtensionsMissing);
}

#[test]
fn missing_plugin_is_named_until_it_is_installed() {
    let cluster = rig::cluster(&rig::MARIADB, &["m1", "m2"]);
    rig::administer(&cluster, "m1", "INSTALL SONAME 'auth_ed25519'");
    cluster.until_condition(Condition::ExtensionsMissing, &format!("{LACKS}auth_ed25519.so"));
    rig::administer(&cluster, "m2", "INSTALL SONAME 'auth_ed25519'");
    cluster.until_condition_ends(Condition::ExtensionsMissing);
}
