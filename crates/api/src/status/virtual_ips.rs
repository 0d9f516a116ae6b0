//! Status and warnings of virtual IPs.

use crate::Snapshot;
use sempre_model::{
    Condition, MemberId, Warning,
    virtual_ip::{AddressReport, Fitness, IpNet},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// The state of one virtual IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VirtualIpStatus {
    /// The address with its prefix length.
    pub address: String,
    /// The member that reports the address on its interface. It is null if none does.
    pub holder: Option<MemberId>,
    /// The reachable members that can hold the address.
    pub candidates: Vec<MemberId>,
}

/// The reports of the reachable members.
fn reports(snapshot: &Snapshot, net: IpNet) -> impl Iterator<Item = (&MemberId, &AddressReport)> {
    let heard = snapshot.record.members.keys().filter(move |name| !snapshot.is_silent(name));
    heard.filter_map(move |name| {
        Some((name, snapshot.observation(name)?.virtual_ips.get(&net.addr())?))
    })
}

fn status(snapshot: &Snapshot, net: IpNet) -> VirtualIpStatus {
    let able = reports(snapshot, net)
        .filter(|(_, r)| matches!(r.fitness, Fitness::Ready | Fitness::Isolated));
    VirtualIpStatus {
        address: net.to_string(),
        holder: reports(snapshot, net)
            .find(|(_, report)| report.held)
            .map(|(name, _)| name.clone()),
        candidates: able.map(|(name, _)| name.clone()).collect(),
    }
}

pub(super) fn virtual_ips(snapshot: &Snapshot) -> Vec<VirtualIpStatus> {
    snapshot.record.policy.virtual_ips.iter().map(|net| status(snapshot, net)).collect()
}

pub(super) fn warnings(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    let record = &snapshot.record;
    for net in record.policy.virtual_ips.iter() {
        let VirtualIpStatus { holder, candidates, .. } = status(snapshot, net);
        let excluded = reports(snapshot, net).filter_map(|(name, report)| match &report.fitness {
            Fitness::Excluded(why) => Some(format!("{name}: {why}")),
            _ => None,
        });
        let excluded: Vec<_> = excluded.collect();
        if holder.is_none() {
            let conflict = reports(snapshot, net).find_map(|(_, report)| report.conflict.clone());
            let (why, advice) = match conflict {
                Some(why) => (why, "remove the address from that host, or change `virtual_ips`"),
                None if candidates.is_empty() => (
                    [vec!["no reachable member can hold it".into()], excluded].concat().join("; "),
                    "repair a member on that network, or change `virtual_ips`",
                ),
                None => (
                    "a new holder needs a majority of the members and the end of the last lease"
                        .into(),
                    "wait a few seconds; if this persists, restore the unreachable members",
                ),
            };
            found.push(Condition::VirtualIpUnassigned.of(net.addr()).warning(
                format!("no member is known to hold the virtual IP {net}"),
                why,
                advice,
            ));
        } else if !excluded.is_empty() && excluded.len() + 1 == record.members.len() {
            found.push(Condition::VirtualIpWithoutStandby.of(net.addr()).warning(
                format!("no other member can take over the virtual IP {net}"),
                excluded.join("; "),
                "attach another member with routing to that network",
            ));
        }
        for (name, report) in reports(snapshot, net) {
            match &report.fitness {
                Fitness::Failed(why) => found.push(Condition::VirtualIpFailed.of_part(name, net.addr()).warning(
                    format!("{name} cannot hold the virtual IP {net}"),
                    why,
                    "remove the cause; a missing address helper needs a restart of the agent, as \
                     root or with CAP_NET_ADMIN and CAP_NET_RAW",
                )),
                Fitness::Isolated if report.held && candidates.len() > 1 => found.push(Condition::VirtualIpIsolated.of(net.addr()).warning(
                    format!("clients may not reach the virtual IP {net}"),
                    format!("its holder {name} hears no other member on that network"),
                    "repair the network",
                )),
                _ => {}
            }
        }
        let members = candidates.iter().filter_map(|name| record.member(name));
        let ports: BTreeSet<_> = members.map(|m| (m.ports.read_write, m.ports.read_only)).collect();
        if ports.len() > 1 {
            found.push(Condition::VirtualIpPortsDiffer.of(net.addr()).warning(
                format!("the ports of the virtual IP {net} can change when it moves"),
                "the members have different routing ports",
                "give all members the same `read_write` and `read_only` ports",
            ));
        }
    }
}
