//! Members whose machines have different software.

use crate::{
    common::cluster::{Cluster, data},
    mariadb::rig,
};
use std::{fs, process::Command};

const LACKS: &str = "m2 lacks extensions or plugins that another member has: ";

fn until_warned(cluster: &Cluster, text: &str, expected: bool) {
    cluster.until(&format!("the warning `{text}` is shown: {expected}"), |c| {
        (c.status()?["oddities"].to_string().contains(text) == expected).then_some(())
    });
}

#[test]
#[ignore = "needs newer PostgreSQL versions: their installations can be copied"]
fn missing_extension_is_named_until_it_is_installed() {
    let original = "/var/tmp/sempre-postgresql-17";
    let copy = tempfile::tempdir().unwrap();
    let copied = Command::new("cp").args(["-aT", original]).arg(copy.path()).status().unwrap();
    assert!(copied.success());
    let member = |name, root| data(name).postgres(&format!("bin_dir = \"{root}/bin\""));
    let members = vec![member("m1", original), member("m2", copy.path().to_str().unwrap())];
    let cluster = Cluster::start(members, &[]);

    let control = copy.path().join("share/extension/hstore.control");
    let contents = fs::read(&control).unwrap();
    fs::remove_file(&control).unwrap();
    until_warned(&cluster, &format!("{LACKS}hstore"), true);
    fs::write(control, contents).unwrap();
    until_warned(&cluster, LACKS, false);
}

#[test]
fn missing_plugin_is_named_until_it_is_installed() {
    let cluster = rig::cluster(&rig::MARIADB, &["m1", "m2"]);
    rig::administer(&cluster, "m1", "INSTALL SONAME 'auth_ed25519'");
    until_warned(&cluster, &format!("{LACKS}auth_ed25519.so"), true);
    rig::administer(&cluster, "m2", "INSTALL SONAME 'auth_ed25519'");
    until_warned(&cluster, LACKS, false);
}
