//! `/etc/hosts` and `/etc/resolv.conf` of tasks.

use std::sync::Arc;

use network::{DEFAULT_BRIDGE, Interface, InterfaceKind, LinkName};
use types::id::short_id;
use types::network::{NetworkAttachment, NetworkAttachmentSpec, NetworkTarget};
use types::{NetworkId, TaskId};

use super::*;

/// An interface on `network`; with `None`, the one that only carries outbound traffic.
fn interface(network: Option<NetworkId>, addresses: &[&str]) -> Interface {
    Interface {
        name: "eth0".to_owned(),
        network,
        is_ingress: false,
        base: InterfaceKind::Bridge {
            bridge: LinkName::outbound(),
            port: LinkName::port(TaskId::from_number(1), 0),
            is_isolated: false,
        },
        mac: [2, 0x42, 10, 0, 1, 5],
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        on_link: vec![],
        gateways: vec![],
        mesh_gateways: vec![],
        proxy_address: None,
        requested_mtu: None,
        sysctls: [].into(),
        link_local: vec![],
    }
}

fn user_defined_network() -> NetworkId {
    NetworkId::from_number(7)
}

/// The lines of `/etc/hosts`, each with its address and first name.
fn lines(hosts: &[HostEntry]) -> Vec<String> {
    hosts.iter().map(|host| format!("{} {}", host.address, host.names[0])).collect()
}

#[test]
fn hostname_resolves_everywhere_and_embedded_dns_needs_a_user_defined_network() {
    let task = crate::plan::tests::task();
    let addresses = ["10.0.1.5/24", "fd00:1::5/64"];
    let id = crate::container_id(task.id);
    // The node has no loopback server, so containers can use its settings as they are.
    let node_conf = ResolvConf::parse("nameserver 10.9.9.9");
    // An empty hostname defaults to the short ID of the container.
    for (network, hostname, expected_name, expected_server) in [
        (Some(user_defined_network()), "", short_id(&id), "127.0.0.11"),
        (Some(user_defined_network()), "me", "me", "127.0.0.11"),
        (Some(DEFAULT_BRIDGE), "me", "me", "10.9.9.9"),
        (None, "me", "me", "10.9.9.9"),
    ] {
        let sandbox = Sandbox::new(task.id, vec![interface(network, &addresses)]);
        assert_eq!(
            lines(&hosts(&task, hostname, sandbox.own_addresses(), Some(&sandbox))),
            [format!("10.0.1.5 {expected_name}"), format!("fd00:1::5 {expected_name}")]
        );
        let dns = dns_settings(&task, Some(&sandbox), &node_conf, &node_conf).unwrap();
        assert_eq!(dns.nameservers[0].to_string(), expected_server, "{network:?}");
    }
}

#[test]
fn host_gateway_is_the_address_of_the_node() {
    let mut task = crate::plan::tests::task();
    Arc::make_mut(&mut task.spec).container.hosts = ["10.0.0.5 db", "host-gateway node"]
        .map(|text| text.to_owned().try_into().unwrap())
        .to_vec();
    let overlay = interface(Some(user_defined_network()), &[]);
    let sandbox = |interfaces: &[&Interface]| {
        Sandbox::new(task.id, interfaces.iter().copied().cloned().collect())
    };
    let mut outbound = interface(None, &[]);
    // The IPv4 gateway is preferred, although it comes second.
    outbound.gateways = vec!["fd00::1".parse().unwrap(), "172.18.0.1".parse().unwrap()];
    // Without addresses of its own, the container has no lines for its hostname.
    let host_lines =
        |task: &Task, sandbox: Option<&Sandbox>| lines(&hosts(task, "me", vec![], sandbox));
    let connected = sandbox(&[&overlay, &outbound]);
    let expected = ["10.0.0.5 db", "172.18.0.1 node"];
    assert_eq!(host_lines(&task, Some(&connected)), expected);
    let internal = sandbox(&[&overlay]);
    assert_eq!(host_lines(&task, Some(&internal)), ["10.0.0.5 db"]);
    // The gateway of a macvlan network is a router outside, and not this node.
    let mut macvlan = overlay;
    macvlan.gateways.clone_from(&outbound.gateways);
    macvlan.base = InterfaceKind::Device {
        parent: LinkName::outbound(),
        kind: network::DeviceKind::Macvlan,
        mode: String::new(),
    };
    assert_eq!(host_lines(&task, Some(&sandbox(&[&macvlan]))), ["10.0.0.5 db"]);

    assert_eq!(host_lines(&task, None), ["10.0.0.5 db"], "no network");
    Arc::make_mut(&mut task.spec).networks = vec![NetworkAttachmentSpec {
        target: NetworkTarget::Host,
        ..NetworkAttachmentSpec::default()
    }];
    assert_eq!(host_lines(&task, None), ["10.0.0.5 db", "127.0.0.1 node"]);
}

#[test]
fn containers_use_dns_settings_of_their_spec() {
    let node_conf = ResolvConf::parse("nameserver 127.0.0.53\nsearch corp");
    let conf_without_loopback = ResolvConf::parse("nameserver 10.9.9.9\nsearch corp");
    let mut task = crate::plan::tests::task();
    let web = interface(Some(user_defined_network()), &["10.0.1.5/24"]);
    let sandbox = Sandbox::new(task.id, vec![web]);
    // Returns the nameservers, the search domains and the options.
    let resolv_conf = |task: &Task, sandbox| {
        let dns = dns_settings(task, sandbox, &node_conf, &conf_without_loopback)?;
        let servers: Vec<_> = dns.nameservers.iter().map(ToString::to_string).collect();
        Some([servers.join(" "), dns.search.join(" "), dns.options.join(" ")])
    };
    let expected = |texts: [&str; 3]| Some(texts.map(str::to_owned));
    assert_eq!(resolv_conf(&task, Some(&sandbox)), expected(["127.0.0.11", "corp", "ndots:0"]));
    assert_eq!(resolv_conf(&task, None), expected(["10.9.9.9", "corp", ""]));
    let dns = &mut Arc::make_mut(&mut task.spec).container.dns;
    dns.options = vec!["ndots:2".to_owned()];
    assert_eq!(resolv_conf(&task, None), expected(["10.9.9.9", "corp", "ndots:2"]));
    let dns = &mut Arc::make_mut(&mut task.spec).container.dns;
    dns.nameservers = vec!["10.1.1.1".parse().unwrap()];
    // A dot removes the search domains of the node.
    dns.search = vec![".".to_owned()];
    assert_eq!(resolv_conf(&task, Some(&sandbox)), expected(["127.0.0.11", "", "ndots:2"]));
    assert_eq!(resolv_conf(&task, None), expected(["10.1.1.1", "", "ndots:2"]));
}

#[test]
fn resolv_conf_follows_networks_unless_edited() {
    let dir = tempfile::tempdir().unwrap();
    let task = crate::plan::tests::task();
    let path = dir.path().join("resolv.conf");
    let sandbox_on =
        |network| Sandbox::new(task.id, vec![interface(Some(network), &["10.0.1.5/24"])]);
    let bridge = sandbox_on(DEFAULT_BRIDGE);
    let web = sandbox_on(user_defined_network());
    let text = |sandbox| {
        let dns = dns_settings(&task, Some(sandbox), &host_resolv_conf(), &reachable_resolv_conf());
        dns.unwrap().to_string()
    };
    std::fs::write(&path, text(&bridge)).unwrap();
    for sandbox in [&web, &bridge, &web] {
        update_resolv_conf(&path, &task, Some(sandbox)).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text(sandbox));
    }
    let edited = "nameserver 192.0.2.53\n";
    std::fs::write(&path, edited).unwrap();
    update_resolv_conf(&path, &task, Some(&bridge)).unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), edited);
}

#[test]
fn hostname_resolves_with_and_without_its_domain() {
    let mut task = crate::plan::tests::task();
    let names = hostname_variants("web.example.test".to_owned(), &task);
    assert_eq!(names, ["web.example.test", "web"]);
    let sysctls = &mut Arc::make_mut(&mut task.spec).container.sysctls;
    sysctls.insert(DOMAIN_NAME.into(), "example.test".to_owned());
    assert_eq!(hostname_variants("web".to_owned(), &task), names);
}

#[test]
fn only_replica_has_the_names_of_its_service() {
    let mut task = crate::plan::tests::task();
    let attachment = |network, address: &str| NetworkAttachment {
        network,
        addresses: vec![address.parse().unwrap()],
        aliases: vec![],
    };
    let ingress = attachment(NetworkId::from_number(8), "241.0.0.5/16");
    task.attachments = vec![ingress, attachment(user_defined_network(), "10.0.1.5/24")];
    let spec = Arc::make_mut(&mut task.spec);
    spec.container.hosts = vec!["10.9.9.9 taken".to_owned().try_into().unwrap()];
    spec.networks = vec![NetworkAttachmentSpec {
        target: NetworkTarget::Id(user_defined_network()),
        aliases: vec!["taken".to_owned(), "kafka".to_owned()],
        ..NetworkAttachmentSpec::default()
    }];
    assert_eq!(lines(&hosts(&task, "", vec![], None)), ["10.9.9.9 taken"]);
    task.has_service_names = true;
    assert_eq!(lines(&hosts(&task, "", vec![], None)), ["10.9.9.9 taken", "10.0.1.5 kafka"]);
    let own = vec!["10.0.1.5".parse().unwrap()];
    assert_eq!(lines(&hosts(&task, "kafka", own, None)), ["10.9.9.9 taken", "10.0.1.5 kafka"]);
}
