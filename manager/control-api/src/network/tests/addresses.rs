//! Tests for the addresses of networks, for conflicts between networks, and for `config_from`.

use super::*;

#[tokio::test]
async fn invalid_addresses_are_rejected() {
    let table: &[Case] = &[
        (|spec| spec.pools = vec![pool("10.1.0.5/24")], "did you mean 10.1.0.0/24?"),
        (|spec| spec.pools = vec![pool("10.1.0.0/31")], "it must be /8 to /30"),
        (|spec| spec.pools = vec![pool("0.0.0.0/0")], "it must be /8 to /30"),
        (|spec| spec.pools = vec![pool("127.0.1.0/24")], "which is reserved for loopback"),
        (|spec| spec.pools = vec![pool("239.0.0.0/24")], "multicast"),
        (
            |spec| spec.pools = vec![pool("10.1.0.0/24"), pool("10.1.0.128/25")],
            "overlaps with 10.1.0.0/24",
        ),
        (|spec| spec.pools = vec![pool("fd00::/64")], "an IPv6 subnet requires --ipv6"),
        (
            |spec| {
                spec.ipv6 = true;
                spec.pools = vec![pool("10.1.0.0/24"), pool("fd00::/64"), pool("fd01::/64")];
            },
            "2 IPv6 subnets for 1 IPv4 subnets",
        ),
        (
            |spec| {
                spec.pools = vec![pool("10.1.0.0/24")];
                spec.pools[0].gateway = "10.2.0.1".parse().ok();
            },
            "IPAMOptions.Configs[0].Gateway: ipam configuration: 10.2.0.1 is not a host address of",
        ),
        (
            |spec| {
                spec.pools = vec![pool("10.1.0.0/24")];
                spec.pools[0].gateway = "10.1.0.255".parse().ok();
            },
            "10.1.0.255 is not a host address of",
        ),
        (
            |spec| {
                spec.pools = vec![pool("10.1.0.0/24")];
                spec.pools[0].range = "10.1.1.0/25".parse().ok();
            },
            "10.1.1.0/25 is not inside 10.1.0.0/24",
        ),
        (
            |spec| {
                spec.pools = vec![pool("10.1.0.0/24")];
                spec.pools[0].aux = [("a".into(), "10.9.0.1".parse().unwrap())].into();
            },
            "a=10.9.0.1 is not a host address of",
        ),
    ];
    assert_rejected(table).await;
}

#[tokio::test]
async fn conflicting_networks_are_rejected() {
    let fixture = Fixture::single_manager().await;
    add_network(&fixture, "a", |spec| spec.pools = vec![pool("10.1.0.0/24")]).await;
    let overlapping = network_spec("b", |spec| spec.pools = vec![pool("10.1.0.0/16")]);
    let error = network_error(&fixture, overlapping).await;
    assert!(
        error.starts_with("subnet 10.1.0.0/16 overlaps with 10.1.0.0/24 of network a"),
        "{error}"
    );
    let error = network_error(&fixture, network_spec("A", |_| {})).await;
    assert!(error.contains("network A already exists"), "names ignore case: {error}");
    add_network(&fixture, "ingress1", |spec| spec.ingress = true).await;
    let error = network_error(&fixture, network_spec("ingress2", |spec| spec.ingress = true)).await;
    assert!(error.contains("ingress network ingress1 already exists"), "{error}");
    assert_eq!(fixture.api.remove_network("ingress1").await.unwrap().spec.name, "ingress1");
    add_network(&fixture, "ingress2", |spec| spec.ingress = true).await;
}

#[tokio::test]
async fn config_from_needs_a_configuration_only_network_with_the_same_driver() {
    use NetworkDriver::{Bridge, Macvlan};
    let fixture = Fixture::single_manager().await;
    let lan = |driver, source: &str| NetworkSpec {
        driver,
        config_from: Some(source.into()),
        ..network_spec("lan", |_| {})
    };
    add_network(&fixture, "ingress", |spec| spec.ingress = true).await;
    let not_config_only = network_error(&fixture, lan(Bridge, "ingress")).await;
    assert!(not_config_only.contains("network ingress (created with"), "{not_config_only}");
    let macvlan_config = |spec: &mut NetworkSpec| {
        spec.driver = Macvlan;
        set_option(spec, "parent", "eth0");
        spec.config_only = true;
    };
    add_network(&fixture, "wire", macvlan_config).await;
    // `config_from` ignores the case of the name.
    let error = network_error(&fixture, lan(Bridge, "Wire")).await;
    assert!(error.contains("use -d macvlan"), "{error}");
    assert!(fixture.api.create_network(lan(Macvlan, "Wire")).await.unwrap().warnings.is_empty());
    let error = fixture.api.remove_network("wire").await.unwrap_err();
    assert!(error.to_string().contains("in use by network lan"), "{error}");
}
