//! The agent keeps control of PostgreSQL under unusual settings and manual changes.

mod catch_up;
mod clients;
mod delayed;
mod logins;
mod logs;
mod member_parameters;
mod physical_slots;
mod replay;
mod settings;
mod shutdown;
mod vacuum;

use crate::common::cluster::{Cluster, data, query};
use std::process::{Child, Stdio};

/// No test here is about the detection of a silent member.
const PATIENT: [&str; 3] = ["lease_ttl_ms=5s", "hang_ms=20s", "detect_ms=2s"];

/// A cluster whose servers have all started with these settings.
fn start(members: &[&str], settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::configure(members.iter().map(|name| data(name)).collect());
    cluster.form(&PATIENT);
    cluster.ok(&[&["config", "set"], settings].concat());
    cluster.stop(members[0]);
    cluster.run(members[0]);
    cluster.primary_is(members[0]);
    for name in &members[1..] {
        cluster.join(name);
    }
    cluster.until_healthy();
    cluster
}

/// Runs a statement directly on a member's server.
fn sql(cluster: &Cluster, member: &str, statement: &str) -> String {
    query(&cluster.member(member).direct(), statement).unwrap()
}

fn until_sql(cluster: &Cluster, member: &str, statement: &str, expected: &str) {
    cluster.until(&format!("`{statement}` gives {expected} on {member}"), |cluster| {
        (query(&cluster.member(member).direct(), statement).ok()? == expected).then_some(())
    });
}

fn primary(cluster: &Cluster) -> String {
    cluster.until("a primary serves", |c| Some(c.status()?["primary"].as_str()?.to_owned()))
}

fn standbys(cluster: &Cluster) -> Vec<String> {
    let primary = primary(cluster);
    cluster.members.iter().map(|m| m.spec.name.clone()).filter(|name| *name != primary).collect()
}

fn until_event(cluster: &Cluster, text: &str) {
    cluster.until(&format!("an event says `{text}`"), |cluster| {
        let says = |event: &serde_json::Value| event["text"].as_str().unwrap().contains(text);
        cluster.events().iter().any(says).then_some(())
    });
}

/// A client that runs in the background until it is dropped.
struct Client(Child);

impl Client {
    fn start(dsn: &str, statements: &str) -> Self {
        let mut psql = crate::common::psql();
        psql.args([dsn, "-c", statements]).stdout(Stdio::null()).stderr(Stdio::null());
        Self(psql.spawn().unwrap())
    }

    fn has_ended(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
