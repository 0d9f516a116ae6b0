//! Test fixture: an NDB Cluster of the data members `a` and `b` and the witness `w`.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        conditions::warning,
    },
    mariadb::rig::{APPLICATION, USER, Writer, administer, mysql},
};
use nix::unistd::Pid;
use sempre_model::Condition;
use serde_json::Value;

pub const INIT: [&str; 5] = ["init", "--engine", "mysql", "--topology", "ndb"];

/// A member with the programs of NDB. A name that begins with `w` is that of a witness.
pub fn member(name: &str) -> Spec {
    let programs = sempre_lab::ndb::bin().unwrap();
    let witness = name.starts_with('w');
    let table = if witness { "[mysql]".into() } else { mysql().config };
    let more = format!("{table}\nndb_bin_dir = \"{}\"", programs.display());
    Spec { more, witness, ..data(name) }
}

pub fn configure() -> Cluster {
    Cluster::configure(["a", "b", "w"].map(member).into())
}

/// Starts the members of a cluster that was initialized on `a`, in their order.
pub fn form(cluster: &mut Cluster) {
    cluster.run("a");
    cluster.names()[1..].iter().for_each(|name| cluster.join(name));
    cluster.primary_is("a");
    cluster.until_healthy();
}

/// A healthy cluster with the account and the table of a [`Writer`].
pub fn start() -> Cluster {
    start_configured(configure())
}

/// The same, from members that the caller has configured.
pub fn start_configured(mut cluster: Cluster) -> Cluster {
    cluster.init("a", &INIT[1..]);
    form(&mut cluster);
    administer(&cluster, "a", APPLICATION);
    cluster.until("the account is shared", |cluster| {
        administer(cluster, "b", "SELECT User FROM mysql.user").contains(USER).then_some(())
    });
    cluster
}

/// A client that has begun to write through a member's router.
pub fn writer(cluster: &Cluster, through: &str, from: i64) -> Writer {
    let writer = Writer::paced(cluster, through, from);
    writer.until_written(20);
    writer
}

/// Runs statements on `a`, and waits until the witness has stored ten more checkpoints, so that
/// the data nodes have the changes on disk.
pub fn write_durably(cluster: &Cluster, statements: &str) {
    let seen = |cluster: &Cluster| {
        let text = std::fs::read(cluster.member("w").dir.join("watermark.json")).ok()?;
        let mark: sempre_model::rollback::Watermark = serde_json::from_slice(&text).ok()?;
        Some(mark.written.0)
    };
    administer(cluster, "a", statements);
    let before = cluster.until("the witness has a watermark", seen);
    cluster.until("the watermark advances", |it| (seen(it)? > before + 10).then_some(()));
}

/// The process of a member's data node. The node's own agent reports it, which can be later than
/// a SQL node reports that the node has started.
pub fn data_node(cluster: &Cluster, member: &str) -> Pid {
    let pid = cluster.until("the data node's process is reported", |cluster| {
        let status = cluster.status()?;
        let nodes = status["ndb"]["data_nodes"].as_array()?;
        nodes.iter().find(|it| it["member"] == member)?["pid"].as_i64()
    });
    Pid::from_raw(pid.try_into().unwrap())
}

/// The process of a member whose command line has this text.
pub fn process(cluster: &Cluster, member: &str, text: &str) -> Pid {
    let processes = crate::common::processes_below(&cluster.member(member).dir);
    let found = processes.iter().find(|it| it.contains(text)).unwrap();
    Pid::from_raw(found.split(' ').next().unwrap().parse().unwrap())
}

/// Waits until a reinitialized member has set both of its directories aside, and removes them.
pub fn remove_salvage(cluster: &Cluster, member: &str) {
    cluster
        .until_condition(Condition::SalvageKept, &format!("{member} keeps salvaged transactions"));
    for entry in std::fs::read_dir(cluster.member(member).dir.join("salvage")).unwrap() {
        std::fs::remove_dir_all(entry.unwrap().path()).unwrap();
    }
}

/// Creates a table with a trigger.
pub const TRIGGER: &str = "CREATE TABLE t.doubled (id INT PRIMARY KEY);
    CREATE TRIGGER t.doubles BEFORE INSERT ON t.doubled FOR EACH ROW SET NEW.id = 2 * NEW.id";

/// Asserts that this trigger fires on a member.
pub fn has_trigger(cluster: &Cluster, member: &str) {
    assert_eq!(
        administer(
            cluster,
            member,
            "BEGIN; INSERT INTO t.doubled (id) VALUES (4); SELECT id FROM t.doubled; ROLLBACK"
        ),
        "8\n"
    );
}

/// Waits for the warning about an outage, and for the management node, without which no failover is
/// considered. Returns the status.
pub fn until_outage(cluster: &Cluster, condition: Condition, words: &str) -> Value {
    cluster.until_status(&format!("{} is shown, and the witness works", condition.id()), |status| {
        warning(status, condition, words).is_some()
            && warning(status, Condition::NdbArbitratorDown, "").is_none()
            && status["raft"]["quorum"] == true
    })
}
