//! Upgrades of the data nodes and the management node.

use super::rig::{self, data_node, process, writer};
use crate::{common::cluster::signal, mariadb::rig::has_rows};
use nix::sys::signal::Signal;
use sempre_model::Condition;
use std::{fs, os::unix::fs::PermissionsExt, path::Path};

const NODES: [&str; 2] = ["ndb_mgmd", "ndbmtd"];

/// Replaces a program as a package manager does.
fn install(dir: &Path, name: &str, content: &[u8]) {
    let staged = dir.join("staged");
    fs::write(&staged, content).unwrap();
    fs::set_permissions(&staged, fs::Permissions::from_mode(0o755)).unwrap();
    fs::rename(staged, dir.join(name)).unwrap();
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn rolling_restart_applies_programs_only_of_the_same_series() {
    let (mut cluster, built) = (rig::configure(), sempre_lab::ndb::bin().unwrap());
    let dir = cluster.shared_dir("ndb-programs");
    let install_built = |name: &str| install(&dir, name, &fs::read(built.join(name)).unwrap());
    let install_newer = |name: &str| {
        let script = format!(
            "#!/bin/sh\n[ \"$2\" = --version ] && exec echo MySQL ndb-99.1.0\nexec '{}' \"$@\"\n",
            built.join(name).display()
        );
        install(&dir, name, script.as_bytes());
    };
    NODES.into_iter().chain(["ndb_restore"]).for_each(install_built);
    for (index, name) in ["a", "b", "w"].into_iter().enumerate() {
        let tables = &mut cluster.members[index].spec.more;
        *tables = tables.replace(built.to_str().unwrap(), dir.to_str().unwrap());
        cluster.rewrite_config(name);
    }
    let cluster = rig::start_configured(cluster);
    let nodes = || {
        [process(&cluster, "w", "--nodaemon"), data_node(&cluster, "a"), data_node(&cluster, "b")]
    };
    let first = nodes();

    install_newer("ndb_mgmd");
    cluster.until_condition(Condition::NdbUpgradeRefused, "the NDB node of w");
    cluster.fails("a", &["restart", "--rolling"], "99.1");
    cluster.fails("a", &["config", "set", "mysql.ndbd.DataMemory=320M"], "99.1");
    install_built("ndb_mgmd");
    install_newer("ndbmtd");
    cluster.until_condition(Condition::NdbUpgradeRefused, "the NDB node of b");
    cluster.fails("a", &["restart", "b"], "99.1");
    assert_eq!(nodes(), first);

    // A node that fails returns with the installed program.
    signal(first[2], Signal::SIGKILL);
    cluster.until_condition(Condition::NdbDataNodeDown, "the data node of b");
    cluster.until_condition_ends(Condition::NdbDataNodeDown);
    install_built("ndbmtd");
    cluster.until_condition(Condition::ProgramsReplaced, "programs of a were replaced");
    cluster.until_condition_ends(Condition::NdbUpgradeRefused);
    cluster.until_condition_ends(Condition::NdbArbitratorDown);

    let (before, client) = (nodes(), writer(&cluster, "a", 1));
    cluster.ok(&["restart", "--rolling"]);
    cluster.until_healthy();
    let written = super::operations::stop_without_outage(client);
    has_rows(&cluster, "b", &written);
    assert!(nodes().iter().all(|it| !before.contains(it)));
}
