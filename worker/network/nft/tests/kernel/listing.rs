//! Tests that `nft` can print every table, so that operators can read and save the rules of a node.
//! nft 1.0.2 to 1.0.6 (Ubuntu 22.04, Debian 12) abort on some expressions, which rules must avoid.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Result;
use swarm_nft::host_firewall::{BlockPolicy, ClusterPorts, Forwarding, HostFirewall, HostPolicy};
use swarm_nft::mesh::{NodeBridges, NodeNat, Outbound, ReturnPath, Subnet, TaskAddresses};
use swarm_nft::plaintext_guard::{EncryptedNetworks, PlaintextGuard, TunnelDevice, TunnelSender};
use swarm_nft::source_guard::{PortPolicy, Sender, SourceGuard};
use swarm_nft::{Backend, Balancer, Frontend, Protocol, Service, Services};
use test_machine::{has_namespaces, has_package};

use crate::lab::{Namespace, SHUFFLE_SEED};

/// The identifier of a VXLAN network.
const VNI: u32 = 4097;

#[derive(Clone, Copy)]
enum Family {
    V4,
    V6,
}

/// Services of every kind in both families: without backends, single, round-robin and sticky.
/// `frontend` receives the number of the service.
fn services(frontend: impl Fn(u8, Family) -> Frontend, backend_port: Option<u16>) -> Services {
    let mut services = Services::new();
    for family in [Family::V4, Family::V6] {
        let backend = |host_number: u8| {
            let address: IpAddr = match family {
                Family::V4 => [10, 97, 0, host_number].into(),
                Family::V6 => [0xfd97, 0, 0, 0, 0, 0, 0, u16::from(host_number)].into(),
            };
            Backend { port: backend_port, ..Backend::new(address) }
        };
        let with_backends = |count: u8| Service::new((1..=count).map(backend));
        let kinds =
            [with_backends(0), with_backends(1), with_backends(3), with_backends(3).sticky()];
        for (service, number) in kinds.into_iter().zip(0..) {
            services.insert(frontend(number, family), service);
        }
    }
    services
}

fn virtual_ip(number: u8, family: Family) -> IpAddr {
    match family {
        Family::V4 => [10, 96, 0, number].into(),
        Family::V6 => [0xfd96, 0, 0, 0, 0, 0, 0, u16::from(number)].into(),
    }
}

fn virtual_port(number: u8, family: Family) -> Frontend {
    Frontend::port(virtual_ip(number, family), Protocol::Tcp, 80)
}

#[test]
fn nft_lists_the_rules_of_a_task() -> Result<()> {
    if !has_namespaces() || !has_package("nft", "nftables") {
        return Ok(());
    }
    let namespace = Namespace::new()?;
    let mut all_services =
        services(|number, family| Frontend::address(virtual_ip(number, family)), None);
    all_services.extend(services(virtual_port, Some(8080)));
    Balancer::open(namespace.fd(), SHUFFLE_SEED)?.replace(all_services)?;
    namespace.ip("link add ing0 type veth peer name ing1")?;
    let outer = vec!["172.30.0.2".parse()?, "fd30::2".parse()?];
    let task = TaskAddresses {
        all: [vec!["10.0.1.2".parse()?], outer.clone()].concat(),
        outer_interface: Some("ing1".to_owned()),
        outer,
        host_ports: vec![(Protocol::Tcp, 80)],
    };
    let ingress = crate::mesh::ingress(["241.0.0.2".parse()?, "fd41::2".parse()?]);
    ReturnPath::open(namespace.fd())?.install(Some(&ingress), &task)?;
    assert_listed(&namespace, &["table ip swarm-balancer", "table ip6 swarm-balancer"])?;
    // These are the tables of `ReturnPath`.
    assert_listed(&namespace, &["table inet swarm-way-back", "table netdev swarm-way-back"])
}

/// A policy with an IPv4 sender, an IPv6 sender, a router (any address) and an ingress bridge port.
fn port_policy() -> Result<PortPolicy> {
    let sender = |address| Sender {
        port: "sw-0abcdefghij".to_owned(),
        mac: [2, 0x42, 10, 0, 0, 1],
        address,
    };
    let addresses = [Some("10.0.0.1".parse()?), Some("fd00::1".parse()?), None];
    Ok(PortPolicy {
        senders: addresses.map(sender).into(),
        ingress_ports: ["sw-x4096".to_owned()].into(),
    })
}

fn host_policy() -> Result<HostPolicy> {
    let nodes = BTreeSet::from(["192.0.2.1".parse()?, "2001:db8::1".parse()?]);
    let names = |texts: &[&str]| texts.iter().copied().map(str::to_owned).collect();
    let forwarding = Forwarding::Only { from: names(&["eth0"]), bridges: names(&["br0"]) };
    Ok(HostPolicy {
        container_prefix: "sw-".to_owned(),
        named_bridges: names(&["br-own"]),
        gateway_bridges: names(&["sw-out"]),
        answering_bridges: names(&["sw-in"]),
        vxlan_port: 4789,
        vxlan_interfaces: names(&["eth0", "eth1"]),
        vxlan_peers: [(VNI, nodes.clone())].into(),
        vxlan_holders: [(VNI, [([2, 0x42, 10, 0, 0, 5], nodes.clone())].into())].into(),
        cluster_ports: ClusterPorts { tcp: [2377].into(), udp: [7946].into() },
        blocked: Some(BlockPolicy {
            kept_from_nodes: nodes.clone(),
            kept_from_link_local: nodes.clone(),
            nodes: Some(nodes.clone()),
            open_here: Frontend::published(Protocol::Tcp, 80).into(),
            open_elsewhere: nodes
                .iter()
                .map(|node| Frontend::port(*node, Protocol::Udp, 53))
                .collect(),
        }),
        nodes,
        forwarding_v4: forwarding.clone(),
        forwarding_v6: forwarding,
    })
}

#[test]
fn nft_lists_the_rules_of_a_node() -> Result<()> {
    if !has_namespaces() || !has_package("nft", "nftables") {
        return Ok(());
    }
    let namespace = Namespace::new()?;
    let published = |number: u8, family: Family| {
        let [v4, v6] = Frontend::published(Protocol::Udp, 80 + u16::from(number));
        match family {
            Family::V4 => v4,
            Family::V6 => v6,
        }
    };
    let mut port_services = services(published, Some(8080));
    for (frontend, service) in services(virtual_port, Some(8080)) {
        port_services.insert(frontend, Service { interfaces: vec!["eth0".to_owned()], ..service });
    }
    let subnet = |address: &str, prefix_bits| {
        Ok::<_, anyhow::Error>(Subnet { address: address.parse()?, prefix_bits })
    };
    let bridges = NodeBridges {
        ungated_prefix: Some("sw-".to_owned()),
        index: 1,
        ingress: Some("ingress".to_owned()),
        outbound: vec![Outbound {
            source: None,
            bridge: "out".to_owned(),
            subnets: vec![subnet("172.30.0.0", 20)?, subnet("fd30::", 64)?],
            isolated: true,
            masquerades: true,
        }],
        internal: vec!["internal".to_owned()],
        overlay_prefix: None,
    };
    NodeNat::open(namespace.fd(), SHUFFLE_SEED)?.replace(bridges, port_services)?;
    let tunnel_sender: TunnelSender = ([240, 0, 0, 2].into(), [2; 6]);
    PlaintextGuard::open(namespace.fd())?.replace(&EncryptedNetworks {
        networks: BTreeSet::from([VNI, 70_000]),
        port: 4789,
        device: Some(TunnelDevice {
            interface: "wg0".to_owned(),
            senders: [(VNI, BTreeSet::from([tunnel_sender]))].into(),
        }),
    })?;
    SourceGuard::open(namespace.fd())?.replace("sw-", &port_policy()?)?;
    HostFirewall::open(namespace.fd())?.replace(&host_policy()?)?;
    let expected = [
        "table bridge swarm-sources",
        "iifname != \"sw-*\" accept",
        "sw-0abcdefghij",
        "iifname != @ingress-ports accept",
        "table ip swarm-host",
        "table ip6 swarm-host",
        "iifname \"sw-*\" oifname != \"sw-*\" goto containers-out",
        "table ip swarm-mesh",
        "table ip6 swarm-mesh",
        "table inet swarm-sealed", // The table of `PlaintextGuard`.
        "240.0.0.2 . 02:02:02:02:02:02",
    ];
    assert_listed(&namespace, &expected)
}

fn assert_listed(namespace: &Namespace, expected: &[&str]) -> Result<()> {
    let listed = namespace.list_rules()?;
    for text in expected {
        assert!(listed.contains(text), "{text} is missing: {listed}");
    }
    assert!(!listed.contains("invalid"), "nft cannot decode something: {listed}");
    Ok(())
}
