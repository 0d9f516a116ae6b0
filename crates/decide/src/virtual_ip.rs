//! The placement rules of a virtual IP. They decide where an address should be. The [`lease`]
//! alone keeps it from being on two hosts.

pub mod lease;

use crate::{LeaderView, Millis};
use sempre_model::{
    MemberId,
    virtual_ip::{Fitness, Place},
};
use std::net::IpAddr;

/// How long a holder may be unreachable or isolated before its address moves, ms. A move ends
/// sessions, and the lease of a lost holder lasts longer than this in any case.
pub const DOUBT_MS: u64 = 1_000;

/// Decides the placement of one address. Every member runs it, so that a new Raft leader knows for
/// how long the holder has been in doubt.
#[derive(Clone, Debug, Default)]
pub struct Placer {
    /// The epoch whose holder is in doubt, and the start of the doubt.
    doubt: Option<(u64, Millis)>,
}

fn fitness<'a>(view: &'a LeaderView, member: &MemberId, address: IpAddr) -> Option<&'a Fitness> {
    view.record.member(member)?;
    Some(&view.observation(member)?.virtual_ips.get(&address)?.fitness)
}

/// The best member for `address`. A standby is preferred, because sessions on its router survive
/// the loss of the primary's host.
pub fn candidate<'a>(view: &'a LeaderView, address: IpAddr) -> Option<&'a MemberId> {
    let ranked = view.record.members.values().filter_map(|member| {
        view.observation(&member.name).filter(|seen| seen.stopping.is_none())?;
        let is_isolated = match fitness(view, &member.name, address)? {
            Fitness::Ready => false,
            Fitness::Isolated => true,
            _ => return None,
        };
        let is_primary = view.record.primary.as_ref() == Some(&member.name);
        let is_second = is_primary != view.record.policy.virtual_ip_follows_primary;
        Some((is_isolated, member.database_less(), is_second, &member.name))
    });
    ranked.min().map(|(.., name)| name)
}

impl Placer {
    /// The move that is due. Call it regularly.
    pub fn decide(&mut self, view: &LeaderView, address: IpAddr) -> Option<Place> {
        let doubt = self.doubt.take();
        let current = view.record.virtual_ips.get(&address);
        let best = candidate(view, address)?;
        let expect = current.map(|placement| placement.epoch);
        let place = |why: String| Some(Place { address, member: best.clone(), expect, why });
        let Some(current) = current else { return place("it is new".into()) };
        let holder = &current.member;
        let is_ready = fitness(view, best, address) == Some(&Fitness::Ready);
        let why = match fitness(view, holder, address) {
            _ if holder == best => return None,
            Some(Fitness::Stopping) => return place(format!("the agent of {holder} stops")),
            Some(Fitness::Excluded(why) | Fitness::Failed(why)) => {
                return place(format!("{holder} cannot hold it: {why}"));
            }
            Some(Fitness::Ready) => {
                let follows = view.record.policy.virtual_ip_follows_primary
                    && view.record.primary.as_ref() == Some(best);
                return place("it follows the primary".into()).filter(|_| follows && is_ready);
            }
            // The whole network may be down.
            Some(Fitness::Isolated) if !is_ready => return None,
            Some(Fitness::Isolated) => format!("{holder} hears no member on that network"),
            None => format!("{holder} is unreachable"),
        };
        let since = doubt.filter(|(epoch, _)| *epoch == current.epoch).map_or(view.now, |d| d.1);
        self.doubt = Some((current.epoch, since));
        place(why).filter(|_| view.now >= since + DOUBT_MS)
    }
}

#[cfg(test)]
mod tests;
