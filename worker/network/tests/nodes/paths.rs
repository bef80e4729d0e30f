//! Paths to containers on the bridges of a node that must be closed.

use std::net::SocketAddr;

use swarm_network::ISOLATION_OPTION;
use test_machine::has_namespaces;
use types::network::NetworkDriver;

use crate::firewall::{delivers, second_wire};
use crate::lab::{Lab, eventually};

#[tokio::test]
async fn bridges_are_closed_to_other_networks_and_machines() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::new(1, "46");
    let mut containers = Vec::new();
    for (internal, connects, count) in [(false, true, 1), (true, true, 1), (false, false, 2)] {
        let network = lab.add_network(NetworkDriver::Bridge, vec![], |spec| {
            (spec.ipv6, spec.internal) = (true, internal);
            spec.options = [(ISOLATION_OPTION.to_owned(), connects.to_string())].into();
        });
        for _ in 0..count {
            containers.push(lab.run(0, &[(network, "")]).await.1);
        }
    }
    lab.settle(0).await;
    let node = &lab.nodes[0].namespace;
    // The node is its default gateway.
    let machine = second_wire(node, 1);
    let [open, internal, isolated, neighbor] = [0, 1, 2, 3];
    let paths = [
        ("another machine", &machine, open),
        ("another bridge", lab.container(isolated), open),
        (
            "outside of an internal network",
            lab.container(open),
            internal,
        ),
        (
            "a neighbor without enable_icc",
            lab.container(neighbor),
            isolated,
        ),
    ];
    std::thread::scope(|scope| {
        for ((name, client, server), port) in paths.into_iter().zip(9000..) {
            let (addresses, server) = (containers[server].own_addresses(), lab.container(server));
            scope.spawn(move || {
                assert_eq!(addresses.len(), 2);
                for address in addresses {
                    let to = SocketAddr::new(address, port);
                    eventually("a packet of the node", || {
                        delivers(node, server, to).then_some(())
                    });
                    assert!(!delivers(client, server, to), "from {name} to {to}");
                }
            });
        }
    });
}
