//! Validation of networks, their selection by users, and the copying of configurations.

use network::{BRIDGE_NAME_OPTION, ISOLATION_OPTION, MASQUERADE_OPTION};

use super::*;

fn bridge_spec(change: impl FnOnce(&mut NetworkSpec)) -> NetworkSpec {
    let mut spec = NetworkSpec {
        name: "front".to_owned(),
        driver: NetworkDriver::Bridge,
        ..NetworkSpec::default()
    };
    change(&mut spec);
    spec
}

fn with_pool(subnet: &str, change: impl FnOnce(&mut AddressPool)) -> NetworkSpec {
    let mut pool =
        AddressPool { subnet: subnet.parse().unwrap(), range: None, gateway: None, aux: [].into() };
    change(&mut pool);
    bridge_spec(|spec| {
        spec.ipv6 = subnet.contains(':');
        spec.pools = vec![pool];
    })
}

fn with_subnet(subnet: &str) -> NetworkSpec {
    with_pool(subnet, |_| {})
}

fn with_option(driver: NetworkDriver, key: &str, value: &str) -> NetworkSpec {
    bridge_spec(|spec| {
        spec.driver = driver;
        spec.options = [(key.to_owned(), value.to_owned())].into();
    })
}

#[test]
fn valid_networks_are_accepted() {
    use NetworkDriver::{Bridge, Macvlan};
    let valid = [
        bridge_spec(|_| {}),
        bridge_spec(|spec| spec.name = "my_net-1.2".to_owned()),
        with_subnet("10.1.0.0/24"),
        with_subnet("fd00:1::/64"),
        with_option(Bridge, ISOLATION_OPTION, "false"),
        with_option(Bridge, "mtu", "1400"),
        with_option(Bridge, MASQUERADE_OPTION, "true"),
        with_option(Bridge, BRIDGE_NAME_OPTION, "br-own"),
        with_option(Macvlan, "parent", "eth0"),
    ];
    for spec in valid {
        check(&spec).unwrap();
    }
}

#[test]
fn unusable_networks_are_rejected() {
    use NetworkDriver::{Bridge, Host, Macvlan, Overlay};
    for (spec, expected) in [
        (bridge_spec(|spec| spec.name.clear()), "invalid network name \"\""),
        (bridge_spec(|spec| spec.name = "-a".to_owned()), "invalid network name"),
        (bridge_spec(|spec| spec.name = "a b".to_owned()), "invalid network name"),
        (bridge_spec(|spec| spec.driver = Overlay), "network front requires a swarm"),
        (bridge_spec(|spec| spec.encrypted = true), "network front requires a swarm"),
        (bridge_spec(|spec| spec.driver = Host), "only one network of driver host"),
        (bridge_spec(|spec| spec.driver = Macvlan), "requires a parent interface"),
        (bridge_spec(|spec| spec.ipv4 = false), "IPv4 cannot be disabled"),
        (with_option(Bridge, "parent", "eth0"), "does not support option \"parent\""),
        (with_option(Bridge, "mtu", "9"), "\"9\" is not a valid value of option mtu"),
        (with_subnet("10.1.0.1/24"), "did you mean 10.1.0.0/24?"),
        (with_subnet("10.1.0.0/31"), "use a prefix of /8 to /30"),
        (with_subnet("127.1.0.0/24"), "has a special purpose"),
        (with_subnet("240.1.0.0/24"), "has a special purpose"),
        (
            with_pool("10.1.0.0/24", |pool| pool.gateway = Some([10, 2, 0, 1].into())),
            "10.2.0.1 is not a host address of 10.1.0.0/24",
        ),
        (
            with_pool("10.1.0.0/24", |pool| pool.range = Some("10.2.0.0/25".parse().unwrap())),
            "range 10.2.0.0/25 is not inside",
        ),
        (
            bridge_spec(|spec| {
                spec.pools = with_subnet("10.1.0.0/24").pools;
                spec.pools.extend(with_subnet("10.1.0.128/25").pools);
            }),
            "subnet 10.1.0.128/25 overlaps with 10.1.0.0/24",
        ),
    ] {
        let error = check(&spec).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn networks_are_found_by_name_and_id() {
    // IDs have 25 digits in base 36, so these end in 010, 011 and 001.
    let networks = [(36, "front"), (37, "00000"), (1, "back")]
        .map(|(number, name)| {
            let id = NetworkId::from_number(number);
            let network = Network {
                id,
                meta: Meta::default(),
                spec: bridge_spec(|spec| spec.name = name.to_owned()),
                subnets: vec![],
            };
            (id, Arc::new(network))
        })
        .into();
    for (key, expected) in [
        ("front", "front"),
        ("0000000000000000000000010", "front"),
        ("0000000000000000000000011", "00000"),
        // Only the ID of `back` starts with 24 zeros.
        ("000000000000000000000000", "back"),
        // A name takes precedence over an ID prefix.
        ("00000", "00000"),
        ("000000", "several networks have an ID that starts with 000000"),
        ("fron", "network fron not found"),
        ("", "network  not found"),
    ] {
        let found = find_local(&networks, key)
            .map_or_else(|error| error.to_string(), |network| network.spec.name.clone());
        assert!(found.starts_with(expected), "{key}: {found}");
    }
}

#[test]
fn reserved_and_invalid_bridge_names_are_rejected() {
    // The first two belong to the daemon's interfaces, and the kernel rejects the others.
    for name in ["sw-out", "swarm-wg", "", "all", "a/b", "a-name-of-16-bytes"] {
        let spec = with_option(NetworkDriver::Bridge, BRIDGE_NAME_OPTION, name);
        let error = check(&spec).unwrap_err().to_string();
        assert!(error.contains("use up to 15 letters"), "{name}: {error}");
    }
}

#[test]
fn network_copies_its_configuration() {
    let mut requested = with_option(NetworkDriver::Bridge, "parent", "eth0");
    requested.name = "wire".to_owned();
    requested.config_only = true;
    // As at its creation, this removes the driver of the configuration.
    let source = with_copied_config(requested, &NodeOnlyNetworks::new()).unwrap();
    check(&source).unwrap();
    let id = NetworkId::from_number(1);
    let network = Network { id, meta: Meta::default(), spec: source, subnets: vec![] };
    let networks: NodeOnlyNetworks = [(id, Arc::new(network))].into();
    let mut dependent = bridge_spec(|spec| spec.config_from = Some("wire".to_owned()));
    dependent.driver = NetworkDriver::Macvlan;
    let copy = with_copied_config(dependent.clone(), &networks).unwrap();
    check(&copy).unwrap();
    assert_eq!(copy.options["parent"], "eth0");
    // Only the configuration may enable IPv6.
    dependent.ipv6 = true;
    with_copied_config(dependent, &networks).unwrap_err();
}
