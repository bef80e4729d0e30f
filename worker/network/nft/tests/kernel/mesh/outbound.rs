//! Connections from and to containers behind an outbound bridge, which leads to external networks.
//! Their node is node 1 of the mesh, at 10.0.0.1 (fd00::1). The mesh's client is outside, at
//! 10.0.0.101 (fd00::64), and its task 0 (10.255.0.5) serves port 8080 with the label `task0`.

use swarm_nft::mesh::{Outbound, Subnet};

use super::*;

#[test]
fn containers_have_outbound_access_only() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[0])? else { return Ok(()) };
    let node = &mesh.nodes[0];
    let on_outbound = add_container(node, "outbound", 30)?;
    let on_internal = add_container(node, "internal", 31)?;
    let _outside_server = mesh.client.serve("outside", 7000)?;
    let _inside_server = on_outbound.serve("inside", 80)?;
    let mut ports = published(&[0]);
    let [frontend, _ipv6] = Frontend::published(Protocol::Tcp, 9100);
    let backend = Backend::new([172, 30, 0, 5].into()).with_port(80).local();
    ports.insert(frontend, Service::new([backend]));
    let subnet = |address: &str, prefix_bits| Subnet {
        address: address.parse().expect("an address"),
        prefix_bits,
    };
    let node_bridges = NodeBridges {
        outbound: vec![Outbound {
            source: None,
            masquerades: true,
            bridge: "outbound".to_owned(),
            subnets: vec![subnet("172.30.0.0", 24), subnet("fd30:1e::", 64)],
            isolated: true,
        }],
        internal: vec!["internal".to_owned()],
        overlay_prefix: None,
        ..bridges(1)
    };
    mesh.nats[0].replace(node_bridges, ports)?;
    // Outbound connections have the node's address.
    let outbound = on_outbound.request("10.0.0.101:7000")?;
    assert_eq!((outbound.label.as_str(), outbound.client.ip()), ("outside", node_address(1)));
    assert_eq!(on_outbound.request("[fd00::64]:7000")?.client.ip(), "fd00::1".parse::<IpAddr>()?);
    assert!(on_internal.request("10.0.0.101:7000").is_err(), "an internal bridge has no way out");
    // Published ports keep the address of an outside client, and also work from inside the node.
    let inbound = mesh.client.request("10.0.0.1:9100")?;
    assert_eq!((inbound.label.as_str(), inbound.client.ip()), ("inside", CLIENT.parse()?));
    assert_eq!(on_outbound.request("10.0.0.1:9100")?.label, "inside");
    assert_eq!(mesh.nodes[0].request("127.0.0.1:9100")?.label, "inside");
    assert_eq!(on_outbound.request("10.0.0.1:8080")?.label, "task0");
    // With these routes, only the rules can keep the client from connecting directly.
    mesh.client.ip("route add 172.30.0.0/24 via 10.0.0.1")?;
    mesh.client.ip("route add 10.255.0.0/24 via 10.0.0.1")?;
    for direct in ["172.30.0.5:80", "10.255.0.5:80"] {
        assert!(mesh.client.request(direct).is_err(), "{direct} is not published");
    }
    Ok(())
}

/// Creates a bridge with the settings that `swarm_nft::mesh` requires, and a container on it. For
/// `number` 30 (hex 1e), the container has the addresses 172.30.0.5 and fd30:1e::5.
fn add_container(node: &Namespace, bridge: &str, number: u8) -> Result<Namespace> {
    let namespace = Namespace::new()?;
    let path = namespace.path();
    for arguments in [
        format!("link add {bridge} type bridge nf_call_iptables 0 nf_call_ip6tables 0"),
        format!("link set {bridge} up"),
        format!("addr add 172.{number}.0.1/24 dev {bridge}"),
        format!("addr add fd30:{number:x}::1/64 dev {bridge} nodad"),
        format!("link add v{number} type veth peer name eth0 netns {path}"),
        format!("link set v{number} master {bridge} up"),
    ] {
        node.ip(&arguments)?;
    }
    node.run("bridge", &format!("link set dev v{number} hairpin on"))?;
    node.set(&format!("net/ipv4/conf/{bridge}/route_localnet"), "1")?;
    for arguments in [
        "link set eth0 up".to_owned(),
        format!("addr add 172.{number}.0.5/24 dev eth0"),
        format!("addr add fd30:{number:x}::5/64 dev eth0 nodad"),
        format!("route add default via 172.{number}.0.1"),
        format!("-6 route add default via fd30:{number:x}::1"),
    ] {
        namespace.ip(&arguments)?;
    }
    Ok(namespace)
}
