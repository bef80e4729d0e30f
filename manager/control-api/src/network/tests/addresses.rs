//! Tests for the addresses of networks, and for conflicts between networks. `network` applies a
//! change to a valid spec, and `create` returns `ok` or the error message.

use super::*;

#[tokio::test]
async fn invalid_addresses_are_rejected() {
    // Each case is a change of a valid spec, and a part of the expected error.
    let table: &[Case] = &[
        (|s| s.pools = vec![pool("10.1.0.5/24")], "did you mean 10.1.0.0/24?"),
        (|s| s.pools = vec![pool("10.1.0.0/31")], "it must be /8 to /30"),
        (|s| s.pools = vec![pool("0.0.0.0/0")], "it must be /8 to /30"),
        (|s| s.pools = vec![pool("127.0.1.0/24")], "which is reserved for loopback"),
        (|s| s.pools = vec![pool("239.0.0.0/24")], "multicast"),
        (
            |s| s.pools = vec![pool("10.1.0.0/24"), pool("10.1.0.128/25")],
            "overlaps with 10.1.0.0/24",
        ),
        (|s| s.pools = vec![pool("fd00::/64")], "an IPv6 subnet requires --ipv6"),
        (
            |s| {
                s.ipv6 = true;
                s.pools = vec![pool("10.1.0.0/24"), pool("fd00::/64"), pool("fd01::/64")];
            },
            "2 IPv6 subnets for 1 IPv4 subnets",
        ),
        (
            |s| {
                s.pools = vec![pool("10.1.0.0/24")];
                s.pools[0].gateway = "10.2.0.1".parse().ok();
            },
            "IPAMOptions.Configs[0].Gateway: ipam configuration: 10.2.0.1 is not a host address of",
        ),
        (
            |s| {
                s.pools = vec![pool("10.1.0.0/24")];
                s.pools[0].gateway = "10.1.0.255".parse().ok();
            },
            "10.1.0.255 is not a host address of",
        ),
        (
            |s| {
                s.pools = vec![pool("10.1.0.0/24")];
                s.pools[0].range = "10.1.1.0/25".parse().ok();
            },
            "10.1.1.0/25 is not inside 10.1.0.0/24",
        ),
        (
            |s| {
                s.pools = vec![pool("10.1.0.0/24")];
                s.pools[0].aux = [("a".into(), "10.9.0.1".parse().unwrap())].into();
            },
            "a=10.9.0.1 is not a host address of",
        ),
    ];
    check_cases(table).await;
}

#[tokio::test]
async fn conflicting_networks_are_rejected() {
    let fixture = Fixture::single_manager().await;
    assert_eq!(create(&fixture, network("a", |s| s.pools = vec![pool("10.1.0.0/24")])).await, "ok");
    let overlap = create(&fixture, network("b", |s| s.pools = vec![pool("10.1.0.0/16")])).await;
    assert!(overlap.starts_with("subnet 10.1.0.0/16 overlaps with 10.1.0.0/24 of network a"));
    let same = create(&fixture, network("A", |_| {})).await;
    assert!(same.contains("network A already exists"), "{same}");
    assert_eq!(create(&fixture, network("in", |s| s.ingress = true)).await, "ok");
    let second = create(&fixture, network("in2", |s| s.ingress = true)).await;
    assert!(second.contains("ingress network in already exists"), "{second}");
    // `config_from` must name a configuration-only network with the same driver.
    let from_ingress = network("c", |s| {
        s.driver = NetworkDriver::Bridge;
        s.config_from = Some("in".into());
    });
    let not_config_only = create(&fixture, from_ingress).await;
    assert!(not_config_only.contains("network in (created with"), "{not_config_only}");
    let macvlan_config = |s: &mut NetworkSpec| {
        s.driver = NetworkDriver::Macvlan;
        s.options.insert("parent".into(), "eth0".into());
        s.config_only = true;
    };
    assert_eq!(create(&fixture, network("wire", macvlan_config)).await, "ok");
    let use_wire_config = |s: &mut NetworkSpec| s.config_from = Some("Wire".into());
    let bridge = network("lan", |s| {
        s.driver = NetworkDriver::Bridge;
        use_wire_config(s);
    });
    let bridge = create(&fixture, bridge).await;
    assert!(bridge.contains("use -d macvlan"), "{bridge}");
    let lan = network("lan", |s| {
        s.driver = NetworkDriver::Macvlan;
        use_wire_config(s);
    });
    assert_eq!(create(&fixture, lan).await, "ok");
    // Only unused networks that are not predefined can be removed.
    let used = fixture.api.remove_network("wire").await.unwrap_err();
    assert!(used.to_string().contains("in use by network lan"), "{used}");
    let removed = fixture.api.remove_network("in").await.unwrap();
    assert_eq!(removed.spec.name, "in");
    assert_eq!(create(&fixture, network("in2", |s| s.ingress = true)).await, "ok");
    let predefined = fixture.api.remove_network("bridge").await.unwrap_err();
    assert!(predefined.to_string().contains("predefined network"), "{predefined}");
    let unknown = fixture.api.remove_network("zzz").await.unwrap_err();
    assert_eq!(unknown.to_string(), "network zzz not found");
}
