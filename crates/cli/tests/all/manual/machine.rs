//! Test fixture: a container as the machine of one member.

use crate::{
    common::{cluster::Member, has_no_warnings, until},
    operations::package::container::Container,
};
use std::{fs, path::Path};

/// Boots a machine that has these files in `/packages`.
pub fn boot(files: &[impl AsRef<Path>]) -> Container {
    let mut machine = Container::new();
    fs::create_dir(machine.packages()).unwrap();
    for file in files.iter().map(AsRef::as_ref) {
        fs::copy(file, machine.packages().join(file.file_name().unwrap())).unwrap();
    }
    machine.boot();
    machine
}

/// Writes the config file. It gets the member's ports, because all machines share one network.
pub fn configure(machine: &Container, member: &Member, text: &str) {
    let own: toml::Table = fs::read_to_string(&member.config).unwrap().parse().unwrap();
    let text = format!("{text}[ports]\n{}", own["ports"].as_table().unwrap());
    fs::write(machine.packages().join("sempre.toml"), text).unwrap();
    machine.ok("install -D -m 644 /packages/sempre.toml /etc/sempre/sempre.toml");
}

/// Waits until the cluster has no warnings, and this many standbys stream.
pub fn until_streaming(machine: &Container, standbys: usize) {
    until("the standbys stream", || {
        let status: serde_json::Value =
            serde_json::from_str(&machine.sh("sempre --json status").1).ok()?;
        let streaming = status["members"].as_array()?.iter().filter(|m| m["state"] == "streaming");
        (streaming.count() == standbys && has_no_warnings(&status)).then_some(())
    });
}
