//! Probes and announces an address with ARP (RFC 5227) or neighbour discovery (RFC 4861).

use crate::{Interface, Refusal};
use nix::{
    libc,
    sys::socket::{LinkAddr, MsgFlags, SockaddrLike, bind, sendto},
};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::{
    io::{self, Read},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6},
    os::fd::AsRawFd,
    time::{Duration, Instant},
};

/// The number of probes, in case one is lost.
const PROBES: usize = 2;
/// The wait for an answer to each probe. It delays every move of an address.
const PROBE_WAIT: Duration = Duration::from_millis(40);
/// The start of an ARP request for IPv4 over Ethernet.
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The flag that makes an advertisement replace cached entries.
const OVERRIDE: u8 = 0x20;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

fn open(interface: &Interface, address: IpAddr) -> io::Result<Socket> {
    if address.is_ipv4() {
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
        bind(socket.as_raw_fd(), &broadcast(interface)?)?;
        return Ok(socket);
    }
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.bind_device(Some(interface.name.as_bytes()))?;
    // Receivers discard neighbour discovery with any other hop limit.
    socket.set_multicast_hops_v6(255)?;
    socket.set_multicast_loop_v6(false)?;
    Ok(socket)
}

fn broadcast(interface: &Interface) -> io::Result<LinkAddr> {
    let raw = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: interface.index.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff; 8],
    };
    // SAFETY: the pointer refers to a complete `sockaddr_ll`.
    let address = unsafe { LinkAddr::from_raw((&raw const raw).cast(), None) };
    address.ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

fn send(socket: &Socket, interface: &Interface, address: IpAddr, is_probe: bool) -> io::Result<()> {
    let mac = &interface.mac;
    match address {
        IpAddr::V4(target) => {
            let sender = if is_probe { Ipv4Addr::UNSPECIFIED } else { target };
            let packet = [&ARP_REQUEST[..], mac, &sender.octets(), &[0; 6], &target.octets()];
            let to = broadcast(interface)?;
            sendto(socket.as_raw_fd(), &packet.concat(), &to, MsgFlags::MSG_DONTWAIT)?;
        }
        IpAddr::V6(target) => {
            let solicited = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0)
                | Ipv6Addr::from_bits(target.to_bits() & 0xff_ffff);
            // The option is the link-layer address of the source (1) or of the target (2).
            let (kind, flags, option, to) = match is_probe {
                true => (SOLICITATION, 0, 1, solicited),
                false => (ADVERTISEMENT, OVERRIDE, 2, ALL_NODES),
            };
            let packet =
                [&[kind, 0, 0, 0, flags, 0, 0, 0][..], &target.octets(), &[option, 1], mac];
            let to = SockAddr::from(SocketAddrV6::new(to, 0, 0, interface.index));
            socket.send_to_with_flags(&packet.concat(), &to, libc::MSG_DONTWAIT)?;
        }
    }
    Ok(())
}

/// If `packet` claims `address`, the claimant's hardware address, which may be empty.
fn claimant(packet: &[u8], address: IpAddr) -> Option<&[u8]> {
    match address {
        IpAddr::V4(v4) => (packet.get(14..18)? == v4.octets()).then(|| &packet[8..14]),
        IpAddr::V6(v6) => (packet.get(8..24)? == v6.octets() && packet[0] == ADVERTISEMENT)
            .then(|| packet.get(26..32).unwrap_or_default()),
    }
}

/// Tells the hosts of the network that this interface has `address`.
pub fn announce(interface: &Interface, address: IpAddr) -> io::Result<()> {
    send(&open(interface, address)?, interface, address, false)
}

/// Fails if another host answers for `address`. Returns the socket, because closing a packet socket
/// blocks for tens of milliseconds, which the caller may want to postpone.
pub fn probe(interface: &Interface, address: IpAddr) -> Result<Socket, Refusal> {
    let mut socket = open(interface, address)?;
    socket.set_read_timeout(Some(PROBE_WAIT / 4))?;
    let mut packet = [0; 128];
    for _ in 0..PROBES {
        send(&socket, interface, address, true)?;
        let end = Instant::now() + PROBE_WAIT;
        while Instant::now() < end {
            let Ok(length) = socket.read(&mut packet) else { continue };
            if let Some(mac) = claimant(&packet[..length], address).filter(|m| *m != interface.mac)
            {
                let mac: Vec<_> = mac.iter().map(|byte| format!("{byte:02x}")).collect();
                let why = format!("another host ({}) answers for {address}", mac.join(":"));
                return Err(Refusal::InUse(why));
            }
        }
    }
    Ok(socket)
}
