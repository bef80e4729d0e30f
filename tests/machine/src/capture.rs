//! Captures the frames between machines, for assertions or as a pcap file.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType};

/// UDP port of VXLAN.
pub const VXLAN_PORT: u16 = 4789;

/// UDP port of WireGuard.
pub const WIREGUARD_PORT: u16 = 51_820;

/// Size of the kernel's buffer: several seconds of a test's traffic.
const BUFFER_BYTES: usize = 64 << 20;

/// Maximum frame size with segmentation offload between virtual devices.
const FRAME_BYTES_MAX: usize = 256 << 10;

const STOP_CHECK_INTERVAL_NS: i64 = 20_000_000;

/// A running capture; it stops when dropped. On a bridge, a frame can be captured twice: when it
/// enters and when it leaves.
pub struct Capture {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    socket: OwnedFd,
    frames: Mutex<Vec<Frame>>,
    is_over: AtomicBool,
}

#[derive(Clone, Debug)]
pub struct Frame {
    /// Time since the Unix epoch.
    at: Duration,
    /// The content, starting with the Ethernet header.
    pub bytes: Vec<u8>,
}

/// The outer headers of a UDP datagram over IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram<'a> {
    pub from: Ipv4Addr,
    /// The destination port.
    pub port: u16,
    pub content: &'a [u8],
}

impl Capture {
    /// Starts a capture on all links of the calling thread's network namespace.
    pub fn start() -> Result<Self> {
        // ETH_P_ALL in network byte order.
        let all_protocols =
            std::num::NonZeroU32::new(u32::from(3_u16.to_be())).map(Protocol::from_raw);
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket =
            rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, all_protocols)
                .context("opening a packet socket")?;
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)?;
        let shared =
            Arc::new(Shared { socket, frames: Mutex::default(), is_over: AtomicBool::new(false) });
        let thread = {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || shared.run())
        };
        Ok(Self { shared, thread: Some(thread) })
    }

    /// All frames so far.
    pub fn frames(&self) -> MutexGuard<'_, Vec<Frame>> {
        self.shared.receive()
    }

    /// Number of frames that contain a text.
    pub fn holding(&self, text: &str) -> usize {
        self.frames().iter().filter(|frame| frame.holds(text.as_bytes())).count()
    }

    /// Distinct source addresses of matching datagrams to a port.
    pub fn senders(&self, port: u16, is_match: impl Fn(Datagram<'_>) -> bool) -> Vec<Ipv4Addr> {
        let frames = self.frames();
        let datagrams = frames.iter().filter_map(Frame::datagram);
        let matching = datagrams.filter(|datagram| datagram.port == port && is_match(*datagram));
        let mut senders: Vec<_> = matching.map(|datagram| datagram.from).collect();
        senders.sort_unstable();
        senders.dedup();
        senders
    }

    /// Writes all frames as a pcap file
    /// (<https://datatracker.ietf.org/doc/draft-ietf-opsawg-pcap/>).
    pub fn write(&self, path: &Path) -> Result<()> {
        let file = std::fs::File::create(path).with_context(|| path.display().to_string())?;
        let mut file = std::io::BufWriter::new(file);
        let snapshot_length = u32::try_from(FRAME_BYTES_MAX)?;
        // Magic number, version 2.4, time zone and accuracy, snapshot length, Ethernet.
        for word in [0xa1b2_c3d4, 2 | 4 << 16, 0, 0, snapshot_length, 1] {
            file.write_all(&u32::to_le_bytes(word))?;
        }
        for Frame { at, bytes } in &*self.frames() {
            let length = u32::try_from(bytes.len())?;
            let seconds = u32::try_from(at.as_secs())?;
            for word in [seconds, at.subsec_micros(), length, length] {
                file.write_all(&word.to_le_bytes())?;
            }
            file.write_all(bytes)?;
        }
        Ok(file.flush()?)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread does not panic.
            drop(thread.join());
        }
    }
}

impl Shared {
    /// Empties the kernel's buffer from time to time.
    fn run(&self) {
        while !self.is_over.load(Ordering::Relaxed) {
            let timeout = Timespec { tv_sec: 0, tv_nsec: STOP_CHECK_INTERVAL_NS };
            // An error is ignored: `receive` reads until it fails, and the loop then polls again.
            let _ = poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&timeout));
            drop(self.receive());
        }
    }

    #[expect(clippy::disallowed_methods, reason = "frames have timestamps for analysis")]
    fn receive(&self) -> MutexGuard<'_, Vec<Frame>> {
        let mut frames = self.frames.lock();
        let mut buffer = vec![0; FRAME_BYTES_MAX];
        while let Ok((length, _)) =
            rustix::net::recv(&self.socket, &mut buffer[..], RecvFlags::empty())
        {
            let at = SystemTime::now().duration_since(UNIX_EPOCH);
            frames.push(Frame { at: at.unwrap_or_default(), bytes: buffer[..length].to_vec() });
        }
        frames
    }
}

impl Frame {
    pub fn holds(&self, text: &[u8]) -> bool {
        self.bytes.windows(text.len()).any(|window| window == text)
    }

    /// The UDP datagram in the frame, if it uses IPv4.
    pub fn datagram(&self) -> Option<Datagram<'_>> {
        const UDP: u8 = 17;
        const IP_HEADER_MIN: usize = 20;
        // The Ethernet header has 14 bytes. It ends with the type, which is 0x0800 for IPv4.
        let (ethernet, packet) = self.bytes.split_at_checked(14)?;
        // The low four bits of the first byte are the length of the IP header, in 32-bit words.
        let ip_length = usize::from(packet.first()? & 0x0f) * 4;
        let (ip, rest) = packet.split_at_checked(ip_length)?;
        if ethernet[12..] != [0x08, 0x00] || ip.len() < IP_HEADER_MIN || ip[9] != UDP {
            return None;
        }
        let (udp, content) = rest.split_first_chunk::<8>()?;
        Some(Datagram {
            from: Ipv4Addr::new(ip[12], ip[13], ip[14], ip[15]),
            port: u16::from_be_bytes([udp[2], udp[3]]),
            content,
        })
    }
}

impl Datagram<'_> {
    /// The VXLAN network identifier, if this is a VXLAN packet.
    pub fn vni(&self) -> Option<u32> {
        if self.port != VXLAN_PORT {
            return None;
        }
        let header = self.content.get(..8)?;
        Some(u32::from_be_bytes([0, header[4], header[5], header[6]]))
    }
}
