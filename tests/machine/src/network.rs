//! Networks that connect the machines of a test. They use address ranges that are common in real
//! networks, so that tests notice conflicts with them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use anyhow::Result;

use crate::Namespace;

/// The machine number of the hub, the namespace with the bridge. It ends the addresses of the hub.
pub const HUB: u8 = 254;

pub const BRIDGE: &str = "br0";

/// Last part of the address of the DNS server in [`Subnet::NODES`].
const DNS_SERVER_OCTET: u8 = 2;

/// A network behind the hub of [`Subnet::NODES`], for example an office behind a VPN. It
/// deliberately conflicts with the range that Docker uses by default.
const REMOTE_SUBNET: &str = "172.17.0.0/16";

/// The addresses of a network. A number NN with two digits selects 10.NN.0.0/24 and fdNN::/64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet(u8);

impl Subnet {
    /// The network that connects all nodes: 10.0.0.0/24, as in many offices and clouds, and
    /// fd00::/64.
    pub const NODES: Self = Self(0);

    /// A second network of the nodes: 10.78.0.0/24 and fd78::/64.
    pub const PRIVATE: Self = Self(78);

    /// The IPv4 subnet, such as `10.0.0.0/24`.
    pub fn ipv4_subnet(self) -> String {
        format!("10.{}.0.0/24", self.0)
    }

    /// The IPv4 address of a machine. In [`Self::NODES`], the DNS server has the address that
    /// ends in 2, so machines from number 2 on, except the hub, have the next higher address.
    pub fn address(self, number: u8) -> Ipv4Addr {
        let skips_dns_server = self == Self::NODES && (DNS_SERVER_OCTET..HUB).contains(&number);
        Ipv4Addr::new(10, self.0, 0, if skips_dns_server { number + 1 } else { number })
    }

    /// The IPv6 address of a machine. It always ends in `number`; 0 is the network's own address.
    pub fn address_v6(self, number: u8) -> Ipv6Addr {
        // The IPv6 prefix shows the same digits as the IPv4 subnet: 78 becomes 0x78.
        let digits = u16::from(self.0 / 10) * 0x10 + u16::from(self.0 % 10);
        Ipv6Addr::new(0xfd00 | digits, 0, 0, 0, 0, 0, 0, number.into())
    }

    /// Address of the DNS server in [`Self::NODES`]. The hub has it, but answers no queries.
    pub fn dns_server() -> Ipv4Addr {
        Ipv4Addr::new(10, Self::NODES.0, 0, DNS_SERVER_OCTET)
    }

    /// Configures the addresses of an interface and activates it.
    fn configure(self, machine: &Namespace, interface: &str, number: u8) -> Result<()> {
        let address = self.address(number);
        machine.ip(&format!("addr add {address}/24 dev {interface}"))?;
        // The host may not support IPv6.
        if Path::new("/proc/sys/net/ipv6").exists() {
            // Without duplicate address detection (`nodad`), the address is usable at once.
            let address = self.address_v6(number);
            machine.ip(&format!("addr add {address}/64 dev {interface} nodad"))?;
        }
        machine.ip(&format!("link set {interface} up"))?;
        Ok(())
    }

    /// Adds a route to this network through `gateway`, which must be a neighbor.
    pub fn route(self, machine: &Namespace, gateway: IpAddr) -> Result<()> {
        let subnet = match gateway {
            IpAddr::V4(_) => self.ipv4_subnet(),
            IpAddr::V6(_) => format!("{}/64", self.address_v6(0)),
        };
        machine.ip(&format!("route add {subnet} via {gateway}"))?;
        Ok(())
    }

    /// In [`Self::NODES`], adds the route to 172.17.0.0/16 behind the hub. The kernel removes it
    /// when the interface goes down, so call this again when the interface is back.
    pub fn route_remote(self, machine: &Namespace) -> Result<()> {
        if self == Self::NODES {
            machine.ip(&format!("route replace {REMOTE_SUBNET} via {}", self.address(HUB)))?;
        }
        Ok(())
    }
}

/// Machines that are connected to a bridge.
#[derive(Debug)]
pub struct Network {
    subnet: Subnet,
    hub: Namespace,
}

impl Network {
    /// Creates the network of all nodes.
    pub fn new() -> Result<Self> {
        Self::with_hub(Namespace::new()?, Subnet::NODES)
    }

    /// Creates a network whose bridge is in `hub`. New ports of the bridge forward without delay.
    pub fn with_hub(hub: Namespace, subnet: Subnet) -> Result<Self> {
        hub.ip(&format!("link add {BRIDGE} type bridge forward_delay 0"))?;
        subnet.configure(&hub, BRIDGE, HUB)?;
        if subnet == Subnet::NODES {
            hub.ip(&format!("addr add {}/24 dev {BRIDGE}", Subnet::dns_server()))?;
        }
        Ok(Self { subnet, hub })
    }

    /// The namespace of the bridge. It is a machine outside of the cluster.
    pub fn hub(&self) -> &Namespace {
        &self.hub
    }

    /// Connects a new interface of a machine. `number` starts at 1, and selects its addresses and
    /// the name of the hub's end, such as `v1`.
    pub fn connect(&self, machine: &Namespace, interface: &str, number: u8) -> Result<()> {
        let path = machine.path();
        self.hub.ip(&format!("link add v{number} type veth peer name {interface} netns {path}"))?;
        self.hub.ip(&format!("link set v{number} master {BRIDGE} up"))?;
        self.subnet.configure(machine, interface, number)?;
        self.subnet.route_remote(machine)
    }

    /// Creates a machine whose `eth0` is connected.
    pub fn machine(&self, number: u8) -> Result<Namespace> {
        let machine = Namespace::new()?;
        self.connect(&machine, "eth0", number)?;
        Ok(machine)
    }
}
