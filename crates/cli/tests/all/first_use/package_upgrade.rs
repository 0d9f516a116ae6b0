//! An upgrade of Debian's database packages under a running cluster.

use crate::{
    common::until, manual::machine::until_streaming, operations::package::container::Container,
};
use sempre_model::Condition;
use serde_json::Value;

/// Counts the server processes. PostgreSQL's child processes have other command lines.
const SERVERS: &str = r"grep -lszE '^/usr/.*/(postgres|mariadbd)$' /proc/[0-9]*/cmdline | wc -l";

fn status(machine: &Container) -> Value {
    serde_json::from_str(&machine.sh("sempre --json status").1).unwrap()
}

/// The name and the process of the primary.
fn primary(status: &Value) -> (Value, Value) {
    let members = status["members"].as_array().unwrap();
    let member = members.iter().find(|it| it["name"] == status["primary"]).unwrap();
    (member["name"].clone(), member["database"]["pid"].clone())
}

/// Installs `packages` on each machine, runs `then` on each, and follows the advice of the status.
/// The same versions do as well as newer ones, because dpkg runs the same scripts for them.
pub fn upgrade(machines: &[Container], packages: &str, then: &str) {
    let first = &machines[0];
    until_streaming(first, 2);
    let before = primary(&status(first));
    for machine in machines {
        machine.ok(&format!("DEBIAN_FRONTEND=noninteractive dpkg -i --force-confold {packages}"));
        until("one server runs", || (machine.ok(SERVERS) == "1").then_some(()));
    }
    until("the status names each member", || {
        let now = status(first);
        let warnings = now["oddities"].as_array()?.iter();
        let replaced = warnings.filter(|it| it["id"] == Condition::ProgramsReplaced.id());
        (replaced.count() == machines.len()).then_some(())
    });
    for machine in machines {
        machine.ok(then);
    }
    until("the standbys stream", || {
        let now = status(first);
        let streaming = now["members"].as_array()?.iter().filter(|it| it["state"] == "streaming");
        (streaming.count() == 2).then_some(())
    });
    assert_eq!(primary(&status(first)), before, "the primary was stopped");

    first.ok("sempre restart --rolling");
    until_streaming(first, 2);
}
