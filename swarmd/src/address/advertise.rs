//! Addresses of a node: those that the user has given, completed with those of this machine.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rustix::io::Errno;
use tokio::net::{TcpListener, TcpSocket};

use crate::Error;
use crate::address::list::{self, OwnAddresses};
use crate::address::{self, InterfaceAddress};
use crate::address::{change, interfaces};
use crate::state_dir::Settings;
use crate::state_dir::machine_identity::MachineIdentity;

/// The text that selects the default of an address.
const DEFAULT: &str = "";

/// Connections that wait to be accepted. After an election, all nodes connect at once.
const BACKLOG: u32 = 1024;

/// Addresses of a node, as in a request of the user, where an empty text selects the default.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses {
    /// Listen address: all addresses and port 2377 by default.
    pub(crate) listen: String,
    /// Advertise address: the machine's only address by default.
    pub(crate) advertise: String,
    /// Address or interface for container traffic: the advertise address by default.
    pub(crate) data_path: String,
    pub(crate) own: OwnAddresses,
}

impl Addresses {
    /// Binds the listener of a first manager, and returns it with the settings of the node.
    pub(crate) fn bind(&self) -> Result<(TcpListener, Settings), Error> {
        let machine = machine_addresses()?;
        let data_path = address::parse_data_path(&self.data_path, &machine)?;
        let requested = address::parse_listen(&self.listen, &machine)?;
        let advertise =
            |listen| address::choose_advertise(&self.advertise, listen, &data_path, &machine);
        let listen =
            self.own.listen_for(&self.advertise, advertise(requested)?, requested, &machine);
        let listener = bind_listener(&listen.to_string())?;
        // The kernel chooses the port if 0 was requested.
        let bound = listener.local_addr().unwrap_or(listen);
        let mut settings = only_manager_settings(bound, advertise(bound)?, data_path, &machine);
        if self.own.are_listed(&self.advertise, requested) {
            list::add_own_addresses(&mut settings, &machine);
        }
        Ok((listener, settings))
    }

    /// Returns the settings for a recovery, with the addresses that the user has given. The others
    /// stay as in `old`, or get their defaults if `old` lacks them or comes from another machine.
    pub(crate) fn change(&self, old: Settings, is_other_machine: bool) -> Result<Settings, Error> {
        let is_replaced = |text: &String| !text.is_empty() || is_other_machine;
        let machine = machine_addresses()?;
        let listen = if is_replaced(&self.listen) {
            address::parse_listen(&self.listen, &machine)?
        } else {
            old.listen_addr
                .parse::<SocketAddr>()
                .or_else(|_| address::parse_listen(DEFAULT, &machine))?
        };
        let data_path = if is_replaced(&self.data_path) {
            address::parse_data_path(&self.data_path, &machine)?
        } else {
            old.data_path
        };
        let advertise = if is_replaced(&self.advertise) {
            address::choose_advertise(&self.advertise, listen, &data_path, &machine)?
        } else {
            let stored = old.advertise_addr.parse::<SocketAddr>();
            stored.or_else(|_| address::choose_advertise(DEFAULT, listen, &data_path, &machine))?
        };
        let public_addr = old.public_addr.filter(|public| *public == advertise.ip());
        let keeps_list = !is_replaced(&self.advertise) && self.listen.is_empty();
        Ok(Settings {
            public_addr,
            other_addrs: if keeps_list { old.other_addrs } else { vec![] },
            lists_own_addresses: keeps_list && old.lists_own_addresses,
            ..only_manager_settings(
                address::listen_for([advertise.ip()], listen),
                advertise,
                data_path,
                &machine,
            )
        })
    }
}

/// Settings of the first manager of a new or recovered swarm, which knows only itself as manager.
fn only_manager_settings(
    listen: SocketAddr,
    advertise: SocketAddr,
    data_path: Vec<IpAddr>,
    machine: &[InterfaceAddress],
) -> Settings {
    Settings {
        managers: vec![advertise.to_string()],
        ..settings(listen, advertise, data_path, machine)
    }
}

pub(crate) fn machine_addresses() -> Result<Vec<InterfaceAddress>, Error> {
    interfaces::interface_addresses().map_err(|error| Error::Field {
        field: "advertise address",
        problem: format!("failed to list network interfaces: {error}"),
    })
}

/// Settings of a new node. It knows no managers yet, and no forced recovery of the swarm.
pub(crate) fn settings(
    listen: SocketAddr,
    advertise: SocketAddr,
    data_path: Vec<IpAddr>,
    machine: &[InterfaceAddress],
) -> Settings {
    let interface_of = |address| change::interface_of(address, machine);
    Settings {
        listen_addr: listen.to_string(),
        advertise_addr: advertise.to_string(),
        advertise_interface: interface_of(advertise.ip()),
        data_path_interface: data_path.first().copied().map(interface_of).unwrap_or_default(),
        data_path,
        machine: MachineIdentity::read(),
        ..Settings::default()
    }
}

/// Data path addresses of a node: the advertise address by default.
pub(crate) fn data_path(settings: &Settings) -> Vec<IpAddr> {
    if !settings.data_path.is_empty() {
        return settings.data_path.clone();
    }
    let machine = interfaces::interface_addresses().unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to list network interfaces");
        Vec::new()
    });
    let advertised = settings.advertise_addr.parse::<SocketAddr>();
    advertised
        .map_or_else(|_| Vec::new(), |address| address::default_data_path(address.ip(), &machine))
}

/// TCP port of a node while it is a manager.
pub(crate) fn manager_port(settings: &Settings) -> u16 {
    let listener = settings.listen_addr.parse::<SocketAddr>();
    listener.map_or(address::PORT_DEFAULT, |listener| listener.port())
}

/// Determines the advertise address of a joining node: the given one, else the source address of
/// connections to the manager. Without a route to it, the choice is the same as for a new swarm.
pub(crate) fn advertise_towards(
    text: &str,
    listen: SocketAddr,
    remote: SocketAddr,
    data_path: &[IpAddr],
    machine: &[InterfaceAddress],
) -> Result<SocketAddr, Error> {
    if text.is_empty()
        && listen.ip().is_unspecified()
        && let Ok(ip) = interfaces::source_address(remote)
    {
        return Ok((ip, listen.port()).into());
    }
    Ok(address::choose_advertise(text, listen, data_path, machine)?)
}

/// Binds the listener of a manager.
pub(crate) fn bind_listener(addr: &str) -> Result<TcpListener, Error> {
    let refused = |source| Error::Listen { addr: addr.to_owned(), source };
    let address: SocketAddr =
        addr.parse().map_err(|_| refused(std::io::ErrorKind::InvalidInput.into()))?;
    listen(address).map_err(refused)
}

/// `[::]` means both families, whatever `net.ipv6.bindv6only` says, and IPv4 on a kernel that was
/// started with `ipv6.disable=1`.
fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => match TcpSocket::new_v6() {
            Err(error)
                if Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT)
                    && address.ip().is_unspecified() =>
            {
                return listen((Ipv4Addr::UNSPECIFIED, address.port()).into());
            }
            created => created?,
        },
    };
    if address.is_ipv6() {
        rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
