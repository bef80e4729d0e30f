//! Containers on different nodes reach each other, but only on common networks.

use test_machine::has_namespaces;

use crate::lab::{Lab, Underlay, ip_shows};

fn ip(text: &str) -> std::net::IpAddr {
    text.parse().unwrap()
}

#[tokio::test]
async fn overlay_connects_nodes_over_ipv4() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::new(2, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"], |_| {});
    let (one, sandbox) = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let (two, _) = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
    let (same_node, _) = lab.run_task(0, &[(web, "10.0.1.7/24 fd00:1::7/64")]).await;
    assert_eq!(sandbox.own_addresses(), [ip("10.0.1.5"), ip("fd00:1::5")]);
    for node in 0..2 {
        lab.settle(node).await;
    }
    for (from, to, address) in [
        (one, two, "10.0.1.6"),
        (two, one, "10.0.1.5"),
        (one, two, "fd00:1::6"),
        (two, one, "fd00:1::5"),
        (one, same_node, "10.0.1.7"),
        (same_node, one, "fd00:1::5"),
        (same_node, two, "10.0.1.6"),
    ] {
        let seen = lab.container(from).reaches(lab.container(to), ip(address));
        let own = if ip(address).is_ipv4() { "10.0.1." } else { "fd00:1::" };
        let seen = seen.unwrap_or_else(|error| panic!("{from} to {to} at {address}: {error}"));
        assert!(seen.to_string().starts_with(own), "{seen}");
    }
    let inside = lab.container(one);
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
    let mut lab = Lab::new(2, Underlay::Ipv6);
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"], |_| {});
    let (one, _) = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let (two, _) = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
    for node in 0..2 {
        lab.settle(node).await;
    }
    for (from, to, address) in [(one, two, "10.0.1.6"), (two, one, "fd00:1::5")] {
        lab.container(from).reaches(lab.container(to), ip(address)).unwrap();
    }
    assert!(ip_shows(lab.container(one), "-o link show eth0", "mtu 1430"));
}

#[tokio::test]
async fn subnets_are_connected_and_networks_isolated() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::new(2, Underlay::DualStack);
    let web = lab.add_overlay(&["10.0.1.0/24", "10.0.2.0/24"], |_| {});
    let other = lab.add_overlay(&["10.0.3.0/24"], |spec| spec.internal = true);
    let (one, _) = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    let (two, _) = lab.run_task(1, &[(web, "10.0.2.6/24")]).await;
    let (same_node, _) = lab.run_task(0, &[(web, "10.0.2.7/24")]).await;
    let (isolated, _) = lab.run_task(1, &[(other, "10.0.3.5/24")]).await;
    let (both, _) = lab.run_task(0, &[(web, "10.0.1.9/24"), (other, "10.0.3.9/24")]).await;
    for node in 0..2 {
        lab.settle(node).await;
    }
    for (from, to, address) in [
        (one, two, "10.0.2.6"),
        (two, one, "10.0.1.5"),
        (one, same_node, "10.0.2.7"),
        (two, same_node, "10.0.2.7"),
        (both, isolated, "10.0.3.5"),
        (isolated, both, "10.0.3.9"),
        (both, two, "10.0.2.6"),
    ] {
        let seen = lab.container(from).reaches(lab.container(to), ip(address));
        seen.unwrap_or_else(|error| panic!("{from} to {to} at {address}: {error}"));
    }
    for (from, to, address) in [(one, isolated, "10.0.3.5"), (isolated, one, "10.0.1.5")] {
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
    let mut lab = Lab::new(3, Underlay::Ipv4);
    let ingress = lab.add_overlay(&["10.0.9.0/24"], |spec| spec.ingress = true);
    let web = lab.add_overlay(&["10.0.1.0/24"], |_| {});
    let attachments = [(ingress, "10.0.9.5/24"), (web, "10.0.1.5/24")];
    let (server, _) = lab.run_task(1, &attachments).await;
    let (client, _) = lab.run_task(0, &[(web, "10.0.1.6/24")]).await;
    lab.tasks[1].service = types::ServiceId::from_number(2);
    lab.publish(&[(ingress, "10.0.9.2/24"), (web, "10.0.1.2/24")], 8080, 80);
    lab.update_nodes();
    for node in 0..3 {
        lab.settle(node).await;
    }
    let port = 80;
    // By virtual IP, from another container on the network.
    let seen = lab.container(client).calls(lab.container(server), port, ip("10.0.1.2"), port);
    assert_eq!(seen.unwrap(), ip("10.0.1.6"));
    // From outside, through each node; the third one has no task.
    let outside = crate::lab::Namespace::new();
    let own = lab.connect_host(&outside, 100);
    for node in 0..3 {
        let node_address = lab.nodes[node].data_path[0];
        let seen = outside.calls(lab.container(server), port, node_address, 8080);
        assert_eq!(seen.unwrap_or_else(|error| panic!("node {node}: {error}")), own);
    }
    // Outbound connections have the node's address.
    let seen = lab.container(client).reaches(&outside, own).unwrap();
    assert_eq!(seen, lab.nodes[0].data_path[0]);
    // The only task no longer accepts new connections, so they are rejected.
    lab.tasks[0].serving = false;
    lab.update_nodes();
    lab.settle(0).await;
    let seen = lab.container(client).calls(lab.container(server), port, ip("10.0.1.2"), port);
    assert!(seen.is_err(), "{seen:?}");
}
