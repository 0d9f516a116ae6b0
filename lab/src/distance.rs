//! The long-distance links between zones, with delay, jitter and packet loss.
//!
//! Each zone has its own bridge on each network, with a TAP device as its uplink. A thread copies
//! the frames between the uplinks, because not every kernel has netem. It never reorders them.

use anyhow::{Context, Result};
use nix::libc;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{Mode, OFlags},
    ioctl::{Opcode, Updater, ioctl, opcode},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use std::{
    collections::VecDeque,
    ffi::c_int,
    fs::File,
    hash::{BuildHasher, RandomState},
    os::fd::{AsFd, OwnedFd},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// The mean delay in each direction.
const DELAY: Duration = Duration::from_millis(40);
/// The delay of a frame differs from the mean by up to this much.
const JITTER: Duration = Duration::from_millis(10);
/// One frame in this many is lost, in each direction.
const LOSE_ONE_IN: u64 = 100;
/// The most frames in flight from one zone. Further ones are dropped, as by a router.
const QUEUE_MAX: usize = 10_000;
/// The longest wait for a frame, which bounds the time that the thread takes to stop.
const IDLE: Duration = Duration::from_millis(100);
/// The priority of the thread where real-time scheduling is not permitted.
const NICENESS: i32 = -15;

const TUNSETIFF: Opcode = opcode::write::<c_int>(b'T', 202);
/// `IFF_TAP | IFF_NO_PI`: Ethernet frames without a header of the driver.
const TAP_FLAGS: u16 = 0x0002 | 0x1000;

/// `struct ifreq`, with its flags.
#[repr(C)]
struct Request {
    name: [u8; 16],
    flags: u16,
    rest: [u8; 22],
}

#[derive(Debug, Default)]
struct Switches {
    distant: AtomicBool,
    steady_delay_us: AtomicU64,
    stop: AtomicBool,
}

/// Connects the zones until it is dropped. At first they are adjacent: nothing is delayed or lost.
#[derive(Debug)]
pub struct Distance {
    switches: Arc<Switches>,
    thread: Option<JoinHandle<()>>,
}

/// The uplink of one zone on one network, with the frames that are on their way from it.
struct Uplink {
    network: usize,
    device: OwnedFd,
    in_flight: VecDeque<(Instant, Vec<u8>)>,
}

impl Distance {
    /// Creates TAP devices in `namespace`, and connects those of each inner list to each other.
    pub(crate) fn connect(namespace: &Path, networks: Vec<Vec<String>>) -> Result<Self> {
        let namespace = File::open(namespace)?;
        // A device belongs to the namespace of the thread that creates it.
        let created = thread::spawn(move || -> Result<Vec<Uplink>> {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            let mut uplinks = Vec::new();
            for (network, names) in networks.iter().enumerate() {
                for name in names {
                    let device = create_tap(name).context("could not create a TAP device")?;
                    uplinks.push(Uplink { network, device, in_flight: VecDeque::new() });
                }
            }
            Ok(uplinks)
        });
        let uplinks = created.join().ok().context("the creation of the TAP devices panicked")??;
        let switches = Arc::<Switches>::default();
        let shared = Arc::clone(&switches);
        let builder = thread::Builder::new().name("distance".into());
        Ok(Self { switches, thread: Some(builder.spawn(move || forward(uplinks, &shared))?) })
    }

    /// Turns the delay, the jitter and the loss on or off.
    pub fn set_distant(&self, distant: bool) {
        self.switches.distant.store(distant, Relaxed);
    }

    /// Sets a constant round-trip time without loss. It applies while the zones are not distant.
    pub fn set_round_trip(&self, time: Duration) {
        self.switches.steady_delay_us.store(time.as_micros() as u64 / 2, Relaxed);
    }
}

impl Drop for Distance {
    fn drop(&mut self) {
        self.switches.stop.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn create_tap(name: &str) -> Result<OwnedFd> {
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let device = rustix::fs::open("/dev/net/tun", flags, Mode::empty())?;
    let mut request = Request { name: [0; 16], flags: TAP_FLAGS, rest: [0; 22] };
    // The last byte ends the string.
    let room = request.name[..15].get_mut(..name.len()).context("the name is too long")?;
    room.copy_from_slice(name.as_bytes());
    // SAFETY: TUNSETIFF reads and writes one `struct ifreq`, whose size and layout `Request` has.
    unsafe { ioctl(&device, Updater::<TUNSETIFF, Request>::new(&mut request))? };
    Ok(device)
}

fn forward(mut uplinks: Vec<Uplink>, switches: &Switches) {
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS);
    // A wire is not slowed down by a busy machine. Niceness counts only within the lab's session.
    // SAFETY: the call reads only the parameter, and applies to this thread.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_FIFO, &libc::sched_param { sched_priority: 1 })
    };
    let (hasher, mut drawn) = (RandomState::new(), 0_u64);
    let mut random = || {
        drawn += 1;
        hasher.hash_one(drawn)
    };
    let mut frame = [0; 2048];
    while !switches.stop.load(Relaxed) {
        let is_distant = switches.distant.load(Relaxed);
        let steady = Duration::from_micros(switches.steady_delay_us.load(Relaxed));
        for from in 0..uplinks.len() {
            let uplink = &mut uplinks[from];
            while let Ok(length) = rustix::io::read(&uplink.device, &mut frame) {
                let delay = if is_distant { delay(random()) } else { steady };
                let is_lost = is_distant && random().is_multiple_of(LOSE_ONE_IN);
                if !is_lost && uplink.in_flight.len() < QUEUE_MAX {
                    uplink.in_flight.push_back((Instant::now() + delay, frame[..length].to_vec()));
                }
            }
            deliver(&mut uplinks, from);
        }
        let next = uplinks.iter().filter_map(|uplink| Some(uplink.in_flight.front()?.0)).min();
        let wait = next.map_or(IDLE, |due| due.saturating_duration_since(Instant::now()));
        let mut devices: Vec<_> =
            uplinks.iter().map(|uplink| PollFd::new(&uplink.device, PollFlags::IN)).collect();
        let _ = poll(&mut devices, Timespec::try_from(wait).ok().as_ref());
        // A removed device ends each poll at once, and a real-time thread that spins blocks its core.
        if devices.iter().any(|device| device.revents().contains(PollFlags::ERR)) {
            thread::sleep(IDLE);
        }
    }
}

fn delay(random: u64) -> Duration {
    DELAY - JITTER + 2 * JITTER * (random % 1_001) as u32 / 1_000
}

/// Sends the frames that are due to the other zones. A bridge discards those for other hosts.
fn deliver(uplinks: &mut [Uplink], from: usize) {
    let (now, network) = (Instant::now(), uplinks[from].network);
    while uplinks[from].in_flight.front().is_some_and(|(due, _)| *due <= now)
        && let Some((_, frame)) = uplinks[from].in_flight.pop_front()
    {
        for (to, uplink) in uplinks.iter().enumerate() {
            if to != from && uplink.network == network {
                let _ = rustix::io::write(&uplink.device, &frame);
            }
        }
    }
}
