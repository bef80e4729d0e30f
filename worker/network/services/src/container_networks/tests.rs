//! Conversion of requested networks and ports.

use super::*;

fn endpoint(network: &str) -> NetworkEndpoint {
    NetworkEndpoint { network: network.to_owned(), ..NetworkEndpoint::default() }
}

/// Publishes `target_port` of the container on the node. An empty `host_ip` stands for none.
fn port(published_port: u16, target_port: u16, host_ip: &str) -> PublishedPort {
    PublishedPort {
        published_port,
        target_port,
        host_ip: (!host_ip.is_empty()).then(|| host_ip.parse().unwrap()),
        ..PublishedPort::default()
    }
}

/// The error, or a summary like `bridge 127.0.0.1:8080:80/tcp`: the networks, then `target=MODE`
/// for the modes host and none, `shares=CONTAINER`, and the ports. The host port 0 lets the node
/// select one. The image exposes the ports 80 and 81.
fn show(spec: &LocalSpec) -> String {
    let image_ports = ["80-81".to_owned()];
    let networks = match ContainerNetworks::new(vec!["name".to_owned()], spec, &image_ports) {
        Ok(networks) => networks,
        Err(error) => return error.to_string(),
    };
    let endpoints = networks.endpoints.iter().map(|endpoint| endpoint.network.clone());
    let targets = networks.targets().into_iter().map(|mode| format!("target={}", mode.target));
    let shared = networks.shared_with().map(|key| format!("shares={key}"));
    let ports = networks.ports.iter().map(|port| {
        let address = port.host_ip.map_or_else(String::new, |ip| format!("{ip}:"));
        let published = port.published_port;
        let target = port.target_port;
        assert_eq!(port.mode, PublishMode::Host);
        format!("{address}{published}:{target}/{}", port.protocol)
    });
    endpoints.chain(targets).chain(shared).chain(ports).collect::<Vec<_>>().join(" ")
}

#[test]
fn network_modes_follow_docker() {
    // The empty mode is that of a user who has not specified any.
    for (mode, networks, expected) in [
        ("", &[][..], "bridge"),
        ("default", &[], "default"),
        ("bridge", &[], "bridge"),
        ("", &["front", "back"], "front back"),
        ("front", &["front", "back"], "front back"),
        ("front", &[], "front"),
        ("host", &[], "target=host"),
        ("none", &[], "target=none"),
        ("container:db", &[], "shares=db"),
        ("host", &["front"], "network mode host excludes other networks"),
        ("", &["host"], "\"host\" is not a network"),
        ("", &[""], "\"\" is not a network"),
    ] {
        let spec = LocalSpec {
            network_mode: NetworkMode::new(mode),
            networks: networks.iter().map(|name| endpoint(name)).collect(),
            ..LocalSpec::default()
        };
        let shown = show(&spec);
        assert!(shown.starts_with(expected), "{mode} {networks:?}: {shown}");
    }
}

#[test]
fn published_and_exposed_ports() {
    // The spec also exposes 9/sctp. The empty mode is the default.
    for (mode, ports, publish_all, expected) in [
        ("", vec![port(8080, 80, "")], false, "bridge 8080:80/tcp"),
        ("", vec![port(0, 80, "0.0.0.0")], false, "bridge 0.0.0.0:0:80/tcp"),
        ("", vec![port(1, 80, "127.0.0.1")], false, "bridge 127.0.0.1:1:80/tcp"),
        ("", vec![], true, "bridge 0:9/sctp 0:80/tcp 0:81/tcp"),
        ("", vec![port(1, 80, "")], true, "bridge 1:80/tcp 0:9/sctp 0:81/tcp"),
        // With the host network, ports are ignored, because the program binds them itself.
        ("host", vec![port(1, 80, "")], true, "target=host"),
        ("container:db", vec![port(1, 80, "")], false, "ports belong to the container"),
        (
            "",
            vec![PublishedPort { protocol: Protocol::Udp, ..port(1, 80, "::1") }],
            false,
            "port 80 cannot be published at ::1",
        ),
        ("", vec![port(1, 0, "")], false, "the container port of a published port is required"),
        ("", vec![port(1, 80, ""); PORTS_MAX + 1], false, "1025 published ports exceed the limit"),
    ] {
        let spec = LocalSpec {
            network_mode: NetworkMode::new(mode),
            ports,
            publish_all,
            exposed_ports: vec!["9/sctp".to_owned()],
            ..LocalSpec::default()
        };
        let shown = show(&spec);
        assert!(shown.starts_with(expected), "{expected}: {shown}");
    }
}

#[test]
fn addresses_and_names_are_checked() {
    let check_changed = |change: fn(&mut NetworkEndpoint)| {
        let mut endpoint = endpoint("front");
        change(&mut endpoint);
        checked_endpoint(&endpoint)
    };
    let full = check_changed(|endpoint| {
        endpoint.ips = vec!["10.1.0.5".parse().unwrap(), "fd00::5".parse().unwrap()];
        endpoint.mac_address = "02-42-AC-11-00-02".to_owned();
        endpoint.aliases = vec!["db".to_owned()];
    });
    assert_eq!(full.unwrap().mac, Some([2, 0x42, 0xac, 0x11, 0, 2]));
    for (change, expected) in [
        (
            (|endpoint| {
                endpoint.ips = ["10.1.0.5", "10.1.0.6"].map(|ip| ip.parse().unwrap()).to_vec()
            }) as fn(&mut NetworkEndpoint),
            "10.1.0.6 on network front: use at most one address",
        ),
        // Bytes with one digit, a multicast address, and five bytes.
        (|endpoint| endpoint.mac_address = "1:2:3:4:5:6".to_owned(), "is not a valid MAC"),
        (|endpoint| endpoint.mac_address = "01:00:00:00:00:01".to_owned(), "is not a valid MAC"),
        (|endpoint| endpoint.mac_address = "02:42:ac:11:00".to_owned(), "is not a valid MAC"),
        (|endpoint| endpoint.aliases = vec!["a b".to_owned()], "\"a b\" is not a valid name"),
        (|endpoint| endpoint.aliases = vec!["a".into(); LIST_LEN_MAX + 1], "more than 64 aliases"),
        (
            |endpoint| {
                endpoint.network = "bridge".to_owned();
                endpoint.ips = vec!["172.17.0.9".parse().unwrap()];
            },
            "the default bridge supports neither aliases nor",
        ),
    ] {
        let error = check_changed(change).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn invalid_exposed_ports_are_rejected() {
    for invalid_ports in ["", "0", "9-8", "80/icmp", "70000", "a-b/tcp"] {
        exposed_ports(invalid_ports).unwrap_err();
    }
}

#[test]
fn links_are_accepted_as_inspect_shows_them() {
    for (text, alias) in [("db", "db"), ("/db", "db"), ("db:sql", "sql"), ("/db:sql", "sql")] {
        assert_eq!(parse_link(text), Ok(Link { container: "db".into(), alias: alias.into() }));
    }
    assert_eq!(split_link("/db:/app/sql"), ("db", "sql"));
    parse_link("db:").unwrap_err();
}
