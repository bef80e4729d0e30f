//! Input types: services with their frontends and backends.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::error::{Error, Result};

pub type Services = BTreeMap<Frontend, Service>;

/// Maximum number of map entries that the backends of a service share by weight. (These *slots* are
/// not those of tasks.) More backends are rejected, and finer weights are rounded.
pub const SLOTS_MAX: usize = 4096;
const _: () = assert!(SLOTS_MAX == 4096, "an error message states this number");

/// A transport protocol with ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// The IP protocol number.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{protocol}-{number}")]
pub struct Port {
    pub protocol: Protocol,
    /// 1 to 65535.
    pub number: u16,
}

/// The destination under which clients reach a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frontend {
    /// A virtual IP; for a published port an address of the node, or the unspecified address for
    /// all addresses of a family.
    pub address: IpAddr,
    /// The port; `None` for all protocols and ports, and for ping.
    pub port: Option<Port>,
}

impl Frontend {
    /// A virtual IP with all its ports.
    #[must_use]
    pub fn address(address: IpAddr) -> Self {
        Self { address, port: None }
    }

    /// A port of an address.
    #[must_use]
    pub fn port(address: IpAddr, protocol: Protocol, number: u16) -> Self {
        let port = Some(Port { protocol, number });
        Self { address, port }
    }

    /// A port on all addresses of the node, one frontend per family.
    #[must_use]
    pub fn published(protocol: Protocol, number: u16) -> [Self; 2] {
        [
            Self::port(Ipv4Addr::UNSPECIFIED.into(), protocol, number),
            Self::port(Ipv6Addr::UNSPECIFIED.into(), protocol, number),
        ]
    }

    pub(crate) fn carries_udp(&self) -> bool {
        self.port.is_none_or(|port| port.protocol == Protocol::Udp)
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) if self.address.is_unspecified() => write!(f, "published-{port}"),
            Some(port) => write!(f, "{}-{port}", self.address),
            None => write!(f, "{}", self.address),
        }
    }
}

/// The backends of a frontend, and how one is selected for a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// The backends, in any order and without duplicates.
    pub backends: Vec<Backend>,
    pub affinity: Affinity,
    /// Uses only backends on this node while there are any.
    pub prefers_local: bool,
    /// Interfaces on which connections are accepted; empty for all. Local processes cannot use a
    /// port that is limited to interfaces.
    pub interfaces: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backend {
    /// Its address, of the frontend's family.
    pub address: IpAddr,
    /// Its port; `None` for the port of the frontend.
    pub port: Option<u16>,
    /// Its share of new connections, relative to the others. With zero it receives no new
    /// connections, and existing ones continue. Shares are exact if the weights, divided by their
    /// greatest common divisor, add up to at most [`SLOTS_MAX`].
    pub weight: u32,
    /// Whether it is on this node.
    pub is_local: bool,
}

impl Backend {
    /// A remote backend with weight one and the port of the frontend.
    #[must_use]
    pub fn new(address: IpAddr) -> Self {
        Self { address, port: None, weight: 1, is_local: false }
    }

    #[must_use]
    pub fn with_port(self, port: u16) -> Self {
        Self { port: Some(port), ..self }
    }

    #[must_use]
    pub fn with_weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    #[must_use]
    pub fn local(self) -> Self {
        Self { is_local: true, ..self }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Affinity {
    #[default]
    None,
    /// Connections from one source address use the same backend on every node while it exists.
    /// Adding or removing a backend affects few clients.
    SourceAddress,
}

impl Service {
    #[must_use]
    pub fn new(backends: impl IntoIterator<Item = Backend>) -> Self {
        Self { backends: backends.into_iter().collect(), ..Self::default() }
    }

    /// Keeps each client at one backend: see [`Affinity::SourceAddress`].
    #[must_use]
    pub fn sticky(self) -> Self {
        Self { affinity: Affinity::SourceAddress, ..self }
    }

    /// Whether this address is a backend, regardless of its weight.
    pub(crate) fn has_backend(&self, address: IpAddr) -> bool {
        self.backends.iter().any(|backend| backend.address == address)
    }

    /// Backends that receive new connections.
    pub(crate) fn serving(&self) -> Vec<&Backend> {
        let weighted = || self.backends.iter().filter(|backend| backend.weight > 0);
        let only_local = self.prefers_local && weighted().any(|backend| backend.is_local);
        weighted().filter(|backend| backend.is_local || !only_local).collect()
    }

    /// Checks for values that the kernel cannot represent.
    pub(crate) fn check(&self, frontend: &Frontend) -> Result<()> {
        const VALID_PORTS: &str = "a port is 1 to 65535";
        let invalid = |field, value: String, allowed| Err(Error::Invalid { field, value, allowed });
        if frontend.port.is_some_and(|port| port.number == 0) {
            return invalid("port of a frontend", "0".to_owned(), VALID_PORTS);
        }
        if self.backends.len() > SLOTS_MAX {
            let count = self.backends.len().to_string();
            return invalid("number of backends", count, "at most 4096");
        }
        for backend in &self.backends {
            if backend.address.is_ipv4() != frontend.address.is_ipv4() {
                let allowed = "a backend's address is of its frontend's family";
                return invalid("address of a backend", backend.address.to_string(), allowed);
            }
            if backend.port == Some(0) {
                return invalid("port of a backend", "0".to_owned(), VALID_PORTS);
            }
            if frontend.port.is_none() && backend.port.is_some() {
                let allowed = "only a frontend with a port can be given another one";
                return invalid("port of a backend", format!("{:?}", backend.port), allowed);
            }
        }
        for name in &self.interfaces {
            check_interface(name)?;
        }
        Ok(())
    }
}

/// Checks an interface name. It must fit into `IFNAMSIZ` bytes with its terminating zero.
pub(crate) fn check_interface(name: &str) -> Result<()> {
    let fits = (1..libc::IFNAMSIZ).contains(&name.len());
    if fits && !name.contains(['/', '\0', ' ']) {
        return Ok(());
    }
    Err(Error::Invalid {
        field: "name of an interface",
        value: name.to_owned(),
        allowed: "1 to 15 bytes without slash or space",
    })
}
