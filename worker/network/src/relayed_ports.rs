//! Host-mode TCP ports for the IPv6 clients that NAT cannot serve: those of servers that only
//! listen on IPv4, and those at `::1`.
//!
//! A relay forwards connections in user space. It hides the client's address and ends with the
//! daemon. Therefore it only replaces NAT while the container is known to listen on IPv4 alone;
//! otherwise it runs beside NAT, for `::1`. The kernel announces no listeners, so they are polled.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nft::Frontend;
use types::TaskId;
use types::network::{Protocol, PublishedPort};

use crate::listeners::listening;
use crate::records::Record;
use crate::relay::{Relay, RelayThread};
use crate::reserved_ports::ReservedPorts;

/// Young containers are polled more often: the pause is their age divided by this, within limits.
const PAUSE_DIVISOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Age after which a container has no timer of its own, and is only polled by other updates.
const STARTING_AGE_MAX: Duration = Duration::from_mins(2);

#[derive(Debug, Default)]
pub(crate) struct RelayedPorts {
    containers: BTreeMap<TaskId, Servers>,
    relays: BTreeMap<Frontend, Relay>,
    /// `None` while there are no relays.
    thread: Option<RelayThread>,
}

/// The listening sockets of a container.
#[derive(Debug)]
struct Servers {
    sockets: Vec<SocketAddr>,
    known_since: Instant,
    poll_at: Instant,
    /// Whether a published port has no server yet.
    is_incomplete: bool,
}

/// Where the relay of a port connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Target {
    server: SocketAddr,
    /// Whether NAT reaches no server, so that all IPv6 clients need the relay.
    is_ipv4_only: bool,
}

impl RelayedPorts {
    /// Starts and stops relays on the reserved sockets. Returns the ports that NAT must leave to
    /// them, and passes failures to `report`.
    pub(crate) fn update(
        &mut self,
        running: &[Arc<Record>],
        reserved: &ReservedPorts,
        mut report: impl FnMut(String),
    ) -> BTreeSet<Frontend> {
        let is_running = |task: &TaskId| running.iter().any(|record| record.sandbox.task == *task);
        self.containers.retain(|task, _| is_running(task));
        let mut wanted: BTreeMap<Frontend, Target> = BTreeMap::new();
        for record in running {
            wanted.extend(self.poll_targets(record, Instant::now()));
        }
        self.relays.retain(|port, relay| {
            wanted.get(port).is_some_and(|target| target.server == relay.server)
        });
        for (port, target) in &wanted {
            if let Err(error) = self.start(*port, target.server, reserved) {
                report(format!("relay of {port}: {error}"));
            }
        }
        if self.relays.is_empty() {
            self.thread = None;
        }
        let replaces_nat = |(port, target): &(Frontend, Target)| {
            target.is_ipv4_only && self.relays.contains_key(port)
        };
        wanted.into_iter().filter(replaces_nat).map(|(port, _)| port).collect()
    }

    /// Time at which [`Self::update`] must look for the servers of starting containers.
    pub(crate) fn update_at(&self) -> Option<Instant> {
        let starting = self.containers.values().filter(|servers| {
            servers.is_incomplete && servers.poll_at < servers.known_since + STARTING_AGE_MAX
        });
        starting.map(|servers| servers.poll_at).min()
    }

    /// Returns the ports of a container that have a server. Reads its sockets again if that is due.
    fn poll_targets(&mut self, record: &Record, now: Instant) -> Vec<(Frontend, Target)> {
        let host_ports = record.sandbox.host_ports.iter();
        let ports: Vec<_> =
            host_ports.filter_map(|port| Some((ipv6_frontend(port)?, port.target_port))).collect();
        if ports.is_empty() {
            return Vec::new();
        }
        let Some(process) = record.process else { return Vec::new() };
        let servers = self.containers.entry(record.sandbox.task).or_insert_with(|| Servers {
            sockets: Vec::new(),
            known_since: now,
            poll_at: now,
            is_incomplete: true,
        });
        if servers.poll_at <= now {
            // A socket stays known until another one listens on its port, so that the connections
            // of a server that stops listening can finish.
            let found = listening(Path::new(&format!("/proc/{}", process.pid)), Protocol::Tcp);
            let is_replaced = |old: &SocketAddr| found.iter().any(|new| new.port() == old.port());
            servers.sockets.retain(|old| !is_replaced(old));
            let is_published =
                |new: &&SocketAddr| ports.iter().any(|(_, target_port)| *target_port == new.port());
            servers.sockets.extend(found.iter().filter(is_published));
            let pause = (now - servers.known_since) / PAUSE_DIVISOR;
            servers.poll_at = now + pause.clamp(PAUSE_MIN, PAUSE_MAX);
        }
        let addresses = record.sandbox.outer_addresses();
        let with_target = |&(frontend, target_port): &(Frontend, u16)| {
            Some((frontend, target(&servers.sockets, &addresses, target_port)?))
        };
        let targets: Vec<_> = ports.iter().filter_map(with_target).collect();
        servers.is_incomplete = targets.len() < ports.len();
        targets
    }

    fn start(
        &mut self,
        port: Frontend,
        server: SocketAddr,
        reserved: &ReservedPorts,
    ) -> io::Result<()> {
        // A port that could not be reserved belongs to another program, or its address is missing.
        let Some(socket) = reserved.socket(&port) else { return Ok(()) };
        if self.relays.contains_key(&port) {
            return Ok(());
        }
        let thread = match &mut self.thread {
            Some(thread) => thread,
            None => self.thread.insert(RelayThread::start()?),
        };
        self.relays.insert(port, thread.listen(socket, server)?);
        Ok(())
    }
}

/// The IPv6 side of a port, if it can have a relay. A port that is limited to an interface gets
/// none, because only the packet filter can enforce that.
fn ipv6_frontend(port: &PublishedPort) -> Option<Frontend> {
    let address = port.host_ip.unwrap_or(Ipv6Addr::UNSPECIFIED.into());
    let is_relayed =
        port.protocol == Protocol::Tcp && address.is_ipv6() && port.interface.is_empty();
    is_relayed.then(|| Frontend::port(address, nft::Protocol::Tcp, port.published_port))
}

/// Selects among the `addresses` of a container one at which a socket listens on the port,
/// preferably IPv4.
fn target(sockets: &[SocketAddr], addresses: &[IpAddr], port: u16) -> Option<Target> {
    let listens = |address: &IpAddr| {
        let wildcard = types::network::unspecified(*address);
        [*address, wildcard].into_iter().any(|ip| sockets.contains(&SocketAddr::new(ip, port)))
    };
    let served: Vec<IpAddr> = addresses.iter().copied().filter(listens).collect();
    let address = served.iter().copied().min_by_key(IpAddr::is_ipv6)?;
    Some(Target {
        server: SocketAddr::new(address, port),
        is_ipv4_only: served.iter().all(IpAddr::is_ipv4),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_replaces_nat_only_without_an_ipv6_server() {
        let addresses: [IpAddr; 2] = ["172.17.0.2", "fd00::2"].map(|text| text.parse().unwrap());
        // The expected result is the server, and whether the container listens on IPv4 only.
        for (sockets, expected) in [
            ("0.0.0.0:80", Some(("172.17.0.2:80", true))),
            ("172.17.0.2:80 [::1]:80", Some(("172.17.0.2:80", true))),
            ("0.0.0.0:80 [::]:80", Some(("172.17.0.2:80", false))),
            ("[::]:80", Some(("[fd00::2]:80", false))),
            ("127.0.0.1:80 0.0.0.0:81", None),
        ] {
            let parsed: Vec<SocketAddr> =
                sockets.split(' ').map(|text| text.parse().unwrap()).collect();
            let expected = expected.map(|(server, is_ipv4_only)| Target {
                server: server.parse().unwrap(),
                is_ipv4_only,
            });
            assert_eq!(target(&parsed, &addresses, 80), expected, "{sockets}");
        }
    }

    #[test]
    fn ports_on_ipv4_or_one_interface_have_no_relay() {
        // An empty address or interface stands for all of them.
        let frontend_on = |address: &str, interface: &str| {
            ipv6_frontend(&PublishedPort {
                host_ip: (!address.is_empty()).then(|| address.parse().unwrap()),
                interface: interface.to_owned(),
                ..PublishedPort::default()
            })
        };
        assert!(frontend_on("", "").is_some());
        assert!(frontend_on("::1", "").is_some());
        for (address, interface) in [("0.0.0.0", ""), ("127.0.0.1", ""), ("", "eth0")] {
            assert_eq!(frontend_on(address, interface), None, "{address} {interface}");
        }
    }
}
