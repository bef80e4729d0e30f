//! Allocation of VXLAN network identifiers (VNIs), subnets, and the IPv6 prefix of a cluster.

use types::{Cluster, ClusterSpec, Meta, NetworkSpec, Timestamp, Version};

use super::*;
use crate::{Action, Object, Transaction};

fn new_network(id: u128, name: &str) -> Network {
    let spec = NetworkSpec { name: name.into(), ..NetworkSpec::default() };
    Network { id: NetworkId::from_number(id), meta: Meta::default(), spec, subnets: vec![] }
}

fn create(state: &mut State, objects: impl IntoIterator<Item = Object>) {
    let version = Version { index: state.version().index + 1 };
    let actions = objects.into_iter().map(Action::Create).collect();
    state.apply(version, &Transaction { now: Timestamp::from_secs(1), actions }).unwrap();
}

/// Each pool is its base and the prefix length of its subnets. Without any, the defaults apply.
fn state_with(pools: &[(&str, u8)], networks: Vec<Network>) -> State {
    let mut spec = ClusterSpec::default();
    for &(base, size) in pools {
        spec.network.pools.push(SubnetPool { base: base.parse().unwrap(), size });
    }
    let mut state = State::default();
    create(&mut state, [Object::from(Cluster { spec, ..types::testing::cluster() })]);
    create(&mut state, networks.into_iter().map(Object::from));
    state
}

fn subnets_and_vnis(state: &State, network: &Network) -> Vec<(String, u32)> {
    let subnets = choose(state, network).unwrap();
    subnets.iter().map(|chosen| (chosen.subnet.to_string(), chosen.vni)).collect()
}

#[test]
fn vnis_continue_after_highest_and_wrap_unless_requested() {
    let with_vni = |vni| {
        let mut network = new_network(1, "a");
        network.subnets = vec![Subnet {
            subnet: "10.9.0.0/24".parse().unwrap(),
            gateway: "10.9.0.1".parse().unwrap(),
            vni,
        }];
        network
    };
    let new = new_network(2, "b");
    // Users can request a VNI such as 7, which is below the range for automatic ones.
    for (used, expected) in [(5000, 5001), (VNI_MAX, VNI_MIN), (7, VNI_MIN)] {
        let state = state_with(&[], vec![with_vni(used)]);
        assert_eq!(subnets_and_vnis(&state, &new), [("10.0.0.0/24".into(), expected)]);
    }
    let state = state_with(&[], vec![with_vni(5000)]);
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
    let state = state_with(&[("10.0.0.0/30", 30), ("10.1.0.0/30", 30)], vec![]);
    let mut allocator = SubnetAllocator::of(&state);
    let subnets: Vec<_> = (1..=2)
        .map(|id| allocator.choose(&new_network(id, "n")).unwrap()[0])
        .map(|chosen| (chosen.subnet.to_string(), chosen.vni))
        .collect();
    assert_eq!(subnets, [("10.0.0.0/30".into(), VNI_MIN), ("10.1.0.0/30".into(), VNI_MIN + 1)]);
    let error = allocator.choose(&new_network(3, "n")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "every IPv4 subnet of the address pools (10.0.0.0/30 in /30, 10.1.0.0/30 in /30) is in \
         use: remove a network, or use a --subnet outside the pools"
    );
}

#[test]
fn ipv6_prefix_is_unique_local() {
    let prefix = unique_local(Some(ClusterId::from_number(5)));
    assert_eq!((prefix.addr().octets()[0], prefix.prefix_len()), (0xfd, 48));
    assert_ne!(prefix, unique_local(Some(ClusterId::from_number(6))));
}

#[test]
fn subnets_of_machines_are_avoided() {
    let with_machine = |pools: &[(&str, u8)], used: &[&str]| {
        let mut state = state_with(pools, vec![]);
        let mut node = types::testing::node(1);
        let description = node.description.as_mut().unwrap();
        description.network.machine_subnets =
            used.iter().map(|text| text.parse().unwrap()).collect();
        // This address counts as used too, but is not near any expected subnet.
        description.network.data_path = vec!["10.3.0.9".parse().unwrap()];
        create(&mut state, [Object::from(node)]);
        state
    };
    let mut ingress = new_network(2, "ingress");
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
        assert_eq!(choose(&state, &new_network(1, "a")).unwrap()[0].subnet.to_string(), expected);
        // The ingress network has a default pool of its own.
        let expected_ingress = if pools.is_empty() { "241.0.0.0/16" } else { expected };
        assert_eq!(choose(&state, &ingress).unwrap()[0].subnet.to_string(), expected_ingress);
    }
    // That pool is in 240.0.0.0/4. A subnet of a machine there is ignored if it leaves no free one.
    for (used, expected) in [("241.0.5.5/32", "241.1.0.0/16"), ("240.0.0.0/4", "241.0.0.0/16")] {
        let state = with_machine(&[], &[used]);
        assert_eq!(choose(&state, &ingress).unwrap()[0].subnet.to_string(), expected);
    }
}

#[test]
fn unspecified_subnet_requests_a_size() {
    let pool = |text: &str| AddressPool {
        subnet: text.parse().unwrap(),
        range: None,
        gateway: None,
        aux: BTreeMap::new(),
    };
    let state = State::default();
    let mut pools = ["0.0.0.0/26", "10.0.0.0/25", "0.0.0.0/24"].map(pool);
    choose_by_size(&state, &mut pools).unwrap();
    assert_eq!(pools, ["10.0.0.128/26", "10.0.0.0/25", "10.0.1.0/24"].map(pool));
    assert_eq!(choose_by_size(&state, &mut [pool("::/8")]), Err(Error::TooLarge(8)));
}
