//! Conflicts between the networks of the cluster and the addresses of machines.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use test_machine::has_namespaces;
use types::network::Subnet;

use crate::documented::has_nft;
use crate::lab::{
    ANY_ADDRESS, Lab, Namespace, PUBLISHED_PORT, TARGET_PORT, Underlay, eventually, request,
};

/// The last byte of the address of another host on the physical network.
const OTHER_HOST: u8 = 77;

const DISCARD_PORT: u16 = 9;

/// Whether a machine learns the MAC address of `address` from its network.
fn resolves_by_arp(machine: &Namespace, address: IpAddr) -> bool {
    machine.ip("neighbor flush dev eth0");
    // Any packet starts ARP. Only one is sent, because each further one restarts the resolution.
    let send = move || UdpSocket::bind("0.0.0.0:0")?.send_to(b"?", (address, DISCARD_PORT));
    machine.inside(send).unwrap();
    eventually("an answer or its absence", || {
        let entry = machine.ip(&format!("neighbor show {address}"));
        let is_resolved = entry.contains("lladdr");
        (is_resolved || entry.contains("FAILED")).then_some(is_resolved)
    })
}

#[tokio::test]
async fn machine_answers_arp_only_for_its_own_addresses() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let ingress = lab.add_overlay_with(&["10.0.9.0/24"], |spec| spec.ingress = true);
    let local = lab.add_bridge();
    lab.run_task(0, &[(ingress, "10.0.9.5/24"), (local, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0];
    let other_host = Namespace::new();
    lab.connect_host(&other_host, OTHER_HOST);
    assert!(resolves_by_arp(&other_host, node.address()));
    // The node's addresses on the ingress bridge, and on the local one, in the first free pool.
    for address in ["10.0.9.1", "172.18.0.1"] {
        assert!(node.namespace.ip("address").contains(address), "{address}");
        other_host.ip(&format!("route add {address} dev eth0"));
        assert!(!resolves_by_arp(&other_host, address.parse().unwrap()), "{address}");
    }
    if has_nft() {
        lab.stop_daemon(0);
        // Without the daemon's rule, the machine answers.
        lab.nodes[0].namespace.run("nft", "delete table arp swarm-arp");
        assert!(resolves_by_arp(&other_host, "10.0.9.1".parse().unwrap()));
    }
}

#[tokio::test]
async fn local_networks_avoid_routes_of_the_machine() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    // The lab's route occupies the pool 172.17.0.0/16, and this one, in any table, the next.
    lab.nodes[0].namespace.ip("route add 172.18.5.0/24 dev eth0 table 200");
    let local = lab.add_bridge();
    let (_, sandbox) = lab.run_task_with_sandbox(0, &[(local, ANY_ADDRESS)]).await;
    let address = sandbox.own_addresses()[0].to_string();
    assert!(address.starts_with("172.19."), "{address}");
}

#[tokio::test]
async fn node_stays_connected_if_ingress_network_has_its_addresses() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let peer_address = lab.nodes[1].address();
    let physical_subnet = ipnet::IpNet::new(peer_address, 24).unwrap().trunc().to_string();
    lab.add_overlay_with(&[&physical_subnet], |spec| spec.ingress = true);
    lab.send_endpoint_table();
    lab.await_converged(0).await;
    lab.nodes[0].namespace.reaches(&lab.nodes[1].namespace, peer_address).unwrap();
    assert!(!lab.nodes[0].namespace.ip("address").contains("sw-in"), "no ingress bridge");
}

/// The managers give the ingress network another subnet if it overlaps the addresses of a machine.
#[tokio::test]
async fn running_container_gets_new_ingress_address() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let ingress = lab.add_overlay_with(&["10.0.9.0/24"], |spec| spec.ingress = true);
    let container = lab.run_task(0, &[(ingress, "10.0.9.5/24")]).await;
    lab.publish_service(&[(ingress, "10.0.9.2/24")]);
    lab.send_endpoint_table();
    let client = Namespace::new();
    let client_address = lab.connect_host(&client, OTHER_HOST);
    let assert_served = |lab: &Lab| {
        for node in &lab.nodes {
            let address = node.address();
            let source = eventually("a response", || {
                client.calls(lab.container(container), TARGET_PORT, address, PUBLISHED_PORT).ok()
            });
            assert_eq!(source, client_address);
        }
    };
    assert_served(&lab);

    // The network gets a second subnet, and the task an address in it.
    let new_subnet = Subnet {
        subnet: "10.1.0.0/24".parse().unwrap(),
        gateway: "10.1.0.1".parse().unwrap(),
        vni: 5000,
    };
    Arc::make_mut(&mut lab.networks[0]).subnets.insert(0, new_subnet);
    let endpoint = &mut lab.tasks[0];
    endpoint.attachments[0].addresses = vec!["10.1.0.5/24".parse().unwrap()];
    let task = endpoint.task;
    let new_request = request(endpoint.attachments.clone(), vec![]);
    lab.send_endpoint_table();
    // The daemon replaces the interface of the running container.
    lab.daemon(0).adjust(task, new_request).await.unwrap();
    assert_served(&lab);
    let addresses = lab.container(container).ip("address");
    assert!(addresses.contains("10.1.0.5/24") && !addresses.contains("10.0.9.5"));

    // Finally, the old subnet is removed.
    Arc::make_mut(&mut lab.networks[0]).subnets.truncate(1);
    lab.send_endpoint_table();
    assert_served(&lab);
    lab.await_converged(0).await;
}
