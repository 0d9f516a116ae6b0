//! Only the current incarnation of a member counts.

mod machines;
mod replicas;

use crate::common::{
    cluster::{Cluster, Spec},
    processes_below,
};
use std::fs;

/// Adds a machine whose config file names the member `name`. The fixture calls it `label`.
fn place_as(cluster: &mut Cluster, label: &str, name: &str) {
    cluster.place(Spec { name: label.into(), ..cluster.member(name).spec.clone() });
    let config = &cluster.member(label).config;
    let text = fs::read_to_string(config).unwrap();
    fs::write(config, text.replacen(&format!("\"{label}\""), &format!("\"{name}\""), 1)).unwrap();
}

/// Waits until a machine has stopped everything, with this error code.
fn until_refused(cluster: &mut Cluster, label: &str, code: &str) {
    cluster.until(&format!("{label} stops with {code}"), |cluster| {
        let member = cluster.member(label);
        (member.log().contains(code) && processes_below(&member.dir).is_empty()).then_some(())
    });
    cluster.kill_agent(label);
}
