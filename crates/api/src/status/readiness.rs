//! Warnings about the obstacles to a takeover. Those of disks, damaged pages, member certificates
//! and the tie-breaker have other warnings.

use sempre_decide::{
    LeaderView,
    readiness::{Obstacle, obstacles, unreached},
};
use sempre_model::{Condition, Member, Warning};
use std::collections::BTreeMap;

pub(super) fn warnings(view: &LeaderView, found: &mut Vec<Warning>) {
    for member in view.record.members_of_all_sites() {
        let name = &member.name;
        ports(view, member, found);
        for obstacle in obstacles(view, name) {
            match obstacle {
                Obstacle::Unloadable(it) => found.push(Condition::LibraryDoesNotLoad.of_part(name, &it.file).warning(
                    format!("{name} cannot load {}", it.file),
                    it.why,
                    format!("install the package of this file and its dependencies on {name}; until \
                         then, statements that need it can fail there"),
                )),
                Obstacle::DatabaseCertificate(why) => found.push(Condition::DatabaseCertificateInvalid.of(name).warning(
                    format!("the certificate of the database of {name} is not valid"),
                    why,
                    format!("renew the certificate, correct its key file, or correct the clock of \
                         {name}; clients that verify an invalid certificate cannot connect, and \
                         the server may not start with a bad key file"),
                )),
                _ => {}
            }
        }
    }
}

fn ports(view: &LeaderView, member: &Member, found: &mut Vec<Warning>) {
    let name = &member.name;
    let mut sources: BTreeMap<(u16, usize), Vec<String>> = BTreeMap::new();
    for it in unreached(view, name) {
        sources.entry((it.port, it.network)).or_default().push(it.source.to_string());
    }
    for ((port, network), mut sources) in sources {
        sources.dedup();
        let kind = match (port == member.ports.database, member.database_less()) {
            (true, false) => "database",
            (true, true) => "arbiter",
            (false, _) => "replication",
        };
        let (host, number, sources) =
            (&member.paths[network].host, network + 1, sources.join(", "));
        found.push(Condition::PortUnreachable.of_part(name, format_args!("{port}/{number}")).warning(
            format!("the {kind} port {port} of {name} is unreachable on network {number}"),
            format!("new connections from {sources} to {host} fail on this port, although the agent answers there"),
            format!("open port {port} in the firewalls between them, and check the listen addresses of {name}"),
        ));
    }
}
