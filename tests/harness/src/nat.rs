//! Routers that translate the address of a node, as at home or in a cloud.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Result;
use test_machine::Namespace;

use crate::Lab;

/// The address of every node behind a router. Different homes really use the same ones.
pub const PRIVATE_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 1, 2));
const ROUTER_ADDRESS: &str = "192.168.1.1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nat {
    /// Only passes replies, and keeps the ports of the node if it can.
    Masquerade,
    /// The same, but with another random port for each destination.
    RandomPorts,
    /// Passes all packets.
    OneToOne,
}

impl Lab {
    /// Puts a router between a node and the others. The router takes over [`crate::Node::address`],
    /// and exists as long as the result, in which a test can act as a client of that home.
    pub fn add_router(&self, index: usize, nat: Nat) -> Result<Namespace> {
        let node = self.node(index);
        let router = Namespace::new()?;
        node.net().ip(&format!("link set eth0 netns {}", router.path()))?;
        for command in [
            format!("addr add {}/24 dev eth0", node.address()),
            "link set eth0 up".to_owned(),
            format!("link add lan type veth peer name eth0 netns {}", node.net().path()),
            format!("addr add {ROUTER_ADDRESS}/24 dev lan"),
            "link set lan up".to_owned(),
        ] {
            router.ip(&command)?;
        }
        node.net().ip(&format!("addr add {PRIVATE_ADDRESS}/24 dev eth0"))?;
        node.net().ip("link set eth0 up")?;
        node.net().ip(&format!("route add default via {ROUTER_ADDRESS}"))?;
        router.inside(|| Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?))?;

        let ports = if nat == Nat::RandomPorts { "fully-random" } else { "" };
        let forwarded = if nat == Nat::OneToOne { "" } else { "tcp dport 22" };
        for command in [
            "add table router".to_owned(),
            "add chain router outgoing { type nat hook postrouting priority 100 ; }".to_owned(),
            "add chain router incoming { type nat hook prerouting priority -100 ; }".to_owned(),
            "add chain router own { type filter hook input priority 0 ; }".to_owned(),
            format!("add rule router outgoing oifname eth0 masquerade {ports}"),
            // A home forwards SSH, so that `node add` reaches the node.
            format!("add rule router incoming iifname eth0 {forwarded} dnat to {PRIVATE_ADDRESS}"),
            "add rule router own iifname eth0 drop".to_owned(),
        ] {
            router.run("nft", &format!("-- {command}"))?;
        }
        Ok(router)
    }
}
