//! Checks new virtual IPs on the members before the policy changes.

use super::Service;
use sempre_api::{ActionError, codes};
use sempre_engine::validate::UNCHANGED;
use sempre_model::{MemberId, Policy, virtual_ip::IpNet};
use sempre_virtual_ip::{Refusal, Request, locate};
use std::{collections::BTreeSet, time::Duration};

/// The peer call that checks an address.
pub const CHECK_ADDRESS: &str = "virtual-ip/check";
/// The longest wait for a member's probe.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl Service {
    /// Checks that this member could hold `net`, and that no host uses the address.
    pub(super) async fn check_address(&self, net: IpNet) -> Result<(), Refusal> {
        locate(net)?;
        if self.virtual_ips.open_ports.is_none() {
            return Err(Refusal::OtherNetwork("routing is disabled".into()));
        }
        // A member answers for an address whose prefix length alone changes.
        let is_known = self.record().policy.virtual_ips.get(net.addr()).is_some();
        self.virtual_ips
            .helper
            .call(if is_known { Request::Ping } else { Request::Probe(net) })
            .await
    }

    async fn check_address_on(&self, member: &MemberId, net: IpNet) -> Result<(), Refusal> {
        if *member == self.host.config.name {
            return self.check_address(net).await;
        }
        let body = serde_json::json!(net).to_string().into();
        let answer = self.host.peers.call(member, CHECK_ADDRESS, body, CHECK_TIMEOUT).await.ok();
        let answer = answer.and_then(|answer| serde_json::from_slice(&answer).ok());
        answer.unwrap_or_else(|| Err(Refusal::Unavailable("it does not answer".into())))
    }

    /// Refuses a new address that is in use or that no member can hold. Returns a note for each
    /// member that cannot hold it.
    pub(super) async fn check_virtual_ips(
        &self,
        next: &Policy,
    ) -> Result<Vec<String>, ActionError> {
        let record = self.record();
        let refused =
            |why: String, next: &str| codes::BAD_POLICY_VALUE.error(UNCHANGED, why).next(next);
        let mut notes = Vec::new();
        let is_new = |net: &IpNet| record.policy.virtual_ips.get(net.addr()) != Some(*net);
        for net in next.virtual_ips.iter().filter(is_new) {
            let (mut ports, mut unable) = (BTreeSet::new(), Vec::new());
            for (name, member) in &record.members {
                match self.check_address_on(name, net).await {
                    Ok(()) => drop(ports.insert((member.ports.read_write, member.ports.read_only))),
                    Err(Refusal::InUse(why)) => {
                        let why = format!("{net} is already in use, as {name} reports: {why}");
                        return Err(refused(why, "Choose an address that no host uses."));
                    }
                    Err(why) => unable.push(format!("{name} cannot hold {net}: {why}")),
                }
            }
            if ports.is_empty() {
                let next = "Choose an address in the members' network, with its prefix length. \
                            Start the agents as root, or with CAP_NET_ADMIN and CAP_NET_RAW.";
                return Err(refused(unable.join("; "), next));
            }
            if ports.len() > 1 {
                let why = format!("the members that can hold {net} have different routing ports");
                return Err(refused(why, "Give them the same `read_write` and `read_only` ports."));
            }
            notes.extend(unable);
        }
        Ok(notes)
    }
}
