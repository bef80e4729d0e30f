//! Containers on different nodes reach each other, but only on common networks.

use test_machine::has_namespaces;

use crate::lab::{Lab, Namespace, OUTSIDE_HOST, PUBLISHED_PORT, TARGET_PORT, Underlay, ip_shows};

fn ip(text: &str) -> std::net::IpAddr {
    text.parse().unwrap()
}

#[tokio::test]
async fn overlay_connects_nodes_over_ipv4() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"], |_| {});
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
        let seen = lab.container(from).reaches(lab.container(to), ip(address));
        let subnet_prefix = if ip(address).is_ipv4() { "10.0.1." } else { "fd00:1::" };
        let seen = seen.unwrap_or_else(|error| panic!("{from} to {to} at {address}: {error}"));
        assert!(seen.to_string().starts_with(subnet_prefix), "{seen}");
    }
    let inside = lab.container(on_node_0);
    // VXLAN takes 50 bytes, the MAC address contains 10.0.1.5, and `eth1` leads to the outside.
    assert!(ip_shows(inside, "-o link show eth0", "mtu 1450"), "{}", inside.ip("link"));
    assert!(ip_shows(inside, "-o link show eth0", "02:42:0a:00:01:05"));
    assert!(ip_shows(inside, "route show default", "dev eth1"));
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
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"], |_| {});
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
    lab.await_all_converged().await;
    for (from, to, address) in
        [(on_node_0, on_node_1, "10.0.1.6"), (on_node_1, on_node_0, "fd00:1::5")]
    {
        lab.container(from).reaches(lab.container(to), ip(address)).unwrap();
    }
    assert!(ip_shows(lab.container(on_node_0), "-o link show eth0", "mtu 1430"));
}

#[tokio::test]
async fn subnets_are_connected_and_networks_isolated() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::DualStack);
    let web = lab.add_overlay(&["10.0.1.0/24", "10.0.2.0/24"], |_| {});
    let internal = lab.add_overlay(&["10.0.3.0/24"], |spec| spec.internal = true);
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
        let seen = lab.container(from).reaches(lab.container(to), ip(address));
        seen.unwrap_or_else(|error| panic!("{from} to {to} at {address}: {error}"));
    }
    for (from, to, address) in
        [(on_node_0, isolated, "10.0.3.5"), (isolated, on_node_0, "10.0.1.5")]
    {
        let seen = lab.container(from).reaches(lab.container(to), ip(address));
        assert!(seen.is_err(), "{from} reaches {to} at {address}");
    }
    // An internal network has no outbound access.
    assert_eq!(lab.container(isolated).ip("route show default"), "");
}

/// Virtual IPs, published ports and outbound access.
#[tokio::test]
async fn services_are_reachable_by_vip_and_published_port() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(3, Underlay::Ipv4);
    let ingress = lab.add_overlay(&["10.0.9.0/24"], |spec| spec.ingress = true);
    let web = lab.add_overlay(&["10.0.1.0/24"], |_| {});
    let attachments = [(ingress, "10.0.9.5/24"), (web, "10.0.1.5/24")];
    let server = lab.run_task(1, &attachments).await;
    let client = lab.run_task(0, &[(web, "10.0.1.6/24")]).await;
    // The client moves to another service, so that only the server is behind the virtual IP.
    lab.tasks[client].service = types::ServiceId::from_number(2);
    lab.publish_service(&[(ingress, "10.0.9.2/24"), (web, "10.0.1.2/24")]);
    lab.send_endpoint_table();
    lab.await_all_converged().await;
    let call_virtual_ip = |lab: &Lab| {
        lab.container(client).calls(lab.container(server), TARGET_PORT, ip("10.0.1.2"), TARGET_PORT)
    };
    assert_eq!(call_virtual_ip(&lab).unwrap(), ip("10.0.1.6"));
    // From outside, through each node; the third one has no task.
    let outside = Namespace::new();
    let outside_address = lab.connect_host(&outside, OUTSIDE_HOST);
    for node in 0..3 {
        let node_address = lab.nodes[node].data_path[0];
        let seen = outside.calls(lab.container(server), TARGET_PORT, node_address, PUBLISHED_PORT);
        assert_eq!(seen.unwrap_or_else(|error| panic!("node {node}: {error}")), outside_address);
    }
    // Outbound connections have the node's address.
    let seen = lab.container(client).reaches(&outside, outside_address).unwrap();
    assert_eq!(seen, lab.nodes[0].data_path[0]);
    // The only task no longer accepts new connections, so they are rejected.
    lab.tasks[server].serving = false;
    lab.send_endpoint_table();
    lab.await_converged(0).await;
    let seen = call_virtual_ip(&lab);
    assert!(seen.is_err(), "{seen:?}");
}
