//! `nft` prints every table, so that operators can read and save the rules of a node with it.
//!
//! nft 1.0.2 to 1.0.6 (Ubuntu 22.04, Debian 12) abort on expressions that newer versions print.

use std::collections::BTreeSet;

use anyhow::Result;
use swarm_nft::host_firewall::{ClusterPorts, Forwarding, HostFirewall, HostPolicy};
use swarm_nft::mesh::{NodeBridges, NodeNat, Outbound, ReplyHook, ReturnPath, Subnet};
use swarm_nft::plaintext_guard::{EncryptedNetworks, PlaintextGuard, TunnelDevice};
use swarm_nft::source_guard::{PortPolicy, Sender, SourceGuard};
use swarm_nft::{Backend, Balancer, Frontend, Protocol, Service, Services};
use test_machine::{has_namespaces, has_program, missing};

use crate::lab::Namespace;

/// Services of every kind in both families: without backends, single, round-robin and sticky.
/// `frontends` receives the number of the service, and whether it is for IPv4.
fn services(frontends: impl Fn(u8, bool) -> Frontend, port: Option<u16>) -> Services {
    let mut services = Services::new();
    for is_ipv4 in [true, false] {
        let backends = |count: u8| {
            (1..=count).map(move |last| Backend {
                port,
                ..Backend::new(if is_ipv4 {
                    [10, 97, 0, last].into()
                } else {
                    [0xfd97, 0, 0, 0, 0, 0, 0, last.into()].into()
                })
            })
        };
        for (number, service) in [
            Service::new(backends(0)),
            Service::new(backends(1)),
            Service::new(backends(3)),
            Service::new(backends(3)).sticky(),
        ]
        .into_iter()
        .enumerate()
        {
            let number = u8::try_from(number).expect("four services");
            services.insert(frontends(number, is_ipv4), service);
        }
    }
    services
}

fn virtual_ip(number: u8, is_ipv4: bool) -> std::net::IpAddr {
    if is_ipv4 {
        [10, 96, 0, number].into()
    } else {
        [0xfd96, 0, 0, 0, 0, 0, 0, number.into()].into()
    }
}

#[test]
fn nft_lists_the_rules_of_a_task() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    if !has_program("nft") {
        missing("needs the nft program (package nftables)");
        return Ok(());
    }
    let namespace = Namespace::new()?;
    let mut all = services(|n, v4| Frontend::address(virtual_ip(n, v4)), None);
    all.extend(services(|n, v4| Frontend::port(virtual_ip(n, v4), Protocol::Tcp, 80), Some(8080)));
    Balancer::open(namespace.fd(), 1)?.replace(all)?;
    namespace.ip("link add ing0 type veth peer name ing1")?;
    let sends_from = ["172.30.0.2".parse()?, "fd30::2".parse()?];
    ReturnPath::open(namespace.fd())?.install("ing0", &sends_from, None, ReplyHook::Egress)?;
    let listed = namespace.list_rules()?;
    for expected in [
        "table ip swarm-balancer",
        "table ip6 swarm-balancer",
        "table inet swarm-way-back",
        "table netdev swarm-way-back",
    ] {
        assert!(listed.contains(expected), "{expected} is missing: {listed}");
    }
    assert!(!listed.contains("invalid"), "{listed}");
    Ok(())
}

/// A policy with an IPv4 sender, an IPv6 sender, a router and an ingress port.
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
    let names = |names: &[&str]| names.iter().copied().map(str::to_owned).collect();
    let forwarding = Forwarding::Only { from: names(&["eth0"]), bridges: names(&["br0"]) };
    Ok(HostPolicy {
        container_prefix: "sw-".to_owned(),
        named_bridges: names(&["br-own"]),
        gateway_bridges: names(&["sw-out"]),
        answering_bridges: names(&["sw-in"]),
        vxlan_port: 4789,
        vxlan_interfaces: names(&["eth0", "eth1"]),
        vxlan_peers: [(4097, nodes.clone())].into(),
        cluster_ports: ClusterPorts { tcp: [2377].into(), udp: [7946].into() },
        nodes,
        forwarding_v4: forwarding.clone(),
        forwarding_v6: forwarding,
    })
}

#[test]
fn nft_lists_the_rules_of_a_node() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    if !has_program("nft") {
        missing("needs the nft program (package nftables)");
        return Ok(());
    }
    let namespace = Namespace::new()?;
    let published = |number: u8, is_ipv4| {
        let [v4, v6] = Frontend::published(Protocol::Udp, 80 + u16::from(number));
        if is_ipv4 { v4 } else { v6 }
    };
    let mut ports = services(published, Some(8080));
    for (frontend, service) in
        services(|n, v4| Frontend::port(virtual_ip(n, v4), Protocol::Tcp, 80), Some(8080))
    {
        let interfaces = vec!["eth0".to_owned()];
        let limited = Service { interfaces, ..service };
        ports.insert(frontend, limited);
    }
    let subnet = |address: &str, prefix_bits| {
        Ok::<_, anyhow::Error>(Subnet { address: address.parse()?, prefix_bits })
    };
    let bridges = NodeBridges {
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
    };
    NodeNat::open(namespace.fd(), 1)?.replace(bridges, ports)?;
    PlaintextGuard::open(namespace.fd())?.replace(&EncryptedNetworks {
        networks: BTreeSet::from([4097, 70_000]),
        port: 4789,
        device: Some(TunnelDevice {
            interface: "wg0".to_owned(),
            senders: [(4097, BTreeSet::from([([240, 0, 0, 2].into(), [2; 6])]))].into(),
        }),
    })?;
    SourceGuard::open(namespace.fd())?.replace("sw-", &port_policy()?)?;
    HostFirewall::open(namespace.fd())?.replace(&host_policy()?)?;
    check_listing(&namespace.list_rules()?);
    Ok(())
}

fn check_listing(listed: &str) {
    for expected in [
        "table bridge swarm-sources",
        "iifname != \"sw-*\" accept",
        "sw-0abcdefghij",
        "iifname != @ingress-ports accept",
        "table ip swarm-host",
        "table ip6 swarm-host",
        "iifname \"sw-*\" oifname != \"sw-*\" goto containers-out",
        "table ip swarm-mesh",
        "table ip6 swarm-mesh",
        "table inet swarm-sealed",
        "240.0.0.2 . 02:02:02:02:02:02",
    ] {
        assert!(listed.contains(expected), "{expected} is missing: {listed}");
    }
    assert!(!listed.contains("invalid"), "{listed}");
}
