//! VNIs, subnets that machines use, and exhausted address pools.

use types::{Cluster, ClusterSpec, Meta, NetworkSpec, Timestamp, Version};

use super::*;
use crate::{Action, Object, Transaction};

fn network(id: u128, name: &str) -> Network {
    let spec = NetworkSpec { name: name.into(), ..NetworkSpec::default() };
    Network { id: NetworkId::from_number(id), meta: Meta::default(), spec, subnets: vec![] }
}

/// Each pool is its base and the prefix length of its subnets. Without any, the defaults apply.
fn state(pools: &[(&str, u8)], networks: Vec<Network>) -> State {
    let mut spec = ClusterSpec::default();
    let pools =
        pools.iter().map(|(base, size)| SubnetPool { base: base.parse().unwrap(), size: *size });
    spec.network.pools = pools.collect();
    let cluster = Cluster { spec, ..types::testing::cluster() };
    let mut state = State::default();
    let objects = networks.into_iter().map(Object::from);
    let actions = [Object::from(cluster)].into_iter().chain(objects);
    let transaction = Transaction {
        now: Timestamp::from_secs(1),
        actions: actions.map(Action::Create).collect(),
    };
    state.apply(Version { index: 1 }, &transaction).unwrap();
    state
}

fn subnets_and_vnis(state: &State, network: &Network) -> Vec<(String, u32)> {
    let subnets = choose(state, network).unwrap().into_iter();
    subnets.map(|chosen| (chosen.subnet.to_string(), chosen.vni)).collect()
}

#[test]
fn vnis_continue_after_highest_and_wrap() {
    let with_vni = |vni| {
        let mut network = network(1, "a");
        network.subnets = vec![Subnet {
            subnet: "10.9.0.0/24".parse().unwrap(),
            gateway: "10.9.0.1".parse().unwrap(),
            vni,
        }];
        network
    };
    let new = network(2, "b");
    for (used, expected) in [(5000, 5001), (VNI_MAX, VNI_MIN), (7, VNI_MIN)] {
        let state = state(&[], vec![with_vni(used)]);
        assert_eq!(subnets_and_vnis(&state, &new), [("10.0.0.0/24".into(), expected)]);
    }
    let state = state(&[], vec![with_vni(5000)]);
    let requesting = |vni: &str| {
        let mut network = new.clone();
        network.spec.options.insert(VXLAN_IDS_OPTION.into(), vni.into());
        network
    };
    assert_eq!(choose(&state, &requesting("77")).unwrap()[0].vni, 77);
    let error = choose(&state, &requesting("5000")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "VXLAN network identifier 5000 is already in use by network a: choose another"
    );
}

#[test]
fn exhausted_pools_are_reported() {
    let state = state(&[("10.0.0.0/30", 30), ("10.1.0.0/30", 30)], vec![]);
    let mut allocator = SubnetAllocator::of(&state);
    let subnets: Vec<_> = (1..=2)
        .map(|id| allocator.choose(&network(id, "n")).unwrap()[0])
        .map(|chosen| (chosen.subnet.to_string(), chosen.vni))
        .collect();
    assert_eq!(subnets, [("10.0.0.0/30".into(), VNI_MIN), ("10.1.0.0/30".into(), VNI_MIN + 1)]);
    let error = allocator.choose(&network(3, "n")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "every IPv4 subnet of the address pools (10.0.0.0/30 in /30, 10.1.0.0/30 in /30) is in \
         use: remove a network, or use a --subnet outside the pools"
    );
}

#[test]
fn ipv6_prefix_is_unique_local() {
    let net = unique_local(Some(ClusterId::from_number(5)));
    assert_eq!((net.addr().octets()[0], net.prefix_len()), (0xfd, 48));
    assert_ne!(net, unique_local(Some(ClusterId::from_number(6))));
}

#[test]
fn subnets_of_machines_are_avoided() {
    let with_machine = |pools: &[(&str, u8)], used: &[&str]| {
        let mut state = state(pools, vec![]);
        let mut node = types::testing::node(1);
        let description = node.description.as_mut().unwrap();
        description.network.machine_subnets =
            used.iter().map(|text| text.parse().unwrap()).collect();
        description.network.data_path = vec!["10.3.0.9".parse().unwrap()];
        let transaction = Transaction {
            now: Timestamp::from_secs(1),
            actions: vec![Action::Create(node.into())],
        };
        state.apply(Version { index: 2 }, &transaction).unwrap();
        state
    };
    let mut ingress = network(2, "ingress");
    ingress.spec.ingress = true;
    // The configured pools, the subnets of the machine, and the subnet that a network gets.
    for (pools, used, expected) in [
        (&[][..], &["10.0.0.0/24"][..], "10.1.0.0/24"),
        // The whole /16 around a single address, such as a DNS server, is avoided too.
        (&[], &["10.0.0.2/32", "10.1.0.0/16"], "10.2.0.0/24"),
        (&[], &["10.0.0.0/8"], "172.16.0.0/24"),
        (&[("10.0.0.0/16", 24)], &["10.0.0.0/24"], "10.0.1.0/24"),
    ] {
        let state = with_machine(pools, used);
        assert_eq!(choose(&state, &network(1, "a")).unwrap()[0].subnet.to_string(), expected);
        // The ingress network has a default pool of its own.
        let expected = if pools.is_empty() { "241.0.0.0/16" } else { expected };
        assert_eq!(choose(&state, &ingress).unwrap()[0].subnet.to_string(), expected);
    }
    // Class E addresses are avoided only as long as there are others.
    for (used, expected) in [("241.0.5.5/32", "241.1.0.0/16"), ("240.0.0.0/4", "241.0.0.0/16")] {
        let state = with_machine(&[], &[used]);
        assert_eq!(choose(&state, &ingress).unwrap()[0].subnet.to_string(), expected);
    }
}
