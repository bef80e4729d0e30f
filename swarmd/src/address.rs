//! Parses and chooses the addresses of a node: where its manager listens, which address it
//! advertises to other nodes, and the data path addresses, which carry the traffic of containers.
//! The parameter `machine` lists the addresses of this machine with their interfaces.
//! Texts come from requests, in which an empty one means that the user has not set the option.

pub(crate) mod advertise;
pub(crate) mod change;
pub(crate) mod closed_ports;
pub(crate) mod former;
pub(crate) mod interfaces;
pub(crate) mod list;
pub(crate) mod manager_choice;
pub(crate) mod nat;
pub(crate) mod pools;
pub(crate) mod port_probe;
pub(crate) mod readdress;
pub(crate) mod wireguard_port;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use itertools::Itertools as _;

/// Default port for traffic between nodes.
pub const PORT_DEFAULT: u16 = types::network::MANAGER_PORT_DEFAULT;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid {field} {value:?}: use IP, IP:PORT or an interface name")]
    Malformed { field: &'static str, value: String },
    /// Other nodes cannot reach an unspecified address.
    #[error("invalid advertise address {0}: use an address that other nodes can reach")]
    Unspecified(IpAddr),
    /// The advertise address belongs to another machine, or to a gateway that translates addresses.
    #[error(
        "invalid advertise address {address}: it is not an address of this machine; use an interface \
         name or one of {}, or add --data-path-addr if it belongs to a load balancer or NAT",
        describe_choices(.machine)
    )]
    Foreign {
        address: IpAddr,
        /// Addresses of this machine.
        machine: Vec<IpAddr>,
    },
    #[error(
        "invalid data path address {0:?}: it has a port; use an IP address or an interface name, and \
         `init --data-path-port` to select the port of the swarm"
    )]
    DataPathPort(String),
    #[error(
        "invalid data path address {value:?}: {problem}; use an interface name or one of {}",
        describe_choices(.machine)
    )]
    DataPath {
        value: String,
        problem: &'static str,
        /// Addresses of this machine.
        machine: Vec<IpAddr>,
    },
    /// No address was given, and the machine has none or several.
    #[error(
        "could not choose an advertise address, because this machine has {}: use --advertise-addr",
        describe_ambiguity(.0)
    )]
    Ambiguous(Vec<IpAddr>),
}

fn describe_ambiguity(addresses: &[IpAddr]) -> String {
    if addresses.is_empty() {
        return "only loopback addresses".to_owned();
    }
    format!("several ({})", addresses.iter().join(", "))
}

fn describe_choices(addresses: &[IpAddr]) -> String {
    if addresses.is_empty() {
        return "the addresses of this machine, which has none".to_owned();
    }
    addresses.iter().join(", ")
}

/// Name prefixes of the bridges of container engines and virtual machines; the last two are those of
/// this daemon. Other machines cannot reach the addresses of these bridges.
const CONTAINER_BRIDGES: [&str; 10] = [
    "docker",
    "podman",
    "cni",
    "nerdctl",
    "virbr",
    "lxcbr",
    "lxdbr",
    "incusbr",
    "sw-",
    "swarm-mesh",
];

/// An interface and one of its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceAddress {
    pub interface: String,
    pub address: IpAddr,
}

/// Parses a listen address; empty means all addresses.
pub fn parse_listen(text: &str, machine: &[InterfaceAddress]) -> Result<SocketAddr, Error> {
    if text.is_empty() {
        return Ok(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), PORT_DEFAULT));
    }
    parse("listen address", text, PORT_DEFAULT, machine)
}

/// The address on which a node listens if it lists `addresses`. Clients send `0.0.0.0` by
/// default and mean all addresses, but only a socket at `[::]` accepts both families.
pub(crate) fn listen_for(
    addresses: impl IntoIterator<Item = IpAddr>,
    requested: SocketAddr,
) -> SocketAddr {
    if requested.ip().is_unspecified() && addresses.into_iter().any(|address| address.is_ipv6()) {
        return SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), requested.port());
    }
    requested
}

/// Determines the advertise address: the given one, else the listen address if it is specific, else
/// the machine's only address besides those of container bridges. `data_path` contains the data
/// path addresses that the user has given.
pub fn choose_advertise(
    text: &str,
    listen: SocketAddr,
    data_path: &[IpAddr],
    machine: &[InterfaceAddress],
) -> Result<SocketAddr, Error> {
    if !text.is_empty() {
        let address = parse("advertise address", text, listen.port(), machine)?;
        if address.ip().is_unspecified() {
            return Err(Error::Unspecified(address.ip()));
        }
        // By default, the advertise address is also the data path address, which is the source of
        // packets and must therefore belong to this machine.
        if data_path.is_empty() && is_foreign(address.ip(), machine) {
            return Err(Error::Foreign { address: address.ip(), machine: suggested(machine) });
        }
        return Ok(address);
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen);
    }
    // On a dual-stack machine the IPv4 address is advertised, as in Docker's swarm mode.
    let (ipv4, ipv6): (Vec<_>, Vec<_>) = suggested(machine).into_iter().partition(IpAddr::is_ipv4);
    let found = if ipv4.is_empty() { ipv6 } else { ipv4 };
    match found[..] {
        [only] => Ok(SocketAddr::new(only, listen.port())),
        _ => Err(Error::Ambiguous(found)),
    }
}

/// Whether an address belongs to another machine, such as a load balancer or a NAT gateway.
pub(crate) fn is_foreign(address: IpAddr, machine: &[InterfaceAddress]) -> bool {
    let address = address.to_canonical();
    !address.is_loopback() && !machine.iter().any(|entry| entry.address == address)
}

/// Determines the data path addresses from an address or an interface, which contributes its first
/// address of each family. Empty if nothing was given.
///
/// # Errors
/// If the value is not a usable address or interface of this machine, or has a port.
pub fn parse_data_path(text: &str, machine: &[InterfaceAddress]) -> Result<Vec<IpAddr>, Error> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let refused =
        |problem| Error::DataPath { value: text.to_owned(), problem, machine: suggested(machine) };
    let is_interface = |name: &str| machine.iter().any(|entry| entry.interface == name);
    if is_interface(text) {
        let found = first_per_family(addresses_of(text, machine).filter(is_usable));
        if found.is_empty() {
            return Err(refused("the interface has no address that other nodes can reach"));
        }
        return Ok(found);
    }
    let is_interface_with_port = text.split_once(':').is_some_and(|(name, _)| is_interface(name));
    if is_interface_with_port || text.parse::<SocketAddr>().is_ok() {
        return Err(Error::DataPathPort(text.to_owned()));
    }
    let Some(address) = parse_ip(text) else {
        return Err(refused("it is neither an IP address nor an interface of this machine"));
    };
    if address.is_unspecified() || address.is_multicast() || is_link_local(&address) {
        return Err(refused("other nodes cannot reach it"));
    }
    // A data path address is the source address of outgoing packets, so it must be local.
    if !machine.iter().any(|entry| entry.address == address) {
        return Err(refused("it is not an address of this machine"));
    }
    Ok(vec![address])
}

/// The default data path addresses: the advertise address, and the address of the other family on
/// the same interface, if any. An unspecified address cannot be a source, and yields none.
#[must_use]
pub fn default_data_path(advertised: IpAddr, machine: &[InterfaceAddress]) -> Vec<IpAddr> {
    if advertised.is_unspecified() {
        return Vec::new();
    }
    let own_entry = machine.iter().find(|entry| entry.address == advertised);
    let siblings = own_entry.into_iter().flat_map(|entry| addresses_of(&entry.interface, machine));
    first_per_family(std::iter::once(advertised).chain(siblings.filter(is_usable)))
}

/// The addresses that a node can advertise: the usable ones that are not on a container bridge.
pub(crate) fn suggested(machine: &[InterfaceAddress]) -> Vec<IpAddr> {
    let entries = machine.iter().filter(|entry| !is_container_bridge(&entry.interface));
    entries.map(|entry| entry.address).filter(is_usable).collect()
}

pub(crate) fn addresses_of(
    interface: &str,
    machine: &[InterfaceAddress],
) -> impl Iterator<Item = IpAddr> {
    machine.iter().filter(move |entry| entry.interface == interface).map(|entry| entry.address)
}

/// Whether other nodes can reach the address: it is neither loopback nor link-local.
pub(crate) fn is_usable(ip: &IpAddr) -> bool {
    !ip.is_loopback() && !is_link_local(ip)
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    text.trim_matches(['[', ']']).parse().ok()
}

/// The first address of each family.
fn first_per_family(addresses: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    addresses.unique_by(IpAddr::is_ipv4).collect()
}

/// Parses the address of a manager. It is on another machine, so no interface name is accepted.
pub fn parse_remote(text: &str) -> Result<SocketAddr, Error> {
    let address = parse("remote address", text, PORT_DEFAULT, &[])?;
    if address.ip().is_unspecified() {
        return Err(Error::Unspecified(address.ip()));
    }
    Ok(address)
}

/// Parses `IP` or `INTERFACE`, each with an optional `:PORT`. An interface stands for its first
/// address, preferably an IPv4 one. `field` names the value in errors.
pub(crate) fn parse(
    field: &'static str,
    text: &str,
    default_port: u16,
    machine: &[InterfaceAddress],
) -> Result<SocketAddr, Error> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(address);
    }
    if let Some(ip) = parse_ip(text) {
        return Ok(SocketAddr::new(ip, default_port));
    }
    let malformed = || Error::Malformed { field, value: text.to_owned() };
    let (name, port) = match text.split_once(':') {
        Some((name, port)) => (name, port.parse().map_err(|_| malformed())?),
        None => (text, default_port),
    };
    let addresses: Vec<IpAddr> = addresses_of(name, machine).collect();
    let first_ipv4 = addresses.iter().find(|ip| ip.is_ipv4());
    let first = first_ipv4.or(addresses.first()).ok_or_else(malformed)?;
    Ok(SocketAddr::new(*first, port))
}

fn is_container_bridge(interface: &str) -> bool {
    // Docker names the bridge of a network `br-` and 12 hexadecimal digits.
    let is_network_id =
        |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    CONTAINER_BRIDGES.iter().any(|prefix| interface.starts_with(prefix))
        || interface.strip_prefix("br-").is_some_and(is_network_id)
}

pub(crate) fn is_link_local(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn machine(entries: &[(&str, &str)]) -> Vec<InterfaceAddress> {
        let entry = |(interface, address): &(&str, &str)| InterfaceAddress {
            interface: (*interface).to_owned(),
            address: address.parse().unwrap(),
        };
        entries.iter().map(entry).collect()
    }

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn listen_address_is_an_ip_or_interface_with_optional_port() {
        let machine = machine(&[("lo", "127.0.0.1"), ("eth0", "10.0.0.5"), ("eth0", "fd00::5")]);
        let table = [
            ("", "0.0.0.0:2377"),
            ("10.0.0.5", "10.0.0.5:2377"),
            ("10.0.0.5:99", "10.0.0.5:99"),
            ("eth0", "10.0.0.5:2377"),
            ("eth0:99", "10.0.0.5:99"),
            ("::1", "[::1]:2377"),
            ("[::1]:99", "[::1]:99"),
        ];
        for (text, expected) in table {
            assert_eq!(parse_listen(text, &machine), Ok(addr(expected)), "{text}");
        }
        for text in ["nowhere", "eth0:x", "10.0.0.5:99999", "1.2.3"] {
            assert!(matches!(parse_listen(text, &machine), Err(Error::Malformed { .. })), "{text}");
        }
    }

    #[test]
    fn all_addresses_include_the_advertised_family() {
        for (advertise, requested, expected) in [
            ("[fd00::5]:2377", "0.0.0.0:99", "[::]:99"),
            ("[fd00::5]:2377", "10.0.0.5:99", "10.0.0.5:99"),
            ("10.0.0.5:2377", "0.0.0.0:99", "0.0.0.0:99"),
            ("10.0.0.5:2377", "[::]:99", "[::]:99"),
        ] {
            assert_eq!(listen_for([addr(advertise).ip()], addr(requested)), addr(expected));
        }
    }

    #[test]
    fn advertise_address_is_given_or_the_only_usable_one() {
        // All cases except the last one are without data path addresses.
        let choose = |text, listen, machine: &[_]| choose_advertise(text, listen, &[], machine);
        let any = addr("0.0.0.0:2377");
        let one_ipv4 = machine(&[("lo", "127.0.0.1"), ("eth0", "10.0.0.5"), ("eth0", "fe80::1")]);
        let two_ipv4 =
            machine(&[("eth0", "10.0.0.5"), ("sw-b2f1", "172.17.0.1"), ("eth1", "10.1.0.5")]);
        let only_ipv6 = machine(&[("eth0", "fd00::5"), ("eth0", "fe80::1")]);
        let docker = machine(&[
            ("br-lan", "10.0.0.5"),
            ("docker0", "172.17.0.1"),
            ("br-0a1b2c3d4e5f", "172.18.0.1"),
        ]);
        assert_eq!(choose("", any, &docker), Ok(addr("10.0.0.5:2377")));
        assert_eq!(choose("", any, &one_ipv4), Ok(addr("10.0.0.5:2377")));
        assert_eq!(choose("", any, &only_ipv6), Ok(addr("[fd00::5]:2377")));
        assert_eq!(choose("", addr("10.1.0.5:7"), &two_ipv4), Ok(addr("10.1.0.5:7")));
        assert_eq!(choose("eth1", any, &two_ipv4), Ok(addr("10.1.0.5:2377")));
        assert_eq!(choose("10.1.0.5:5", any, &two_ipv4), Ok(addr("10.1.0.5:5")));
        assert_eq!(choose("127.0.0.2:5", any, &two_ipv4), Ok(addr("127.0.0.2:5")));
        for (machine, count) in [(&two_ipv4[..], 2), (&[], 0)] {
            let result = choose("", any, machine);
            assert!(matches!(result, Err(Error::Ambiguous(found)) if found.len() == count));
        }
        assert!(matches!(choose("0.0.0.0", any, &one_ipv4), Err(Error::Unspecified(_))));
        let foreign = choose("10.0.0.77", any, &two_ipv4).unwrap_err();
        assert_eq!(
            foreign.to_string(),
            "invalid advertise address 10.0.0.77: it is not an address of this machine; use an \
             interface name or one of 10.0.0.5, 10.1.0.5, or add --data-path-addr if it belongs to a load \
             balancer or NAT"
        );
        let behind_nat = choose_advertise("192.0.2.1", any, &[[10, 0, 0, 5].into()], &two_ipv4);
        assert_eq!(behind_nat, Ok(addr("192.0.2.1:2377")));
    }

    #[test]
    fn data_path_addresses_are_parsed_or_follow_the_advertise_address() {
        let ips = |texts: &[&str]| -> Vec<IpAddr> {
            texts.iter().map(|text| text.parse().unwrap()).collect()
        };
        let machine = machine(&[
            ("lo", "127.0.0.1"),
            ("eth0", "10.0.0.5"),
            ("eth0", "10.0.0.6"),
            ("eth1", "fe80::1"),
            ("eth1", "fd01::5"),
            ("eth1", "10.1.0.5"),
            ("eth2", "fe80::2"),
        ]);
        for (text, expected) in [
            ("", &[][..]),
            ("10.0.0.6", &["10.0.0.6"]),
            ("[fd01::5]", &["fd01::5"]),
            ("eth0", &["10.0.0.5"]),
            ("eth1", &["fd01::5", "10.1.0.5"]),
        ] {
            assert_eq!(parse_data_path(text, &machine), Ok(ips(expected)), "{text}");
        }
        for (text, words) in [
            ("10.0.0.5:4789", "it has a port"),
            ("eth1:4789", "it has a port"),
            ("eth2", "no address that other nodes can reach"),
            ("eth9", "neither an IP address nor an interface"),
            ("10.0.0", "neither an IP address nor an interface"),
            ("10.0.0.7", "it is not an address of this machine"),
            ("0.0.0.0", "other nodes cannot reach it"),
            ("fe80::1", "other nodes cannot reach it"),
        ] {
            let error = parse_data_path(text, &machine).unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
            assert!(error.starts_with("invalid data path address"), "{error}");
        }
        for (advertised, expected) in [
            ("10.0.0.6", &["10.0.0.6"][..]),
            ("10.1.0.5", &["10.1.0.5", "fd01::5"]),
            ("fd01::5", &["fd01::5", "10.1.0.5"]),
            ("192.0.2.1", &["192.0.2.1"]),
            ("0.0.0.0", &[]),
        ] {
            let found = default_data_path(advertised.parse().unwrap(), &machine);
            assert_eq!(found, ips(expected), "{advertised}");
        }
    }

    #[test]
    fn remote_addresses_are_validated() {
        assert_eq!(parse_remote("10.0.0.1"), Ok(addr("10.0.0.1:2377")));
        assert_eq!(parse_remote("10.0.0.1:5"), Ok(addr("10.0.0.1:5")));
        assert!(matches!(parse_remote("host.example"), Err(Error::Malformed { .. })));
        assert!(matches!(parse_remote("0.0.0.0:1"), Err(Error::Unspecified(_))));
    }
}
