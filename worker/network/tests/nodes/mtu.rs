//! Networks between nodes whose path MTU is small, or smaller than the MTU of their devices.

use std::net::UdpSocket;

use test_machine::network::{BRIDGE, HUB};
use test_machine::{TIMEOUT, has_namespaces};

use crate::encrypted::TunnelProcesses;
use crate::ingress::{assert_port_is_published, lab_with_published_port};
use crate::lab::{Lab, Namespace, OUTSIDE_HOST, Underlay, WIRE, eventually, ip_shows};

const IPV6_MTU_MIN: u32 = 1280;

/// Also disables segmentation offload, so that packets have their real size.
fn set_mtu(machine: &Namespace, mtu: u32) {
    machine.ip(&format!("link set eth0 mtu {mtu} gso_max_segs 1"));
}

/// 1280 bytes are the MTU of Tailscale. Containers need 1280 bytes for IPv6 themselves, so with the
/// VXLAN headers, the packets between nodes are fragmented.
#[tokio::test]
async fn networks_work_over_the_smallest_mtu_of_ipv6() {
    if !has_namespaces() {
        return;
    }
    for (underlay, encrypted) in
        [(Underlay::Ipv4, true), (Underlay::Ipv6, true), (Underlay::Ipv4, false)]
    {
        let mut lab = Lab::with_nodes(2, underlay);
        for node in &lab.nodes {
            set_mtu(&node.namespace, IPV6_MTU_MIN);
        }
        let web =
            lab.add_overlay_with(&["10.0.1.0/24 fd00:1::/64"], |spec| spec.encrypted = encrypted);
        let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
        let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
        let processes = TunnelProcesses::start(&lab);
        processes.connect_tunnels(&lab).await;
        for address in ["10.0.1.6", "fd00:1::6"] {
            let [client, server] = [on_node_0, on_node_1].map(|position| lab.container(position));
            let reached = client.reaches(server, address.parse().unwrap());
            reached.unwrap_or_else(|error| panic!("{address} {underlay:?} {encrypted}: {error}"));
        }
    }
}

#[tokio::test]
async fn published_ports_work_over_the_smallest_mtu_of_ipv6() {
    if !has_namespaces() {
        return;
    }
    let (lab, _sandboxes) = lab_with_published_port().await;
    let outside = Namespace::new();
    lab.connect_host(&outside, OUTSIDE_HOST);
    for mtu in [IPV6_MTU_MIN, 1500] {
        let nodes = lab.nodes.iter().map(|node| &node.namespace);
        for machine in nodes.chain([&outside]) {
            set_mtu(machine, mtu);
        }
        lab.send_table_and_converge().await;
        assert_port_is_published(&lab, &outside);
    }
    // Back at 1500 bytes, the route through the ingress bridge has lost the limit it had at 1280.
    assert!(!ip_shows(&lab.nodes[0].namespace, "route show dev sw-in", "mtu"));
}

#[tokio::test]
async fn mtu_follows_a_router_between_the_nodes() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    // The hub, which connects the nodes, becomes a router between them.
    let router_address = WIRE.address(HUB);
    let hub = lab.wire.hub();
    hub.set("net/ipv4/ip_forward", "1").unwrap();
    // Redirects would make the nodes bypass the router.
    for interface in ["all", BRIDGE] {
        let redirects = format!("net/ipv4/conf/{interface}/send_redirects");
        hub.set(&redirects, "0").unwrap();
    }
    let addresses = [0, 1].map(|node| lab.nodes[node].address());
    let limit_path = |lab: &Lab, mtu: u32| {
        for address in addresses {
            let route = format!("route replace {address} dev {BRIDGE} mtu lock {mtu}");
            lab.wire.hub().ip(&route).unwrap();
        }
    };
    limit_path(&lab, 1450);
    for (node, peer) in [(0, addresses[1]), (1, addresses[0])] {
        let namespace = &lab.nodes[node].namespace;
        namespace.ip(&format!("route add {peer} via {router_address}"));
        lab.stop_daemon(node);
        // With this interval, no periodic check can detect the MTU during the test.
        lab.start_with_pass_period(node, TIMEOUT * 10);
    }
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24")]).await;
    let await_mtu = |container, mtu: &str| {
        eventually(mtu, || {
            ip_shows(lab.container(container), "-o link show eth0", mtu).then_some(())
        });
    };
    // The probes find the path MTU before containers send anything. VXLAN takes 50 bytes of it.
    await_mtu(on_node_0, "mtu 1400");
    await_mtu(on_node_1, "mtu 1400");

    // A later change is detected by any larger packet, here 1420 bytes to the discard port 9.
    limit_path(&lab, 1400);
    let bind = || UdpSocket::bind("0.0.0.0:0").unwrap();
    let socket = lab.nodes[0].namespace.inside(bind);
    socket.send_to(&[0; 1420], (addresses[1], 9)).unwrap();
    await_mtu(on_node_0, "mtu 1350");
    // The other node has not sent a large packet yet. It probes when it next checks its state.
    lab.await_converged(1).await;
    await_mtu(on_node_1, "mtu 1350");
    let address = "10.0.1.6".parse().unwrap();
    lab.container(on_node_0).reaches(lab.container(on_node_1), address).unwrap();
}
