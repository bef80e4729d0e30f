//! Containers on a node's bridges must be unreachable from other networks and machines.

use std::net::SocketAddr;

use swarm_network::{BRIDGE_NAME_OPTION, ISOLATION_OPTION};
use test_machine::has_namespaces;
use types::network::GOSSIP_PORT;

use crate::firewall::{attach_machine, datagram_arrives};
use crate::lab::{ANY_ADDRESS, Lab, Underlay, eventually};

const FIRST_TEST_PORT: u16 = 9000;

#[tokio::test]
async fn bridges_are_closed_to_other_networks_and_machines() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    let open_network = lab.add_bridge_with(|spec| spec.ipv6 = true);
    let internal_network = lab.add_bridge_with(|spec| {
        spec.ipv6 = true;
        spec.internal = true;
    });
    // This option, Docker's `enable_icc`, controls the communication between containers.
    let isolating_network = lab.add_bridge_with(|spec| {
        spec.ipv6 = true;
        spec.options = [(ISOLATION_OPTION.to_owned(), "false".to_owned())].into();
    });
    let mut sandboxes = Vec::new();
    for network in [open_network, internal_network, isolating_network, isolating_network] {
        let (_, sandbox) = lab.run_task_with_sandbox(0, &[(network, ANY_ADDRESS)]).await;
        sandboxes.push(sandbox);
    }
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    // Another machine, whose default gateway is the node.
    let machine = attach_machine(node, 1);
    // The positions of the containers that the loop above has started.
    let [open, internal, isolated, neighbor] = [0, 1, 2, 3];
    let paths = [
        ("another machine", &machine, open),
        ("another bridge", lab.container(isolated), open),
        ("outside of an internal network", lab.container(open), internal),
        ("a neighbor without enable_icc", lab.container(neighbor), isolated),
    ];
    std::thread::scope(|scope| {
        for ((name, client, position), port) in paths.into_iter().zip(FIRST_TEST_PORT..) {
            let addresses = sandboxes[position].own_addresses();
            let server = lab.container(position);
            scope.spawn(move || {
                assert_eq!(addresses.len(), 2, "IPv4 and IPv6");
                for address in addresses {
                    let to = SocketAddr::new(address, port);
                    // This shows that the server receives packets at all.
                    eventually("a packet of the node", || {
                        datagram_arrives(node, server, to).then_some(())
                    });
                    assert!(!datagram_arrives(client, server, to), "from {name} to {to}");
                }
            });
        }
    });
}

#[tokio::test]
async fn named_bridge_is_protected_and_removed_like_others() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let named = lab.add_bridge_with(|spec| {
        spec.options = [(BRIDGE_NAME_OPTION.to_owned(), "br-own".to_owned())].into();
    });
    let other = lab.add_bridge();
    let (position, sandbox) = lab.run_task_with_sandbox(0, &[(named, ANY_ADDRESS)]).await;
    let stranger = lab.run_task(0, &[(other, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    let container = lab.container(position);
    let address = sandbox.own_addresses()[0];
    let gateway = sandbox.node_address().unwrap();
    assert!(node.ip("address show br-own").contains(&gateway.to_string()));
    container.reaches(node, gateway).unwrap();
    // Like all ports between nodes, that of gossip is closed to containers.
    let gossip = SocketAddr::new(gateway, GOSSIP_PORT);
    assert!(!datagram_arrives(container, node, gossip));
    let machine = attach_machine(node, 1);
    for client in [&machine, lab.container(stranger)] {
        assert!(!datagram_arrives(client, container, SocketAddr::new(address, FIRST_TEST_PORT)));
    }
    lab.daemon(0).release(sandbox.task).await.unwrap();
    lab.await_converged(0).await;
    assert!(!node.ip("link").contains("br-own"));
}
