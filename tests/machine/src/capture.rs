//! Captures the frames between machines, for assertions or as a pcap file.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::num::NonZeroU32;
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

pub const VXLAN_PORT: u16 = 4789;
pub const WIREGUARD_PORT: u16 = 51_820;

/// Size of the kernel's buffer: several seconds of a test's traffic.
const BUFFER_BYTES: usize = 64 << 20;

/// Maximum frame size with segmentation offload between virtual devices.
const FRAME_BYTES_MAX: usize = 256 << 10;

const STOP_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

const ETH_P_ALL: u16 = 3;
const PCAP_MAGIC: u32 = 0xa1b2_c3d4;
const PCAP_VERSION_2_4: u32 = 2 | (4 << 16);
const LINKTYPE_ETHERNET: u32 = 1;

/// A running capture; it stops when dropped. On a bridge, a frame can be captured twice: when it
/// enters and when it leaves.
pub struct Capture {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    socket: OwnedFd,
    frames: Mutex<Vec<Frame>>,
    should_stop: AtomicBool,
}

#[derive(Clone, Debug)]
pub struct Frame {
    /// Time since the Unix epoch.
    captured_at: Duration,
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
        // A packet socket expects the protocol in network byte order.
        let all_protocols = NonZeroU32::new(ETH_P_ALL.to_be().into()).map(Protocol::from_raw);
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket =
            rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, all_protocols)
                .context("opening a packet socket")?;
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)?;
        let should_stop = AtomicBool::new(false);
        let shared = Arc::new(Shared { socket, frames: Mutex::default(), should_stop });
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
        // The zeros are the unused fields for time zone and accuracy.
        for word in [PCAP_MAGIC, PCAP_VERSION_2_4, 0, 0, snapshot_length, LINKTYPE_ETHERNET] {
            file.write_all(&u32::to_le_bytes(word))?;
        }
        for Frame { captured_at, bytes } in &*self.frames() {
            let length = u32::try_from(bytes.len())?;
            let seconds = u32::try_from(captured_at.as_secs())?;
            // Frames are complete, so the captured length equals the original length.
            for word in [seconds, captured_at.subsec_micros(), length, length] {
                file.write_all(&word.to_le_bytes())?;
            }
            file.write_all(bytes)?;
        }
        Ok(file.flush()?)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.shared.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread does not panic.
            drop(thread.join());
        }
    }
}

impl Shared {
    /// Empties the kernel's buffer whenever frames arrive, until the capture stops.
    fn run(&self) {
        while !self.should_stop.load(Ordering::Relaxed) {
            // An error is ignored: `receive` reads until it fails, and the loop then polls again.
            let _ =
                poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&STOP_CHECK_INTERVAL));
            drop(self.receive()); // Releases the lock on the frames.
        }
    }

    /// Appends the frames that wait in the kernel, and returns all frames.
    #[expect(clippy::disallowed_methods, reason = "frames have timestamps for analysis")]
    fn receive(&self) -> MutexGuard<'_, Vec<Frame>> {
        let mut frames = self.frames.lock();
        let mut buffer = vec![0; FRAME_BYTES_MAX];
        while let Ok((length, _)) =
            rustix::net::recv(&self.socket, &mut buffer[..], RecvFlags::empty())
        {
            let captured_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            frames.push(Frame { captured_at, bytes: buffer[..length].to_vec() });
        }
        frames
    }
}

impl Frame {
    /// Whether the frame contains these bytes.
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
        let is_ipv4 = ethernet[12..] == [0x08, 0x00] && ip.len() >= IP_HEADER_MIN;
        // In the IP header, byte 9 is the protocol, and bytes 12 to 15 are the source address.
        if !is_ipv4 || ip[9] != UDP {
            return None;
        }
        // The UDP header has 8 bytes, of which bytes 2 and 3 are the destination port.
        let (udp, content) = rest.split_first_chunk::<8>()?;
        Some(Datagram {
            from: Ipv4Addr::new(ip[12], ip[13], ip[14], ip[15]),
            port: u16::from_be_bytes([udp[2], udp[3]]),
            content,
        })
    }
}

impl Datagram<'_> {
    /// The VXLAN network identifier (bytes 4 to 6 of the 8-byte header), if this is a VXLAN packet.
    pub fn vni(&self) -> Option<u32> {
        if self.port != VXLAN_PORT {
            return None;
        }
        let header = self.content.get(..8)?;
        Some(u32::from_be_bytes([0, header[4], header[5], header[6]]))
    }
}
