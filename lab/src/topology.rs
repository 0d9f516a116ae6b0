//! Simulates hosts as network namespaces on two separate networks. Requires root.
//!
//! Host `hN` is `10.77.1.(10+N)` on network a and `10.77.2.(10+N)` on network b; host `app` is
//! `.100` on both. The bridges have their own namespace, so the machine's network is never changed
//! and several topologies can coexist. With zones, each zone has its own pair of bridges.

use crate::{
    distance::Distance,
    links::{Link, Links},
    process,
    shell::ip,
    station::Station,
};
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
};

/// The host of the application.
pub const APP: &str = "app";
/// The zones. The first two have equally many hosts, and the application is in the second.
const ZONES: [&str; 3] = ["east", "west", "north"];
/// Addresses `.11` to `.99` are for database hosts.
const HOSTS_MAX: usize = 80;
/// The prefix of all lab names. The process ID follows, so that leftovers can be identified.
const PREFIX: &str = "sl";
pub(crate) const NAMESPACES: &str = "/run/netns";

/// One of the two networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Net {
    /// 10.77.1.0/24
    A,
    /// 10.77.2.0/24
    B,
}

impl Net {
    /// Both.
    pub const ALL: [Net; 2] = [Net::A, Net::B];

    fn letter(self) -> char {
        match self {
            Net::A => 'a',
            Net::B => 'b',
        }
    }

    fn bridge(self, zone: Option<&str>) -> String {
        format!("br-{}{}", self.letter(), zone.map(|zone| format!("-{zone}")).unwrap_or_default())
    }

    /// The switch's port that `host` is plugged into.
    pub(crate) fn port(self, host: &str) -> String {
        format!("{host}-{}", self.letter())
    }
}

/// Namespaces, bridges and links. Dropping it kills what runs in them and removes them.
#[derive(Debug)]
pub struct Topology {
    name: String,
    hosts: Vec<String>,
    links: Links,
    /// The links between the zones, if there are zones.
    distance: Option<Distance>,
    /// The number of database hosts in each of the first two zones.
    zone_size: usize,
}

impl Topology {
    /// `count` database hosts `h1`, `h2`, ... and host `app`, on both networks.
    pub fn new(count: usize) -> Result<Self> {
        Self::create(count, None)
    }

    /// Like [`Topology::new`], with the hosts in three zones, none of which has a majority.
    pub fn in_zones(count: usize) -> Result<Self> {
        ensure!(count == 3 || count >= 5, "zones need 3 hosts, or 5 or more");
        Self::create(count, Some((count - 1) / 2))
    }

    /// Like [`Topology::new`], with `size` hosts in each of two zones.
    pub fn in_sites(size: usize) -> Result<Self> {
        Self::create(2 * size, Some(size))
    }

    fn create(count: usize, zone_size: Option<usize>) -> Result<Self> {
        ensure!((1..=HOSTS_MAX).contains(&count), "1 to {HOSTS_MAX} hosts, not {count}");
        let name = new_name()?;
        let hosts = (1..=count).map(|n| format!("h{n}")).collect();
        let links = Links::new(format!("{name}-sw"));
        let (has_zones, zone_size) = (zone_size.is_some(), zone_size.unwrap_or(count));
        // Constructed first, so that its drop cleans up after a partial setup.
        let mut topology = Self { name, hosts, links, distance: None, zone_size };
        topology.build(has_zones).context("could not set up the network of the lab")?;
        Ok(topology)
    }

    fn build(&mut self, has_zones: bool) -> Result<()> {
        let switch = self.namespace("sw");
        ip(&format!("netns add {switch}"))?;
        let mut zones = vec![None];
        if has_zones {
            let uplinks = Net::ALL.map(|net| ZONES.map(|zone| net.port(zone)).to_vec());
            self.distance = Some(Distance::connect(&self.namespace_file("sw"), uplinks.into())?);
            zones = ZONES.map(Some).into();
        }
        for (zone, net) in zones.into_iter().flat_map(|zone| Net::ALL.map(|net| (zone, net))) {
            let bridge = net.bridge(zone);
            ip(&format!("-n {switch} link add {bridge} type bridge mcast_snooping 0"))?;
            ip(&format!("-n {switch} link set dev {bridge} up"))?;
            if let Some(zone) = zone {
                ip(&format!("-n {switch} link set dev {} master {bridge} up", net.port(zone)))?;
            }
        }
        for host in self.hosts.iter().map(String::as_str).chain([APP]) {
            let namespace = self.namespace(host);
            ip(&format!("netns add {namespace}"))?;
            ip(&format!("-n {namespace} link set dev lo up"))?;
            for net in Net::ALL {
                let (port, bridge) = (net.port(host), net.bridge(self.zone(host)));
                let inside = format!("net-{}", net.letter());
                let address = self.address(host, net);
                ip(&format!(
                    "-n {switch} link add {port} type veth peer name {inside} netns {namespace}"
                ))?;
                ip(&format!("-n {switch} link set dev {port} master {bridge}"))?;
                ip(&format!("-n {switch} link set dev {port} up"))?;
                ip(&format!("-n {namespace} addr add {address}/24 dev {inside}"))?;
                ip(&format!("-n {namespace} link set dev {inside} up"))?;
            }
        }
        self.links.restore()
    }

    /// Unique among running labs; short enough to be part of paths of Unix sockets.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The database hosts.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// The zone of a host, if there are zones.
    pub fn zone(&self, host: &str) -> Option<&'static str> {
        self.distance.as_ref()?;
        let size = self.zone_size;
        let index = self.hosts.iter().position(|h| h == host).map_or(1, |index| index / size);
        Some(ZONES[index.min(ZONES.len() - 1)])
    }

    /// The database hosts in the zone of `host`, including itself.
    pub fn zone_of(&self, host: &str) -> Vec<String> {
        self.hosts.iter().filter(|other| self.zone(other) == self.zone(host)).cloned().collect()
    }

    /// The links between the zones.
    pub fn distance(&self) -> Result<&Distance> {
        self.distance.as_ref().context("this cluster was started without zones")
    }

    /// The links of all hosts.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// The name of the namespace of a host.
    pub fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.name)
    }

    fn namespace_file(&self, host: &str) -> PathBuf {
        Path::new(NAMESPACES).join(self.namespace(host))
    }

    /// The address of a host on a network.
    pub fn address(&self, host: &str, net: Net) -> IpAddr {
        let last = match self.hosts.iter().position(|h| h == host) {
            Some(index) => 11 + u8::try_from(index).unwrap_or(u8::MAX),
            None => 100,
        };
        Ipv4Addr::new(10, 77, if net == Net::A { 1 } else { 2 }, last).into()
    }

    /// A program that will run on `host`, as `user` (none: root).
    pub fn command(&self, host: &str, user: Option<&str>, program: impl AsRef<Path>) -> Command {
        command_in(&self.namespace(host), user, program.as_ref())
    }

    /// A station that runs the lab's tasks on `host`.
    pub fn station(&self, host: &str) -> Result<Station> {
        Station::open(&self.namespace_file(host))
    }

    /// The processes of a host.
    pub fn processes(&self, host: &str) -> Vec<process::Process> {
        process::in_namespace(&self.namespace_file(host))
    }

    /// Cuts all links of `host` silently.
    pub fn cut(&self, host: &str) -> Result<()> {
        self.links.set(Net::ALL.map(|net| (host, net, Link::CUT)))
    }

    /// Restores all links of `host`.
    pub fn restore(&self, host: &str) -> Result<()> {
        self.links.set(Net::ALL.map(|net| (host, net, Link::WHOLE)))
    }

    /// Simulates a power loss. The links are cut first, so that the kernel cannot send a FIN.
    pub fn power_off(&self, host: &str) -> Result<()> {
        self.cut(host)?;
        process::kill_namespace(&self.namespace_file(host))
    }

    /// Like [`Topology::power_off`]. All links go down together, so that no host sees another one
    /// fail first.
    pub fn power_off_together(&self, hosts: &[String]) -> Result<()> {
        let links = hosts.iter().flat_map(|h| Net::ALL.map(|net| (h.as_str(), net, Link::CUT)));
        self.links.set(links)?;
        hosts.iter().try_for_each(|host| self.power_off(host))
    }

    /// Kills all processes on all hosts.
    pub fn kill_all(&self) {
        for host in self.hosts.iter().map(String::as_str).chain([APP]) {
            if let Err(error) = process::kill_namespace(&self.namespace_file(host)) {
                eprintln!("lab: {error}");
            }
        }
    }
}

impl Drop for Topology {
    fn drop(&mut self) {
        self.kill_all();
        for host in self.hosts.iter().map(String::as_str).chain([APP, "sw"]) {
            if self.namespace_file(host).exists()
                && let Err(error) = ip(&format!("netns del {}", self.namespace(host)))
            {
                eprintln!("lab: {error}");
            }
        }
    }
}

/// Returns an unused name for a namespace, after removing the namespaces of killed labs.
pub(crate) fn new_name() -> Result<String> {
    static COUNTER: AtomicU32 = AtomicU32::new(1);
    ensure!(rustix::process::geteuid().is_root(), "network namespaces need root; run it with sudo");
    sweep();
    let number = COUNTER.fetch_add(1, Ordering::Relaxed);
    Ok(format!("{PREFIX}{}x{number}", std::process::id()))
}

/// A command that runs in `namespace` as `user`, or as root if `user` is `None`.
pub(crate) fn command_in(namespace: &str, user: Option<&str>, program: &Path) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", namespace]);
    if let Some(user) = user {
        command.arg("setpriv");
        command.args([format!("--reuid={user}"), format!("--regid={user}")]);
        command.args(["--init-groups", "--"]);
    }
    command.arg(program);
    // Every user can enter this directory.
    command.current_dir("/");
    command
}

/// Whether a name belongs to a lab whose process has exited.
pub(crate) fn leftover(name: &str) -> bool {
    let Some(rest) = name.strip_prefix(PREFIX) else { return false };
    let Some((pid, rest)) = rest.split_once('x') else { return false };
    rest.split('-').next().is_some_and(|number| number.parse::<u32>().is_ok())
        && pid.parse::<u32>().is_ok_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

/// The files of the namespaces that this process has created.
pub(crate) fn own_namespaces() -> impl Iterator<Item = PathBuf> {
    let prefix = format!("{PREFIX}{}x", std::process::id());
    let entries = fs::read_dir(NAMESPACES).into_iter().flatten().flatten();
    entries
        .filter(move |it| it.file_name().to_string_lossy().starts_with(&prefix))
        .map(|it| it.path())
}

/// Removes the namespaces and disks of killed labs.
fn sweep() {
    // The disks come first, because a process cannot exit while it waits for a frozen one.
    crate::disk::sweep();
    let Ok(entries) = fs::read_dir(NAMESPACES) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if leftover(&name) {
            let _ = process::kill_namespace(&entry.path());
            let _ = ip(&format!("netns del {name}"));
        }
    }
}
