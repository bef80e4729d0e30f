//! Tests with real packets that a joining machine and its manager reach each other's UDP port of
//! WireGuard. Reading rules would miss the firewall of a provider.
//!
//! ```text
//! machine   binds the port, and requests its certificate with a random payload
//! manager   sends the payload to the port of the machine, every 100 ms
//! machine   sends it back to the port of the manager
//! manager   issues the certificate when it has returned, and otherwise refuses after 5 s
//! ```
//!
//! Both send from other ports, so that no firewall takes a probe for the reply to the other one. The
//! manager's tunnel may have the port already, so a raw socket receives what the firewall accepts.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use manager::signer::PortProber;
use proto::ca::PortProbe;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, ipproto, recv, socket_with};
use types::host_check::opening_advice;

use super::{advertise, wireguard_port};
use crate::error::Error;
use crate::state_dir::Settings;

const PROBE_DURATION: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// WireGuard ignores packets that begin with zeros. The rest of a payload is random.
const ZERO_BYTES: usize = 8;
const PAYLOAD_BYTES: usize = 24;
/// Enough for a probe with its headers. Longer packets are cut, and do not match.
const PACKET_BYTES: usize = 256;

/// The port of a joining machine that is to be tested.
pub(crate) struct Target {
    pub(crate) port: u16,
    /// The settings with which the machine will join.
    pub(crate) settings: Settings,
    /// The address at which the machine has reached the manager.
    pub(crate) manager: IpAddr,
}

/// The side of the joining machine.
pub(crate) struct Responder {
    target: Target,
    /// The data path addresses of this machine.
    own: Vec<IpAddr>,
    /// The address to which other nodes send.
    address: IpAddr,
    socket: tokio::net::UdpSocket,
    payload: [u8; PAYLOAD_BYTES],
    has_received: bool,
}

impl Responder {
    /// Fails if another program has the port. `None` if the machine has no address to test.
    pub(crate) async fn bind(target: Target) -> Result<Option<Self>, Error> {
        wireguard_port::require_free(target.port).await?;
        let own = advertise::data_path(&target.settings);
        let like_manager = own.iter().find(|own| own.is_ipv4() == target.manager.is_ipv4());
        let Some(address) = target.settings.public_addr.or(like_manager.copied()) else {
            return Ok(None);
        };
        let failed = |error: io::Error| Error::Tunnels {
            problem: format!("failed to test {}/udp: {error}", target.port),
            remedy: "try again".to_owned(),
        };
        let socket =
            tokio::net::UdpSocket::bind((any_like(address), target.port)).await.map_err(failed)?;
        let mut payload = [0; PAYLOAD_BYTES];
        getrandom::fill(&mut payload[ZERO_BYTES..])
            .map_err(|error| failed(io::Error::other(error.to_string())))?;
        Ok(Some(Self { target, own, address, socket, payload, has_received: false }))
    }

    pub(crate) fn request(&self) -> PortProbe {
        PortProbe { addrs: vec![self.address.to_string()], payload: self.payload.to_vec() }
    }

    /// Returns each probe to its sender. Errors are ignored, because the manager reports the loss.
    pub(crate) async fn respond(&mut self) -> Infallible {
        let mut packet = [0; PACKET_BYTES];
        loop {
            let Ok((length, manager)) = self.socket.recv_from(&mut packet).await else {
                tokio::time::sleep(PROBE_INTERVAL).await;
                continue;
            };
            if packet[..length] == self.payload {
                self.has_received = true;
                let to = SocketAddr::new(manager.ip(), self.target.port);
                let _ =
                    sender(&self.own, to.ip()).and_then(|socket| socket.send_to(&self.payload, to));
            }
        }
    }

    /// The error for a probe that has not returned, if it has never arrived here.
    pub(crate) async fn own_problem(&self) -> Option<Error> {
        if self.has_received {
            return None;
        }
        let Target { port, manager, .. } = self.target;
        Some(Error::Tunnels {
            problem: format!(
                "the swarm encrypts its traffic, but packets to {port}/udp of this machine do not arrive"
            ),
            remedy: format!(
                "{}; all nodes need that port of each other",
                advice(port, manager).await
            ),
        })
    }
}

/// The side of the manager, with its data path addresses.
struct Prober(Vec<IpAddr>);

pub(crate) fn prober(settings: &Settings) -> Arc<dyn PortProber> {
    Arc::new(Prober(advertise::data_path(settings)))
}

#[boxed::future]
impl PortProber for Prober {
    async fn probe(
        &self,
        addresses: Vec<IpAddr>,
        port: u16,
        payload: Vec<u8>,
    ) -> Result<(), String> {
        let is_usable =
            |address: &IpAddr| self.0.iter().any(|own| own.is_ipv4() == address.is_ipv4());
        let Some(machine) = addresses.into_iter().find(is_usable) else { return Ok(()) };
        let own = self.0.clone();
        let exchanging = move || has_returned(&own, SocketAddr::new(machine, port), &payload);
        match background::blocking(exchanging).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!(
                "the swarm encrypts its traffic, but packets to {port}/udp of this manager do not \
                 arrive: {}; all nodes need that port of each other",
                advice(port, machine).await
            )),
            // A manager that cannot test the port, as without raw sockets, has no reason to refuse.
            Err(error) => {
                tracing::warn!(%error, %machine, "failed to test the port of WireGuard");
                Ok(())
            }
        }
    }
}

/// Sends probes until one returns or the time is over. Blocks.
fn has_returned(own: &[IpAddr], machine: SocketAddr, payload: &[u8]) -> io::Result<bool> {
    let family = if machine.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let receiver = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::UDP))?;
    sockopt::set_socket_timeout(&receiver, Timeout::Recv, Some(PROBE_INTERVAL))?;
    let socket = sender(own, machine.ip())?;
    let mut packet = [0; PACKET_BYTES];
    let deadline = Instant::now() + PROBE_DURATION;
    while Instant::now() < deadline {
        // A firewall that drops outgoing packets makes this fail, which is a loss like any other.
        let _ = socket.send_to(payload, machine);
        let next_at = Instant::now() + PROBE_INTERVAL;
        while Instant::now() < next_at {
            let received = recv(&receiver, &mut packet[..], RecvFlags::empty());
            if received.is_ok_and(|(length, _)| packet[..length].ends_with(payload)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// A socket that sends from the address of the tunnel, for which firewalls have their rules.
fn sender(own: &[IpAddr], to: IpAddr) -> io::Result<UdpSocket> {
    let source = own.iter().find(|address| address.is_ipv4() == to.is_ipv4());
    let bound = source.and_then(|source| UdpSocket::bind((*source, 0)).ok());
    bound.map_or_else(|| UdpSocket::bind((any_like(to), 0)), Ok)
}

fn any_like(address: IpAddr) -> IpAddr {
    if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Says how to open the port of this machine for `source`.
async fn advice(port: u16, source: IpAddr) -> String {
    let found = background::blocking(|| worker::closed_ports(&[], worker::Callers::Nodes)).await;
    opening_advice(found.map(|(firewall, _)| firewall), port, &[source])
}
