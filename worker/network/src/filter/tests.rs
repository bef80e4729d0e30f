//! Load balancing targets.

use std::collections::BTreeMap;
use std::sync::Arc;

use types::endpoint_table::{EndpointTable, ServiceEndpoint, TaskEndpoint};
use types::network::{EndpointMode, NetworkAttachment, VirtualIp};
use types::{NodeId, TaskId};

use super::*;

const VIP: &str = "10.0.1.2/24";
/// Whether a task gets new connections.
const SERVING: bool = true;
const DRAINING: bool = false;

/// A service as seen by node 1. Each pair is the number of a node and whether its task serves. The
/// task of node N has the address 10.0.1.(10 + N).
fn service_on(nodes: &[(u128, bool)]) -> NetworkInputs {
    let network = NetworkId::from_number(1);
    let service = ServiceId::from_number(1);
    let task = |(number, serving): &(u128, bool)| {
        let task = TaskEndpoint {
            task: TaskId::from_number(*number),
            service,
            slot: 1,
            node: NodeId::from_number(*number),
            name: "web.1".to_owned(),
            hostname: String::new(),
            attachments: vec![NetworkAttachment {
                network,
                addresses: vec![format!("10.0.1.{}/24", number + 10).parse().unwrap()],
                aliases: vec![],
            }],
            serving: *serving,
            weight: 1,
            other_routes: vec![],
            is_candidate: false,
        };
        (task.task, Arc::new(task))
    };
    let web = ServiceEndpoint {
        service,
        name: "web".to_owned(),
        mode: EndpointMode::Vip,
        affinity: Affinity::None,
        candidate_share: 0,
        routing: types::endpoint_table::Routing::default(),
        ports: vec![],
        virtual_ips: vec![VirtualIp { network, address: VIP.parse().unwrap() }],
        aliases: vec![],
    };
    let endpoints = EndpointTable {
        tasks: nodes.iter().map(task).collect(),
        services: BTreeMap::from([(service, Arc::new(web))]),
        ..EndpointTable::default()
    };
    NetworkInputs::new(NodeId::from_number(1), vec![], Arc::new(endpoints))
}

/// The numbers of the nodes that receive new connections while the `dead` nodes are dead.
fn receiving_nodes(inputs: NetworkInputs, dead: &[u128]) -> Vec<u8> {
    let dead = dead.iter().map(|number| NodeId::from_number(*number));
    let inputs = inputs.with_dead_nodes(Arc::new(dead.collect()));
    let balancer = BalancerInputs::of(&inputs);
    let services = &balancer.by_network[&NetworkId::from_number(1)];
    let frontend = Frontend::address("10.0.1.2".parse().unwrap());
    let serving = services[&frontend].backends.iter().filter(|backend| backend.weight > 0);
    let mut nodes: Vec<u8> = serving
        .filter_map(|backend| match backend.address {
            IpAddr::V4(address) => Some(address.octets()[3] - 10),
            IpAddr::V6(_) => None,
        })
        .collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn dead_nodes_are_skipped_if_others_exist() {
    let all = [(1, SERVING), (2, SERVING), (3, SERVING)];
    for (dead, expected) in [
        (&[][..], &[1, 2, 3][..]),
        (&[3], &[1, 2]),
        (&[2, 3], &[1]),
        // This node itself is never dead.
        (&[1, 2], &[1, 3]),
        (&[1, 2, 3], &[1]),
        (&[9], &[1, 2, 3]),
    ] {
        assert_eq!(receiving_nodes(service_on(&all), dead), expected, "{dead:?}");
    }
}

#[test]
fn draining_tasks_keep_flows_and_dead_nodes_lose_them() {
    let inputs = service_on(&[(1, SERVING), (2, DRAINING), (3, SERVING)]);
    let backend_count = |inputs: &NetworkInputs| {
        let balancer = BalancerInputs::of(inputs);
        let services = &balancer.by_network[&NetworkId::from_number(1)];
        services.values().map(|target| target.backends.len()).sum::<usize>()
    };
    assert_eq!(backend_count(&inputs), 3);
    let dead = Arc::new([NodeId::from_number(3)].into());
    assert_eq!(backend_count(&inputs.with_dead_nodes(dead)), 2);
}

#[test]
fn no_node_is_skipped_if_all_are_dead() {
    let elsewhere = [(2, SERVING), (3, SERVING), (4, DRAINING)];
    for (dead, expected) in [
        (&[2][..], &[3][..]),
        (&[2, 3], &[2, 3]),
        (&[2, 3, 4], &[2, 3]),
        // Tasks that do not serve are no replacement for those on dead nodes.
        (&[3, 4], &[2]),
    ] {
        assert_eq!(receiving_nodes(service_on(&elsewhere), dead), expected, "{dead:?}");
    }
}

#[test]
fn dns_queries_are_redirected_to_the_server_port() {
    let sandbox = |network, is_ingress| {
        let interface = crate::sandbox::Interface {
            name: "eth0".to_owned(),
            network,
            is_ingress,
            base: InterfaceKind::Device {
                parent: LinkName::existing("eth0"),
                kind: crate::sandbox::DeviceKind::Macvlan,
                mode: "bridge".to_owned(),
            },
            mac: [2; 6],
            sysctls: std::collections::BTreeMap::new(),
            addresses: vec![],
            on_link: vec![],
            gateways: vec![],
            mesh_gateways: vec![],
            proxy_address: None,
            requested_mtu: None,
            link_local: vec![],
        };
        Sandbox::new(TaskId::from_number(1), vec![interface])
    };
    let balancer = BalancerInputs::default();
    let user_network = Some(NetworkId::from_number(1));
    let is_ingress = false;
    for network in [user_network, None, Some(crate::DEFAULT_BRIDGE)] {
        let services = balancer.for_container(&sandbox(network, is_ingress));
        assert_eq!(services.len(), 2, "by UDP and TCP");
        for (requested, target) in services {
            assert_eq!(requested.address, NAMES_ADDRESS);
            assert_eq!(requested.port.unwrap().number, 53);
            assert_eq!(target.backends[0].port, Some(NAMES_PORT));
        }
    }
    // A container whose only interface is on the ingress network has no DNS server.
    let is_ingress = true;
    assert_eq!(balancer.for_container(&sandbox(user_network, is_ingress)).len(), 0);
}

#[test]
fn other_side_of_a_trial_takes_over_unless_it_has_no_share() {
    // A canary deployment: the old version runs on node 2, and the new one, the candidate, on node
    // 3. `share` is the percentage of connections for the candidate.
    for (share, stable_serves, dead, expected) in [
        (0, SERVING, &[][..], &[2][..]),
        (0, SERVING, &[2], &[2]),
        (0, DRAINING, &[], &[]),
        (5, SERVING, &[], &[2, 3]),
        (5, SERVING, &[2], &[3]),
        (100, SERVING, &[], &[3]),
        (100, SERVING, &[3], &[2]),
    ] {
        let mut endpoints =
            EndpointTable::clone(&service_on(&[(2, stable_serves), (3, SERVING)]).endpoints);
        Arc::make_mut(endpoints.tasks.values_mut().next_back().unwrap()).is_candidate = true;
        Arc::make_mut(endpoints.services.values_mut().next().unwrap()).candidate_share = share;
        let inputs = NetworkInputs::new(NodeId::from_number(1), vec![], Arc::new(endpoints));
        assert_eq!(receiving_nodes(inputs, dead), expected, "{share}% without {dead:?}");
    }
}
