//! Overlay networks between nodes: their isolation, virtual IPs, published ports, outbound access.

use std::net::UdpSocket;

use test_machine::{TIMEOUT, has_namespaces};

use crate::lab::{
    Lab, Namespace, OUTSIDE_HOST, PUBLISHED_PORT, TARGET_PORT, Underlay, eventually, ip, ip_shows,
    our_links,
};

/// Connects two containers, and returns the source address that the receiver sees.
pub(crate) fn assert_reaches(lab: &Lab, from: usize, to: usize, ip_text: &str) -> std::net::IpAddr {
    let reached = lab.container(from).reaches(lab.container(to), ip(ip_text));
    reached.unwrap_or_else(|error| panic!("{from} to {to} at {ip_text}: {error}"))
}

#[tokio::test]
async fn overlay_connects_nodes_over_ipv4() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    // One text with two subnets gives each container an address of both families.
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"]);
    let (on_node_0, sandbox) =
        lab.run_task_with_sandbox(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
    let also_on_node_0 = lab.run_task(0, &[(web, "10.0.1.7/24 fd00:1::7/64")]).await;
    assert_eq!(sandbox.own_addresses(), [ip("10.0.1.5"), ip("fd00:1::5")]);
    lab.await_all_converged().await;
    for (from, to, address) in [
        (on_node_0, on_node_1, "10.0.1.6"),
        (on_node_1, on_node_0, "10.0.1.5"),
        (on_node_0, on_node_1, "fd00:1::6"),
        (on_node_1, on_node_0, "fd00:1::5"),
        (on_node_0, also_on_node_0, "10.0.1.7"),
        (also_on_node_0, on_node_0, "fd00:1::5"),
        (also_on_node_0, on_node_1, "10.0.1.6"),
    ] {
        let source = assert_reaches(&lab, from, to, address);
        let subnet_prefix = if ip(address).is_ipv4() { "10.0.1." } else { "fd00:1::" };
        assert!(source.to_string().starts_with(subnet_prefix), "{source}");
    }
    let inside = lab.container(on_node_0);
    // VXLAN takes 50 bytes.
    assert!(ip_shows(inside, "-o link show eth0", "mtu 1450"), "{}", inside.ip("link"));
    assert!(ip_shows(inside, "-o link show eth0", "02:42:0a:00:01:05"), "10.0.1.5 in hexadecimal");
    assert!(ip_shows(inside, "route show default", "dev eth1"), "the way to the outside");
    // The FDB has no default entry (MAC address 0), so nothing is flooded to other nodes.
    let fdb = lab.nodes[0].namespace.run("bridge", "fdb show");
    assert!(!fdb.contains("00:00:00:00:00:00"), "{fdb}");
}

#[tokio::test]
async fn overlay_connects_nodes_over_ipv6() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv6);
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"]);
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
    lab.await_all_converged().await;
    for (from, to, address) in
        [(on_node_0, on_node_1, "10.0.1.6"), (on_node_1, on_node_0, "fd00:1::5")]
    {
        assert_reaches(&lab, from, to, address);
    }
    // Over IPv6, VXLAN takes 70 bytes.
    assert!(ip_shows(lab.container(on_node_0), "-o link show eth0", "mtu 1430"));
}

#[tokio::test]
async fn task_is_reachable_on_as_many_networks_as_a_service_may_have() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let addresses: Vec<_> = (0..64).map(|number| format!("10.1.{number}.5/24")).collect();
    let mut attachments = Vec::new();
    for (number, address) in addresses.iter().enumerate() {
        attachments.push((lab.add_overlay(&[&format!("10.1.{number}.0/24")]), address.as_str()));
    }
    let server = lab.run_task(0, &attachments).await;
    let (last_network, _) = attachments[63];
    let client = lab.run_task(0, &[(last_network, "10.1.63.6/24")]).await;
    lab.await_all_converged().await;
    assert_reaches(&lab, client, server, "10.1.63.5");
}

#[tokio::test]
async fn subnets_are_connected_and_networks_isolated() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::DualStack);
    let web = lab.add_overlay(&["10.0.1.0/24", "10.0.2.0/24"]);
    let internal = lab.add_overlay_with(&["10.0.3.0/24"], |spec| spec.internal = true);
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.2.6/24")]).await;
    let also_on_node_0 = lab.run_task(0, &[(web, "10.0.2.7/24")]).await;
    let isolated = lab.run_task(1, &[(internal, "10.0.3.5/24")]).await;
    let on_both = lab.run_task(0, &[(web, "10.0.1.9/24"), (internal, "10.0.3.9/24")]).await;
    lab.await_all_converged().await;
    for (from, to, address) in [
        (on_node_0, on_node_1, "10.0.2.6"),
        (on_node_1, on_node_0, "10.0.1.5"),
        (on_node_0, also_on_node_0, "10.0.2.7"),
        (on_node_1, also_on_node_0, "10.0.2.7"),
        (on_both, isolated, "10.0.3.5"),
        (isolated, on_both, "10.0.3.9"),
        (on_both, on_node_1, "10.0.2.6"),
    ] {
        assert_reaches(&lab, from, to, address);
    }
    for (from, to, address) in
        [(on_node_0, isolated, "10.0.3.5"), (isolated, on_node_0, "10.0.1.5")]
    {
        let reached = lab.container(from).reaches(lab.container(to), ip(address));
        assert!(reached.is_err(), "{from} reaches {to} at {address}");
    }
    // An internal network has no outbound access.
    assert_eq!(lab.container(isolated).ip("route show default"), "");
}

#[tokio::test]
async fn virtual_ips_published_ports_and_outbound_connections_work() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(3, Underlay::Ipv4);
    let ingress = lab.add_overlay_with(&["10.0.9.0/24"], |spec| spec.ingress = true);
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    let attachments = [(ingress, "10.0.9.5/24"), (web, "10.0.1.5/24")];
    let server = lab.run_task(1, &attachments).await;
    let client = lab.run_task(0, &[(web, "10.0.1.6/24")]).await;
    // New tasks belong to the published service. The client leaves it, so only the server serves.
    lab.tasks[client].service = types::ServiceId::from_number(2);
    lab.publish_service(&[(ingress, "10.0.9.2/24"), (web, "10.0.1.2/24")]);
    lab.send_table_and_converge().await;
    let call_virtual_ip = |lab: &Lab| {
        lab.container(client).calls(lab.container(server), TARGET_PORT, ip("10.0.1.2"), TARGET_PORT)
    };
    assert_eq!(call_virtual_ip(&lab).unwrap(), ip("10.0.1.6"));
    // From outside, through each node; the third one has no task.
    let outside = Namespace::new();
    let outside_address = lab.connect_host(&outside, OUTSIDE_HOST);
    for node in 0..3 {
        let node_address = lab.nodes[node].address();
        let source =
            outside.calls(lab.container(server), TARGET_PORT, node_address, PUBLISHED_PORT);
        assert_eq!(source.unwrap_or_else(|error| panic!("node {node}: {error}")), outside_address);
    }
    // Outbound connections have the node's address.
    let source = lab.container(client).reaches(&outside, outside_address).unwrap();
    assert_eq!(source, lab.nodes[0].address());
    // The only task no longer accepts new connections, so they are rejected.
    lab.tasks[server].serving = false;
    lab.send_endpoint_table();
    lab.await_converged(0).await;
    let refused = call_virtual_ip(&lab);
    assert!(refused.is_err(), "{refused:?}");
}

/// Whether the kernel accepts a BPF filter that is not ours, in a new network namespace.
fn kernel_has_bpf_filters() -> bool {
    let script =
        "tc qdisc add dev lo clsact && tc filter add dev lo ingress bpf bytecode '1,6 0 0 0'";
    let probe = std::process::Command::new("unshare").args(["--net", "sh", "-c", script]).output();
    // tc exits with 2 if the kernel has reported an error.
    match probe.as_ref().map(|output| output.status.code()) {
        Ok(Some(0)) => true,
        Ok(Some(2)) => false,
        _ => panic!("failed to probe the kernel: {probe:?}"),
    }
}

#[tokio::test]
async fn tcp_skips_the_bridge_while_the_daemon_runs() {
    if !has_namespaces() || !test_machine::has_package("nft", "nftables") {
        return;
    }
    if !kernel_has_bpf_filters() {
        return test_machine::skip("the kernel has no BPF for traffic control");
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    let client = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    let server = lab.run_task(1, &[(web, "10.0.1.6/24")]).await;
    lab.await_all_converged().await;
    let links = our_links(&lab.nodes[0].namespace);
    let vxlan = links.iter().find(|name| name.starts_with("sw-x")).unwrap();
    let filters = lab.nodes[0].namespace.run("tc", &format!("filter show dev {vxlan} ingress"));
    assert!(filters.contains("bpf"), "{filters}");
    for node in &lab.nodes {
        for command in [
            "add table bridge test",
            "add chain bridge test count { type filter hook forward priority 0 ; }",
        ] {
            node.namespace.run("nft", command);
        }
    }
    let uses_bridges = |lab: &Lab| {
        [0, 1].map(|node| {
            let nft = |command| lab.nodes[node].namespace.run("nft", command);
            nft("flush chain bridge test count");
            nft("add rule bridge test count meta l4proto tcp counter");
            assert_reaches(lab, client, server, "10.0.1.6");
            !nft("list table bridge test").contains("packets 0 ")
        })
    };
    assert_eq!(uses_bridges(&lab), [false, false]);
    lab.stop_daemon(0);
    // The kernel empties the slot of the program in the background.
    eventually("the bridge to take over", || (uses_bridges(&lab) == [true, false]).then_some(()));
    lab.start_daemon(0);
    lab.send_table_and_converge().await;
    eventually("the new shortcut", || (uses_bridges(&lab) == [false, false]).then_some(()));
}

/// A port drops frames while it receives the shortcut, so that must not follow the attachment.
#[tokio::test]
async fn new_containers_lose_no_packet() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    let bind = |container: &Namespace| {
        let socket = container.inside(|| UdpSocket::bind("0.0.0.0:5000")).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket
    };
    let first = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    let server = bind(lab.container(first));
    for host in 6..16 {
        let new = lab.run_task(0, &[(web, &format!("10.0.1.{host}/24"))]).await;
        let client = bind(lab.container(new));
        // UDP does not repeat a lost packet.
        for _ in 0..500 {
            client.send_to(b"?", "10.0.1.5:5000").unwrap();
            let (_, sender) = server.recv_from(&mut [0]).expect("the request arrives");
            server.send_to(b"!", sender).unwrap();
            client.recv(&mut [0]).expect("the response arrives");
        }
    }
}
