//! A slow and lossy network between the nodes, for kernels without netem.
//!
//! The nodes route their IPv4 packets for each other to the hub (the host outside of the cluster),
//! whose kernel forwards nothing. A thread reads them there, drops some, and delays the others.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketType, ipproto};

use crate::Lab;

const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const PACKET_BYTES_MAX: usize = 1 << 16;
const RANDOM_SEED: u64 = 1;
const ETH_P_IP: u16 = 0x0800;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// Relays packets until it is dropped. The nodes then no longer reach each other.
pub struct Relay {
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Lab {
    /// Delays the packets between all nodes, and drops some of them.
    pub fn relay(&self, round_trip: Duration, lost_percent: u64) -> Result<Relay> {
        let [hub_address, _ipv6] = self.outside_addresses();
        let should_stop = Arc::default();
        let mut link = self.outside(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "0")?;
            // A packet socket expects the protocol in network byte order.
            let ipv4 = std::num::NonZeroU32::new(ETH_P_IP.to_be().into()).map(Protocol::from_raw);
            let raw = Some(ipproto::RAW);
            Ok(Link {
                packet_socket: rustix::net::socket(AddressFamily::PACKET, SocketType::DGRAM, ipv4)?,
                raw_socket: rustix::net::socket(AddressFamily::INET, SocketType::RAW, raw)?,
                node_addresses: self.nodes().iter().map(|node| node.address()).collect(),
                delay: round_trip / 2,
                lost_percent,
                random_state: RANDOM_SEED,
                should_stop: Arc::clone(&should_stop),
            })
        })?;
        let thread = Some(std::thread::spawn(move || link.run()));
        let relay = Relay { should_stop, thread };
        for node in self.nodes() {
            // Disables segmentation offload, so that the relay sees packets of at most the MTU.
            node.net().ip("link set eth0 gso_max_segs 1")?;
            for other in self.nodes().iter().filter(|other| other.name() != node.name()) {
                let route = format!("route replace {} via {hub_address}", other.address());
                node.net().ip(&route)?;
            }
        }
        Ok(relay)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        // A panic of the thread has already printed its message.
        if let Some(Ok(Err(error))) = self.thread.take().map(JoinHandle::join) {
            eprintln!("the relay has failed: {error:#}");
        }
    }
}

/// The state of the relay's thread.
struct Link {
    packet_socket: OwnedFd,
    raw_socket: OwnedFd,
    node_addresses: Vec<std::net::IpAddr>,
    delay: Duration,
    lost_percent: u64,
    random_state: u64,
    should_stop: Arc<AtomicBool>,
}

impl Link {
    fn run(&mut self) -> Result<()> {
        // The delayed packets, oldest first, each with the time to send it and its destination.
        let mut in_flight: VecDeque<(Instant, Ipv4Addr, Vec<u8>)> = VecDeque::new();
        let mut buffer = vec![0; PACKET_BYTES_MAX];
        while !self.should_stop.load(Ordering::Relaxed) {
            let now = Instant::now();
            let due_count = in_flight.partition_point(|(due, ..)| *due <= now);
            for (_, destination, packet) in in_flight.drain(..due_count) {
                let address = SocketAddrV4::new(destination, 0);
                // A packet that cannot be sent, such as one that is too large, counts as lost.
                let _ =
                    rustix::net::sendto(&self.raw_socket, &packet, SendFlags::empty(), &address);
            }
            let until_next = in_flight.front().map_or(Duration::MAX, |(due, ..)| *due - now);
            let timeout = Timespec::try_from(until_next.min(STOP_CHECK_INTERVAL))?;
            let mut ready = [PollFd::new(&self.packet_socket, PollFlags::IN)];
            // An error, such as an interruption by a signal, is treated like the timeout.
            if poll(&mut ready, Some(&timeout)).unwrap_or(0) == 0 {
                continue;
            }
            let (length, _) =
                rustix::net::recv(&self.packet_socket, &mut buffer[..], RecvFlags::empty())?;
            let mut packet = buffer[..length].to_vec();
            // Bytes 16 to 19 of the IPv4 header are the destination address.
            let destination = Ipv4Addr::from(<[u8; 4]>::try_from(&packet[16..20])?);
            if self.node_addresses.contains(&destination.into()) && !self.is_lost() {
                complete_checksum(&mut packet);
                in_flight.push_back((Instant::now() + self.delay, destination, packet));
            }
        }
        Ok(())
    }

    /// Whether to drop the next packet. Xorshift with a fixed seed makes runs repeatable.
    fn is_lost(&mut self) -> bool {
        self.random_state ^= self.random_state << 13;
        self.random_state ^= self.random_state >> 7;
        self.random_state ^= self.random_state << 17;
        self.random_state % 100 < self.lost_percent
    }
}

/// Sets the checksum of TCP or UDP, which the kernel omits between virtual devices.
fn complete_checksum(packet: &mut [u8]) {
    // The low four bits of the first byte are the length of the IP header, in 32-bit words.
    let (header, content) = packet.split_at_mut(usize::from(packet[0] & 0x0f) * 4);
    let protocol = header[9];
    let addresses = &header[12..20];
    let checksum_offset = match protocol {
        TCP => 16,
        UDP => 6,
        _ => return,
    };
    let Some(field) = content.get_mut(checksum_offset..checksum_offset + 2) else { return };
    field.fill(0);
    // An odd last byte is padded with zero.
    let word = |pair: &[u8]| u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]);
    // The sum includes the pseudo-header: both addresses, the protocol and the length.
    let words = addresses.chunks(2).chain(content.chunks(2)).map(word);
    let sum = words.map(usize::from).sum::<usize>() + usize::from(protocol) + content.len();
    // The one's complement of the sum. It is never zero, which in UDP means "no checksum".
    let checksum = u16::try_from(0xffff - sum % 0xffff).expect("it is at most 0xffff");
    content[checksum_offset..checksum_offset + 2].copy_from_slice(&checksum.to_be_bytes());
}
