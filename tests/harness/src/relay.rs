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
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketType, ipproto};

use crate::Lab;

const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Relays packets until it is dropped. The nodes then no longer reach each other.
pub struct Relay {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Lab {
    /// Delays the packets between all nodes, and drops some of them.
    pub fn relay(&self, round_trip: Duration, lost_percent: u64) -> Result<Relay> {
        let [hub, _ipv6] = self.outside_addresses();
        let is_over = Arc::default();
        let mut link = self.outside(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "0")?;
            // ETH_P_IP in network byte order.
            let ipv4 = std::num::NonZeroU32::new(0x0800_u16.to_be().into()).map(Protocol::from_raw);
            let raw = Some(ipproto::RAW);
            Ok(Link {
                input: rustix::net::socket(AddressFamily::PACKET, SocketType::DGRAM, ipv4)?,
                output: rustix::net::socket(AddressFamily::INET, SocketType::RAW, raw)?,
                nodes: self.nodes().iter().map(|node| node.address()).collect(),
                delay: round_trip / 2,
                lost_percent,
                random_state: 1,
                is_over: Arc::clone(&is_over),
            })
        })?;
        let thread = Some(std::thread::spawn(move || link.run()));
        let relay = Relay { is_over, thread };
        for node in self.nodes() {
            // Disables segmentation offload, so that the relay sees packets of at most the MTU.
            node.net().ip("link set eth0 gso_max_segs 1")?;
            for other in self.nodes().iter().filter(|other| other.name() != node.name()) {
                let route = format!("route replace {} via {hub}", other.address());
                node.net().ip(&route)?;
            }
        }
        Ok(relay)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(Ok(Err(error))) = self.thread.take().map(JoinHandle::join) {
            eprintln!("the relay has failed: {error:#}");
        }
    }
}

/// The state of the relay's thread.
struct Link {
    input: OwnedFd,
    output: OwnedFd,
    nodes: Vec<std::net::IpAddr>,
    delay: Duration,
    lost_percent: u64,
    random_state: u64,
    is_over: Arc<AtomicBool>,
}

impl Link {
    fn run(&mut self) -> Result<()> {
        // The delayed packets, oldest first, each with the time to send it and its destination.
        let mut in_flight: VecDeque<(Instant, Ipv4Addr, Vec<u8>)> = VecDeque::new();
        let mut buffer = vec![0; 1 << 16];
        while !self.is_over.load(Ordering::Relaxed) {
            let now = Instant::now();
            let due_count = in_flight.partition_point(|(due, ..)| *due <= now);
            for (_, to, packet) in in_flight.drain(..due_count) {
                let to = SocketAddrV4::new(to, 0);
                // A packet that is too large is lost, as on a real link.
                let _ = rustix::net::sendto(&self.output, &packet, SendFlags::empty(), &to);
            }
            let wait = in_flight.front().map_or(STOP_CHECK_INTERVAL, |(due, ..)| *due - now);
            let mut ready = [PollFd::new(&self.input, PollFlags::IN)];
            if poll(&mut ready, Some(&wait.min(STOP_CHECK_INTERVAL).try_into()?)).unwrap_or(0) == 0
            {
                continue;
            }
            let (length, _) = rustix::net::recv(&self.input, &mut buffer[..], RecvFlags::empty())?;
            let mut packet = buffer[..length].to_vec();
            // The destination address in the IPv4 header.
            let to = Ipv4Addr::from(<[u8; 4]>::try_from(&packet[16..20])?);
            if self.nodes.contains(&to.into()) && !self.is_lost() {
                complete_checksum(&mut packet);
                in_flight.push_back((Instant::now() + self.delay, to, packet));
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
    // The offset of the checksum in the header of TCP or UDP. Byte 9 is the protocol, 6 or 17.
    let checksum_offset = match header[9] {
        6 => 16,
        17 => 6,
        _ => return,
    };
    let Some(field) = content.get_mut(checksum_offset..checksum_offset + 2) else { return };
    field.fill(0);
    let word = |pair: &[u8]| usize::from(pair[0]) << 8 | usize::from(*pair.get(1).unwrap_or(&0));
    // The sum includes the pseudo-header: both addresses, the protocol and the length.
    let words = header[12..20].chunks(2).chain(content.chunks(2)).map(word);
    let sum = words.sum::<usize>() + usize::from(header[9]) + content.len();
    // The one's complement of the sum. It is never zero, which in UDP means "no checksum".
    let checksum = 0xffff - sum % 0xffff;
    content[checksum_offset..checksum_offset + 2]
        .copy_from_slice(&checksum.to_be_bytes()[size_of::<usize>() - 2..]);
}
