//! Router advertisements, for IPv6 autoconfiguration.

use std::net::{Ipv6Addr, SocketAddrV6, UdpSocket};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::net::{AddressFamily, SocketType, ipproto, netdevice, sendto, sockopt};
use test_machine::Namespace;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Interval between advertisements. Real routers use longer ones.
const ADVERTISE_EVERY: Duration = Duration::from_millis(500);

/// Lifetime of the route and the addresses, in seconds.
const LIFETIME_S: u16 = 1800;

/// Sends one router advertisement on `interface` in the calling thread's network namespace.
///
/// Hosts that accept it use the sender as their default gateway and configure an address in
/// `prefix`, whose length is 64 bits.
pub fn send_router_advertisement(interface: &str, prefix: Ipv6Addr) -> Result<()> {
    let socket = rustix::net::socket(AddressFamily::INET6, SocketType::RAW, Some(ipproto::ICMPV6))
        .context("failed to open a raw ICMPv6 socket")?;
    // Hosts only accept the hop limit 255, which shows that no router has forwarded the packet
    // (RFC 4861, 6.1.2).
    sockopt::set_ipv6_multicast_hops(&socket, 255)?;
    // Any socket can look up the index.
    let lookup = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
    let index = netdevice::name_to_index(&lookup, interface)
        .with_context(|| format!("no interface {interface}"))?;
    let to = SocketAddrV6::new(ALL_NODES, 0, 0, index);
    sendto(&socket, &advertisement(prefix), rustix::net::SendFlags::empty(), &to)
        .with_context(|| format!("failed to send a router advertisement on {interface}"))?;
    Ok(())
}

/// The message (RFC 4861, 4.2) with one prefix option (4.6.2). The kernel fills in the checksum.
fn advertisement(prefix: Ipv6Addr) -> Vec<u8> {
    const ROUTER_ADVERTISEMENT: u8 = 134;
    const HOP_LIMIT: u8 = 64;
    // The type of the option, its length in units of 8 bytes, and the prefix length in bits.
    const PREFIX_OPTION: [u8; 3] = [3, 4, 64];
    const ON_LINK_AND_AUTONOMOUS: u8 = 0xc0;
    // The zeros are the code, two bytes for the checksum, and the flags.
    let mut message = vec![ROUTER_ADVERTISEMENT, 0, 0, 0, HOP_LIMIT, 0];
    message.extend(LIFETIME_S.to_be_bytes());
    // Reachable time and retransmission timer: unspecified.
    message.extend([0; 8]);
    message.extend(PREFIX_OPTION);
    message.push(ON_LINK_AND_AUTONOMOUS);
    // Valid lifetime, preferred lifetime, and four reserved bytes.
    message.extend(u32::from(LIFETIME_S).to_be_bytes());
    message.extend(u32::from(LIFETIME_S).to_be_bytes());
    message.extend([0; 4]);
    message.extend(prefix.octets());
    message
}

/// Sends router advertisements until it is dropped.
#[derive(Debug)]
pub(crate) struct Router {
    /// Dropping this sender ends the thread.
    stop: Option<SyncSender<()>>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Router {
    /// Starts advertising `prefix` on an interface of this network namespace.
    pub(crate) fn start(namespace: &Namespace, interface: &'static str, prefix: Ipv6Addr) -> Self {
        let (stop, stopped) = sync_channel(0);
        let thread = namespace.spawn(move || {
            while stopped.recv_timeout(ADVERTISE_EVERY) == Err(RecvTimeoutError::Timeout) {
                // Fails until duplicate address detection has finished on the interface.
                drop(send_router_advertisement(interface, prefix));
            }
            Ok(())
        });
        Self { stop: Some(stop), thread: Some(thread) }
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}
