//! Network fault injection: links pass, silently drop or randomly lose packets.
//!
//! All faults are rules in the bridges' `forward` hook, so no host loses its carrier, as with a
//! real switch failure. One nftables transaction replaces all rules, so several links are cut
//! simultaneously.

use crate::{shell, topology::Net};
use anyhow::{Result, ensure};
use std::{
    collections::BTreeMap,
    fmt::Write,
    process::Command,
    sync::{Mutex, PoisonError},
};

/// The treatment of packets in one direction of one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    /// All packets pass.
    #[default]
    Pass,
    /// All packets are dropped.
    Drop,
    /// This percentage of packets is dropped at random.
    Lose(u8),
}

/// Both directions of the link of one host on one network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Outgoing packets.
    pub sent: Flow,
    /// Incoming packets.
    pub received: Flow,
}

impl Link {
    /// Nothing passes.
    pub const CUT: Link = Link { sent: Flow::Drop, received: Flow::Drop };
    /// Everything passes.
    pub const WHOLE: Link = Link { sent: Flow::Pass, received: Flow::Pass };
}

/// The state of all links of a topology.
#[derive(Debug)]
pub struct Links {
    switch: String,
    state: Mutex<BTreeMap<(String, Net), Link>>,
}

impl Links {
    /// The links of the bridges in namespace `switch`, initially healthy.
    pub(crate) fn new(switch: String) -> Self {
        Self { switch, state: Mutex::default() }
    }

    /// Changes the named links atomically, and leaves the others unchanged.
    pub fn set<'a>(&self, changes: impl IntoIterator<Item = (&'a str, Net, Link)>) -> Result<()> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        for (host, net, link) in changes {
            for flow in [link.sent, link.received] {
                ensure!(
                    !matches!(flow, Flow::Lose(p) if p > 100),
                    "packet loss cannot exceed 100 %"
                );
            }
            state.insert((host.to_owned(), net), link);
        }
        self.load(&render(&state))
    }

    /// Drops all packets between the hosts of each pair, until the next change of a link.
    pub fn separate(&self, pairs: &[(&str, &str)]) -> Result<()> {
        let mut rules = String::new();
        for (from, to) in pairs.iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            writeln!(
                rules,
                "add rule bridge lab forward iifname \"{from}-*\" oifname \"{to}-*\" drop"
            )?;
        }
        self.load(&rules)
    }

    fn load(&self, rules: &str) -> Result<()> {
        let mut nft = Command::new("ip");
        nft.args(["netns", "exec", &self.switch, "nft", "-f", "-"]);
        shell::run_with_input(&mut nft, rules).map(drop)
    }

    /// Restores all links.
    pub fn restore(&self) -> Result<()> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.set([])
    }
}

/// The whole rule set, as `nft -f` reads it.
fn render(state: &BTreeMap<(String, Net), Link>) -> String {
    let mut rules = String::new();
    for ((host, net), link) in state {
        let port = net.port(host);
        for (direction, flow) in [("iifname", link.sent), ("oifname", link.received)] {
            let _ = match flow {
                Flow::Pass => Ok(()),
                Flow::Drop => writeln!(rules, "{direction} \"{port}\" drop"),
                Flow::Lose(percent) => {
                    writeln!(rules, "{direction} \"{port}\" numgen random mod 100 < {percent} drop")
                }
            };
        }
    }
    format!(
        "add table bridge lab\ndelete table bridge lab\ntable bridge lab {{\nchain forward {{\n\
         type filter hook forward priority 0; policy accept;\n{rules}}}\n}}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_direction_has_its_rule() {
        let link = Link { sent: Flow::Lose(30), received: Flow::Drop };
        let text = render(&BTreeMap::from([(("h1".to_owned(), Net::B), link)]));
        assert!(text.contains("iifname \"h1-b\" numgen random mod 100 < 30 drop\n"), "{text}");
        assert!(text.contains("oifname \"h1-b\" drop\n"), "{text}");
    }
}
