//! Layouts and parameters that are refused before anything changes.

use super::rig::{INIT, member};
use crate::common::cluster::Cluster;

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn unsafe_layouts_and_parameters_are_refused() {
    let members = [("a", "x"), ("b", "y"), ("c", "x"), ("w", "z"), ("w2", "x")];
    let mut cluster =
        Cluster::configure(members.map(|(name, zone)| member(name).zone(zone)).into());
    for (setting, text) in [
        ("mysql.ndbd.DataMemory=9000G", "and the machine has"),
        ("mysql.ndbd.DataMemry=1G", "Unknown parameter: datamemry"),
        ("mysql.ndbd.NoOfReplicas=1", "managed by sempre"),
    ] {
        cluster.fails("a", &[&INIT[..], &["--set", setting]].concat(), text);
    }
    let mut init = cluster.member("a").command();
    let mistyped = sempre_lab::ndb::bin().unwrap().with_file_name("typo");
    let (code, _, error) =
        crate::common::told(init.args(INIT).env("SEMPRE_NDB_BIN", mistyped).output().unwrap());
    assert!(code != 0 && error.contains("typo"), "{error}");
    cluster.init("a", &INIT[1..]);
    cluster.run("a");
    let refuses = |cluster: &Cluster, name, count, text| {
        cluster.until("the members vote", |it| {
            it.status().filter(|it| it["raft"]["voters"] == count && it["raft"]["quorum"] == true)
        });
        cluster.fails(name, &["join", cluster.ok(&["token"]).trim()], text);
        assert_eq!(cluster.status().unwrap()["members"].as_array().unwrap().len(), count);
    };
    refuses(&cluster, "w2", 1, "the loss of the arbitrator together with a data node");
    refuses(&cluster, "c", 1, "both copies of a node group");
    cluster.join("b");
    cluster.join("c");
    refuses(&cluster, "w", 3, "odd number of data members");
}
