//! The helper's loop. It has one thread and writes no log, so that only the kernel can block it.

use crate::{Interface, Refusal, Request, capabilities, locate, neighbours, netlink};
use ipnet::IpNet;
use nix::{
    sys::signal::{SigSet, Signal},
    unistd::{Gid, Uid},
};
use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, ErrorKind, Write},
    net::IpAddr,
    os::{fd::AsFd, unix::net::UnixStream},
    process::ExitCode,
    time::Duration,
};

/// The first argument of the helper. The IDs of its user and group follow.
pub const SUBCOMMAND: &str = "address-helper";
/// The interval between checks of the deadlines, ms.
const TICK_MS: u64 = 40;
const LIFETIME_MS: u64 = netlink::LIFETIME_S as u64 * 1_000;
/// The interval between restarts of the kernel lifetime, ms.
const REFRESH_MS: u64 = 250;
/// The first delay between announcements, ms. It doubles each time.
const ANNOUNCE_FIRST_MS: u64 = 200;
/// The longest delay between announcements, ms. They correct hosts that missed the earlier ones.
const ANNOUNCE_MAX_MS: u64 = 10_000;

fn now_ms() -> u64 {
    sempre_guard::boot_now().0 / 1_000_000
}

struct Held {
    net: IpNet,
    interface: Interface,
    until: u64,
    refreshed: u64,
    announce_at: u64,
    announce_pause: u64,
}

impl Held {
    /// Restarts the kernel lifetime, unless it would end after the deadline.
    fn refresh(&mut self) -> Result<(), Refusal> {
        self.refreshed = now_ms();
        if self.refreshed + LIFETIME_MS > self.until {
            return Err(Refusal::Late);
        }
        Ok(netlink::add(self.net, self.interface.index)?)
    }

    /// Does what is due. Returns false once the address is removed.
    fn tick(&mut self) -> bool {
        let is_last = now_ms() + LIFETIME_MS + 2 * TICK_MS > self.until;
        if is_last || now_ms() >= self.refreshed + REFRESH_MS {
            // The next request finds an address that has expired.
            let _ = self.refresh();
        }
        let now = now_ms();
        if now + TICK_MS >= self.until {
            return netlink::remove(self.net.addr()).is_err();
        }
        if now >= self.announce_at {
            // Announcements are repeated.
            let _ = neighbours::announce(&self.interface, self.net.addr());
            self.announce_at = now + self.announce_pause;
            self.announce_pause = (2 * self.announce_pause).min(ANNOUNCE_MAX_MS);
        }
        true
    }
}

/// The addresses that the helper holds. Dropping it removes them.
#[derive(Default)]
struct Addresses(BTreeMap<IpAddr, Held>);

impl Drop for Addresses {
    fn drop(&mut self) {
        for address in self.0.keys() {
            // The kernel lifetime ends in any case.
            let _ = netlink::remove(*address);
        }
    }
}

impl Addresses {
    fn handle(&mut self, request: Request) -> Result<(), Refusal> {
        match request {
            Request::Ping => Ok(()),
            Request::Probe(net) => neighbours::probe(&locate(net)?, net.addr()).map(drop),
            Request::Hold { net, until_ms } => self.hold(net, until_ms).inspect_err(|_| {
                let _ = self.remove(net.addr());
            }),
            Request::Remove(address) => self.remove(address),
        }
    }

    fn remove(&mut self, address: IpAddr) -> Result<(), Refusal> {
        self.0.remove(&address);
        Ok(netlink::remove(address)?)
    }

    fn hold(&mut self, net: IpNet, until: u64) -> Result<(), Refusal> {
        let interface = locate(net)?;
        if let Some(held) = self.0.get_mut(&net.addr()).filter(|_| interface.has_address) {
            held.until = until;
            return Ok(());
        }
        self.remove(net.addr())?;
        let _closed_last = neighbours::probe(&interface, net.addr())?;
        let announce_pause = ANNOUNCE_FIRST_MS;
        let mut held = Held { net, interface, until, refreshed: 0, announce_at: 0, announce_pause };
        held.refresh()?;
        if !held.tick() {
            return Err(Refusal::Late);
        }
        self.0.insert(net.addr(), held);
        Ok(())
    }
}

fn serve(user: Uid, group: Gid) -> io::Result<()> {
    // A signal to the whole service must not end the helper before the agent has handed over.
    SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]).thread_block()?;
    capabilities::keep_only_network(user, group)?;
    let mut agent = BufReader::new(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?));
    let (mut addresses, mut line) = (Addresses::default(), Vec::new());
    loop {
        addresses.0.retain(|_, held| held.tick());
        let timeout = (!addresses.0.is_empty()).then_some(Duration::from_millis(TICK_MS));
        agent.get_ref().set_read_timeout(timeout)?;
        match agent.read_until(b'\n', &mut line) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Ok(0) | Err(_) => return Ok(()),
            Ok(_) => {}
        }
        let mut answer = serde_json::to_vec(&addresses.handle(serde_json::from_slice(&line)?))?;
        line.clear();
        answer.push(b'\n');
        if agent.get_mut().write_all(&answer).is_err() {
            return Ok(());
        }
    }
}

/// Runs the helper until the agent closes its standard input. `arguments` follow [`SUBCOMMAND`].
pub fn main(arguments: impl Iterator<Item = String>) -> ExitCode {
    let ids: Vec<u32> = arguments.filter_map(|word| word.parse().ok()).collect();
    let served = match ids[..] {
        [user, group] => serve(user.into(), group.into()),
        _ => Err(io::Error::other("only `sempre run` starts it")),
    };
    served.map(|()| ExitCode::SUCCESS).unwrap_or_else(|error| {
        eprintln!("the address helper failed: {error}");
        ExitCode::FAILURE
    })
}
