//! Tests which tasks receive the connections to a virtual IP, and the redirection of DNS queries.

use std::collections::BTreeMap;
use std::sync::Arc;

use types::endpoint_table::{EndpointTable, ServiceEndpoint, TaskEndpoint};
use types::network::{EndpointMode, VirtualIp};
use types::{NodeId, TaskId};

use super::*;
use crate::desired::tests::{container, task};

const VIP: &str = "10.0.1.2";
/// The task of node N has the address 10.0.1.(`HOST_OFFSET` + N).
const HOST_OFFSET: u8 = 10;
/// Values of `serving`: a draining task gets no new connections.
const SERVING: bool = true;
const DRAINING: bool = false;

/// A service as seen by node 1. Each task is the number of its node and whether it serves.
fn service_on(tasks: &[(u128, bool)]) -> NetworkInputs {
    let network = NetworkId::from_number(1);
    let service = ServiceId::from_number(1);
    let task_entry = |&(number, serving): &(u128, bool)| {
        let address = format!("10.0.1.{}/24", number + u128::from(HOST_OFFSET));
        let endpoint = TaskEndpoint { serving, ..task(number, number, &address) };
        (endpoint.task, Arc::new(endpoint))
    };
    let web = ServiceEndpoint {
        service,
        name: "web".to_owned(),
        mode: EndpointMode::Vip,
        affinity: Affinity::None,
        candidate_share: 0,
        routing: types::endpoint_table::Routing::default(),
        ports: vec![],
        own_addresses: vec![],
        virtual_ips: vec![VirtualIp { network, address: format!("{VIP}/24").parse().unwrap() }],
        aliases: vec![],
    };
    let endpoints = EndpointTable {
        tasks: tasks.iter().map(task_entry).collect(),
        services: BTreeMap::from([(service, Arc::new(web))]),
        ..EndpointTable::default()
    };
    NetworkInputs::new(NodeId::from_number(1), vec![], Arc::new(endpoints))
}

/// The numbers of the nodes that receive new connections while gossip considers some `dead`.
fn receiving_nodes(inputs: NetworkInputs, dead: &[u128]) -> Vec<u8> {
    let dead = dead.iter().map(|number| NodeId::from_number(*number));
    let inputs = inputs.with_dead_nodes(Arc::new(dead.collect()));
    let balancer = BalancerInputs::of(&inputs);
    let services = &balancer.by_network[&NetworkId::from_number(1)];
    let frontend = Frontend::address(VIP.parse().unwrap());
    let serving = services[&frontend].backends.iter().filter(|backend| backend.weight > 0);
    let mut nodes: Vec<u8> = serving
        .filter_map(|backend| match backend.address {
            IpAddr::V4(address) => Some(address.octets()[3] - HOST_OFFSET),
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

/// A task keeps its existing connections as long as it is listed as a backend.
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
fn dns_queries_are_redirected_unless_only_on_the_ingress_network() {
    let sandbox_on = |network, is_ingress| {
        let mut sandbox = container(1, "10.0.1.5/24");
        sandbox.interfaces[0].network = network;
        sandbox.interfaces[0].is_ingress = is_ingress;
        sandbox
    };
    let balancer = BalancerInputs::default();
    let user_network = Some(NetworkId::from_number(1));
    let is_ingress = false;
    // `None` is the outbound bridge.
    for network in [user_network, None, Some(crate::DEFAULT_BRIDGE)] {
        let services = balancer.for_container(&sandbox_on(network, is_ingress));
        assert_eq!(services.len(), 2, "by UDP and TCP");
        for (frontend, target) in services {
            assert_eq!(frontend.address, DNS_ADDRESS);
            assert_eq!(frontend.port.unwrap().number, 53);
            assert_eq!(target.backends[0].port, Some(NAMES_PORT));
        }
    }
    // A container whose only interface is on the ingress network has no DNS server.
    let is_ingress = true;
    assert_eq!(balancer.for_container(&sandbox_on(user_network, is_ingress)).len(), 0);
}

#[test]
fn containers_get_no_virtual_ips_of_the_ingress_network() {
    let balancer = BalancerInputs::of(&service_on(&[(2, SERVING)]));
    for is_ingress in [false, true] {
        let mut sandbox = container(1, "10.0.1.5/24");
        sandbox.interfaces[0].network = Some(NetworkId::from_number(1));
        sandbox.interfaces[0].is_ingress = is_ingress;
        let services = balancer.for_container(&sandbox);
        assert_eq!(services.contains_key(&Frontend::address(VIP.parse().unwrap())), !is_ingress);
    }
}

#[test]
fn other_side_of_a_trial_takes_over_unless_it_has_no_share() {
    // The old version runs on node 2, and the candidate, with `share` percent of the connections,
    // on node 3. A dead node still gets the connections if no other task may serve.
    for (share, stable_serves, dead, expected) in [
        (0, SERVING, &[][..], &[2][..]),
        (0, SERVING, &[2], &[2]),
        (0, DRAINING, &[], &[]),
        (5, SERVING, &[], &[2, 3]),
        (5, SERVING, &[2], &[3]),
        (100, SERVING, &[], &[3]),
        (100, SERVING, &[3], &[2]),
    ] {
        let before = service_on(&[(2, stable_serves), (3, SERVING)]);
        let mut endpoints = EndpointTable::clone(&before.endpoints);
        let on_node_3 = endpoints.tasks.get_mut(&TaskId::from_number(3)).unwrap();
        Arc::make_mut(on_node_3).is_candidate = true;
        Arc::make_mut(endpoints.services.values_mut().next().unwrap()).candidate_share = share;
        let inputs = NetworkInputs::new(NodeId::from_number(1), vec![], Arc::new(endpoints));
        assert_eq!(receiving_nodes(inputs, dead), expected, "{share}% without {dead:?}");
    }
}

/// The service with a task that starts on node 1, and these other tasks.
fn starting_beside(others: &[(u128, bool)], early_clients: EarlyClients) -> NetworkInputs {
    let mut inputs = service_on(others);
    let starting = TaskEndpoint { serving: false, early_clients, ..task(1, 1, "10.0.1.11/24") };
    Arc::make_mut(&mut inputs.endpoints).tasks.insert(starting.task, Arc::new(starting));
    inputs
}

#[test]
fn others_reach_a_starting_task_only_while_none_is_healthy() {
    for (clients, others, expected) in [
        (EarlyClients::All, &[][..], &[1][..]),
        (EarlyClients::All, &[(2, DRAINING)], &[1]),
        (EarlyClients::All, &[(2, SERVING)], &[2]),
        (EarlyClients::Itself, &[], &[]),
    ] {
        let nodes = receiving_nodes(starting_beside(others, clients), &[]);
        assert_eq!(nodes, expected, "{clients:?} beside {others:?}");
    }
}

#[test]
fn starting_task_reaches_itself_at_its_virtual_ip() {
    for (clients, client, expected) in [
        (EarlyClients::Itself, 1, "10.0.1.11"),
        (EarlyClients::All, 1, "10.0.1.11"),
        (EarlyClients::None, 1, "10.0.1.12"),
        (EarlyClients::Itself, 3, "10.0.1.12"),
    ] {
        let balancer = BalancerInputs::of(&starting_beside(&[(2, SERVING)], clients));
        let mut sandbox = container(client, "10.0.1.11/24");
        sandbox.interfaces[0].is_ingress = false;
        let services = balancer.for_container(&sandbox);
        let reached: Vec<String> = services[&Frontend::address(VIP.parse().unwrap())]
            .backends
            .iter()
            .filter(|backend| backend.weight > 0)
            .map(|backend| backend.address.to_string())
            .collect();
        assert_eq!(reached, [expected], "{clients:?}, task {client}");
    }
}
