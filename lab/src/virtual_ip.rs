//! Watches a virtual IP on all hosts, measures its moves, and runs keepalived for comparison.

use crate::{
    engine::Engine,
    rig::{Base, wait_until},
    station::Task,
    topology::{NAMESPACES, Topology},
};
use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::{
    fs::{self, File},
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    os::fd::AsFd,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

/// The virtual IP on network a.
pub const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 1, 200));
/// The read-write port.
pub const PORT: u16 = 6432;
/// The pause between two samples of all hosts.
const SAMPLE_PAUSE: Duration = Duration::from_millis(2);
/// The time that the client gives each connection attempt.
const ATTEMPT: Duration = Duration::from_millis(25);
const DEADLINE: Duration = Duration::from_secs(60);

/// The result of the samples so far.
#[derive(Clone, Debug, Default)]
pub struct Samples {
    /// The hosts that had the address in the last sample.
    pub holders: Vec<String>,
    /// The number of samples.
    pub count: u64,
    /// The number of samples in which two hosts had the address at the same time.
    pub overlaps: u64,
}

/// Asks the kernel of every host for the address, until it is dropped.
#[derive(Debug)]
pub struct Sampler(Arc<Mutex<Samples>>);

fn lock(samples: &Mutex<Samples>) -> MutexGuard<'_, Samples> {
    samples.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Sampler {
    /// Starts sampling.
    pub fn start(topology: &Topology, address: IpAddr) -> Result<Self> {
        let open = |host: &String| {
            Ok((host.clone(), File::open(Path::new(NAMESPACES).join(topology.namespace(host)))?))
        };
        let hosts: Vec<_> = topology.hosts().iter().map(open).collect::<Result<_>>()?;
        let samples = Arc::new(Mutex::new(Samples::default()));
        let shared = Arc::downgrade(&samples);
        // Only a local address can be bound.
        let has = move |namespace: &File| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).is_ok()
                && UdpSocket::bind((address, 0)).is_ok()
        };
        thread::spawn(move || {
            while let Some(samples) = shared.upgrade() {
                let holders: Vec<_> = hosts.iter().filter(|(_, file)| has(file)).collect();
                // The second check excludes a move between the checks of two hosts.
                let overlaps = holders.len() > 1 && has(&holders[0].1);
                let mut samples = lock(&samples);
                samples.holders = holders.iter().map(|(host, _)| host.clone()).collect();
                samples.count += 1;
                samples.overlaps += u64::from(overlaps);
                drop(samples);
                thread::sleep(SAMPLE_PAUSE);
            }
        });
        Ok(Self(samples))
    }

    /// The samples so far.
    pub fn samples(&self) -> Samples {
        lock(&self.0).clone()
    }

    /// Waits until exactly one host has the address and is accepted by `wanted`.
    pub async fn holder(&self, wanted: impl Fn(&str) -> bool) -> Result<String> {
        let mut holder = None;
        wait_until("the expected host alone has the virtual IP", DEADLINE, async || {
            let mut holders = self.samples().holders;
            holder = holders.pop().filter(|host| holders.is_empty() && wanted(host));
            holder.is_some()
        })
        .await?;
        holder.context("no holder")
    }
}

/// The time until the application can open a TCP connection to `address`.
pub async fn time_to_connect(base: &Base, address: SocketAddr) -> Result<Duration> {
    let began = Instant::now();
    let attempts = async move {
        while !matches!(timeout(ATTEMPT, TcpStream::connect(address)).await, Ok(Ok(_))) {
            sleep(SAMPLE_PAUSE).await;
        }
        began.elapsed()
    };
    let connected = base.app.run(async move { Ok(timeout(DEADLINE, attempts).await?) });
    connected.await.with_context(|| format!("{address} does not answer"))
}

/// Three hosts on which keepalived holds [`ADDRESS`] with its default settings.
#[derive(Debug)]
pub struct Keepalived {
    _listeners: Vec<Task<std::io::Result<()>>>,
    /// The hosts.
    pub base: Base,
}

impl Keepalived {
    /// Starts keepalived and a listener on [`PORT`] on each host.
    pub fn start() -> Result<Self> {
        let mut base = Base::new(3, Engine::Postgresql)?;
        let config = base.root.join("keepalived.conf");
        let instance = format!(
            "vrrp_instance lab {{\ninterface net-a\nvirtual_router_id 51\n\
             virtual_ipaddress {{\n{ADDRESS}/24\n}}\n}}\n"
        );
        fs::write(&config, instance)?;
        for host in base.topology.hosts().to_vec() {
            let mut command = base.topology.command(&host, None, "keepalived");
            command.args(["-n", "-l", "-G", "-P", "-f"]).arg(&config);
            command.arg("-p").arg(base.root.join(format!("{host}.pid")));
            command.arg("-r").arg(base.root.join(format!("{host}-vrrp.pid")));
            base.spawn(&host, &format!("{host}.log"), &mut command)?;
        }
        let listeners = base.stations.values().map(|station| station.spawn(listen())).collect();
        Ok(Self { _listeners: listeners, base })
    }
}

async fn listen() -> std::io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    loop {
        listener.accept().await?;
    }
}
