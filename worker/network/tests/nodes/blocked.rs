//! Containers with blocked destinations. All addresses belong to namespaces of the test.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddrV6};

use swarm_network::{Error, NetworkRequest};
use test_machine::has_namespaces;
use types::TaskId;
use types::blocked::Blocked;
use types::endpoint_table::ProtectedNode;

use crate::firewall::datagram_arrives;
use crate::lab::{Lab, Namespace, OUTSIDE_HOST, Underlay, WIRE, eventually, ip};

/// Whether a client reaches a server that listens. The only other permitted outcome is a refusal.
fn is_open(client: &Namespace, server: &Namespace, address: IpAddr) -> bool {
    eventually(&format!("an answer from {address}"), || match client.reaches(server, address) {
        Ok(_) => Some(true),
        Err(error) => {
            let kind = error.downcast_ref::<std::io::Error>()?.kind();
            (kind == ErrorKind::ConnectionRefused).then_some(false)
        }
    })
}

/// Whether a container reaches the node from its link-local address, through the group of all hosts.
fn multicast_arrives(container: &Namespace, node: &Namespace) -> bool {
    let link = container.ip("-o link show eth1");
    let index = link.split(':').next().unwrap().parse().unwrap();
    let group = SocketAddrV6::new("ff02::1".parse().unwrap(), 9999, 0, index);
    datagram_arrives(container, node, group.into())
}

/// Runs a task with each of `kinds` on the first of two nodes.
async fn lab_with(kinds: &[Blocked]) -> Lab {
    let mut lab = Lab::with_nodes(2, Underlay::DualStack);
    for node in &lab.nodes {
        let addresses = node.data_path.iter().copied().collect();
        lab.protected_nodes.push(ProtectedNode {
            index: node.index,
            addresses,
            ..ProtectedNode::default()
        });
    }
    let network = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"]);
    for (host, blocked) in (5..).zip(kinds) {
        lab.blocked = *blocked;
        lab.run_task(0, &[(network, &format!("10.0.1.{host}/24 fd00:1::{host}/64"))]).await;
    }
    lab
}

#[tokio::test]
async fn blocked_containers_reach_neither_nodes_nor_link_local_addresses() {
    if !has_namespaces() {
        return;
    }
    let only_nodes = Blocked { nodes: true, link_local: false };
    let kinds = [Blocked::default(), only_nodes, Blocked::ALL.without(only_nodes), Blocked::ALL];
    let mut lab = lab_with(&kinds).await;
    // The rules must be complete when a container is attached, and work without the daemon.
    lab.stop_daemon(0);
    let outside = Namespace::new();
    let outside_addresses =
        [lab.connect_host(&outside, OUTSIDE_HOST), WIRE.address_v6(OUTSIDE_HOST).into()];
    let link_local = ip("169.254.77.1");
    let in_mesh = IpAddr::from(tunnel::tunnel_address(2));
    for (machine, address) in [(&outside, link_local), (&lab.nodes[1].namespace, in_mesh)] {
        machine.ip(&format!("addr add {address}/32 dev eth0"));
        lab.nodes[0].namespace.ip(&format!("route add {address}/32 dev eth0"));
    }
    let check = |lab: &Lab| {
        let own = &lab.nodes[0].namespace;
        for (position, blocked) in kinds.iter().enumerate() {
            let container = lab.container(position);
            for (node, further) in lab.nodes.iter().zip([ip(&container.default_gateway()), in_mesh])
            {
                for address in node.data_path.iter().copied().chain([further]) {
                    let is_reached = is_open(container, &node.namespace, address);
                    assert_eq!(is_reached, !blocked.nodes, "{blocked}: {address}");
                }
            }
            assert_eq!(is_open(container, &outside, link_local), !blocked.link_local, "{blocked}");
            assert!(outside_addresses.iter().all(|address| is_open(container, &outside, *address)));
            assert!(is_open(container, lab.container(0), ip("10.0.1.5")));
        }
        eventually("multicast", || multicast_arrives(lab.container(2), own).then_some(()));
        assert!(!multicast_arrives(lab.container(1), own));
    };
    check(&lab);
    lab.start_daemon(0);
    lab.send_table_and_converge().await;
    check(&lab);

    // The node can still open connections, which the container answers.
    let (task, container) = &lab.containers[3];
    let addresses = lab.daemon(0).watch_sandboxes().borrow()[task].outer_addresses();
    assert!(addresses.iter().all(|address| is_open(&lab.nodes[0].namespace, container, *address)));
}

#[tokio::test]
async fn everything_is_blocked_while_the_nodes_are_unknown() {
    if !has_namespaces() {
        return;
    }
    let mut lab = lab_with(&[Blocked::ALL]).await;
    lab.protected_nodes.clear();
    lab.send_table_and_converge().await;
    assert!(!is_open(lab.container(0), &lab.nodes[1].namespace, lab.nodes[1].address()));
    let request = NetworkRequest { blocked: Blocked::ALL, ..NetworkRequest::default() };
    let reserved = lab.daemon(0).reserve(TaskId::from_number(9), request).await;
    assert!(matches!(reserved, Err(Error::NoView)), "{reserved:?}");
}
