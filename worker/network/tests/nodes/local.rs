//! Networks that are local to a node: bridges, macvlan and outbound access.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use test_machine::has_namespaces;
use types::network::{AddressPool, NetworkDriver, PublishMode, PublishedPort};

use crate::lab::{
    ANY_ADDRESS, Lab, Namespace, PUBLISHED_PORT, TARGET_PORT, Underlay, attachment, eventually, ip,
    our_links, request,
};

/// A pool in which 10.5.0.2 is reserved as an auxiliary address.
fn pool(subnet: &str, range: Option<&str>) -> AddressPool {
    AddressPool {
        subnet: subnet.parse().unwrap(),
        range: range.map(|range| range.parse().unwrap()),
        gateway: None,
        aux: [("router".to_owned(), ip("10.5.0.2"))].into(),
    }
}

#[tokio::test]
async fn bridge_connects_containers_and_node() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let bridge = lab.add_bridge_with(|spec| spec.pools = vec![pool("10.5.0.0/24", None)]);
    let without_pools = lab.add_bridge_with(|spec| spec.ipv6 = true);
    let (first, first_sandbox) = lab.run_task_with_sandbox(0, &[(bridge, ANY_ADDRESS)]).await;
    let (second, second_sandbox) = lab.run_task_with_sandbox(0, &[(bridge, ANY_ADDRESS)]).await;
    let (third, third_sandbox) =
        lab.run_task_with_sandbox(0, &[(without_pools, ANY_ADDRESS)]).await;
    // .1 is the gateway, .2 is reserved.
    assert_eq!(first_sandbox.own_addresses(), [ip("10.5.0.3")]);
    assert_eq!(second_sandbox.own_addresses(), [ip("10.5.0.4")]);
    let [ipv4, ipv6] = third_sandbox.own_addresses()[..] else { panic!("{third_sandbox:?}") };
    // Without pools, a network gets subnets from Docker's default pools and from fd00::/8.
    assert!(ipv4.to_string().starts_with("172.") && ipv6.to_string().starts_with("fd"));
    lab.container(first).reaches(lab.container(second), ip("10.5.0.4")).unwrap();
    let node = &lab.nodes[0].namespace;
    node.reaches(lab.container(third), ipv4).unwrap();
    node.reaches(lab.container(third), ipv6).unwrap();
    lab.container(first).reaches(node, ip("10.5.0.1")).unwrap();
    assert!(lab.container(first).ip("route show default").contains("via 10.5.0.1"));
}

/// The loopback interface has a larger MTU than bridges accept.
#[tokio::test]
async fn node_with_loopback_address_attaches_containers() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    lab.nodes[0].data_path = vec![ip("127.0.0.1")];
    let bridge = lab.add_bridge();
    let overlay = lab.add_overlay(&["10.0.1.0/24"]);
    // VXLAN takes 50 bytes.
    for (network, address, mtu) in [(bridge, ANY_ADDRESS, 1500), (overlay, "10.0.1.5/24", 1450)] {
        let container = lab.run_task(0, &[(network, address)]).await;
        lab.await_converged(0).await;
        let link = lab.container(container).ip("link show eth0");
        assert!(link.contains(&format!("mtu {mtu}")), "{link}");
    }
}

#[tokio::test]
async fn outbound_bridge_isolates_containers() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let first_network = lab.add_overlay(&["10.0.1.0/24"]);
    let second_network = lab.add_overlay(&["10.0.2.0/24"]);
    let (first, first_sandbox) =
        lab.run_task_with_sandbox(0, &[(first_network, "10.0.1.5/24")]).await;
    let (second, second_sandbox) =
        lab.run_task_with_sandbox(0, &[(second_network, "10.0.2.5/24")]).await;
    // The second interface of each container is on the bridge that leads to the outside.
    let outbound_address = |sandbox: &swarm_network::Sandbox| sandbox.interfaces[1].ipv4().unwrap();
    let node = &lab.nodes[0].namespace;
    node.reaches(lab.container(first), outbound_address(&first_sandbox)).unwrap();
    let reached =
        lab.container(first).reaches(lab.container(second), outbound_address(&second_sandbox));
    assert!(reached.is_err(), "{reached:?}");
}

#[tokio::test]
async fn macvlan_is_connected_to_the_physical_network() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let macvlan = lab.add_network(NetworkDriver::Macvlan, vec![], |spec| {
        spec.pools = vec![pool("10.5.0.0/24", Some("10.5.0.16/28"))];
        spec.options.insert("parent".to_owned(), "eth0".to_owned());
    });
    let (first, first_sandbox) = lab.run_task_with_sandbox(0, &[(macvlan, ANY_ADDRESS)]).await;
    let (second, second_sandbox) = lab.run_task_with_sandbox(0, &[(macvlan, ANY_ADDRESS)]).await;
    assert_eq!(first_sandbox.own_addresses(), [ip("10.5.0.16")]);
    assert_eq!(second_sandbox.own_addresses(), [ip("10.5.0.17")]);
    lab.container(first).reaches(lab.container(second), ip("10.5.0.17")).unwrap();
    // Another host on the same physical network.
    lab.nodes[1].namespace.ip("address add 10.5.0.9/24 dev eth0");
    lab.nodes[1].namespace.reaches(lab.container(first), ip("10.5.0.16")).unwrap();
}

#[tokio::test]
async fn configuration_network_provides_device_and_addresses() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    lab.add_network(NetworkDriver::Macvlan, vec![], |spec| {
        spec.name = "wire-config".to_owned();
        spec.config_only = true;
        spec.pools = vec![pool("10.5.0.0/24", Some("10.5.0.32/28"))];
        spec.options.insert("parent".to_owned(), "eth0".to_owned());
    });
    let macvlan = lab.add_network(NetworkDriver::Macvlan, vec![], |spec| {
        spec.config_from = Some("wire-config".to_owned());
    });
    let (first, first_sandbox) = lab.run_task_with_sandbox(0, &[(macvlan, ANY_ADDRESS)]).await;
    let (second, second_sandbox) = lab.run_task_with_sandbox(0, &[(macvlan, ANY_ADDRESS)]).await;
    assert_eq!(first_sandbox.own_addresses(), [ip("10.5.0.32")]);
    assert_eq!(second_sandbox.own_addresses(), [ip("10.5.0.33")]);
    lab.container(first).reaches(lab.container(second), ip("10.5.0.33")).unwrap();
}

#[tokio::test]
async fn configuration_errors_are_reported() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    let macvlan_on = |parent: &'static str, mode: &'static str| {
        move |spec: &mut types::network::NetworkSpec| {
            spec.pools = vec![pool("10.5.0.0/24", None)];
            spec.options.insert("parent".to_owned(), parent.to_owned());
            spec.options.insert("macvlan_mode".to_owned(), mode.to_owned());
        }
    };
    let missing_parent = lab.add_network(NetworkDriver::Macvlan, vec![], macvlan_on("eth7", ""));
    let bad_mode = lab.add_network(NetworkDriver::Macvlan, vec![], macvlan_on("eth0", "wild"));
    let no_parent = lab.add_network(NetworkDriver::Macvlan, vec![], |_| {});
    let full = lab.add_bridge_with(|spec| spec.pools = vec![pool("10.5.0.0/30", None)]);
    lab.send_endpoint_table();
    let container = Namespace::new();
    let daemon = lab.daemon(0);
    let attempt = async |task_number: u128, network| {
        let task = types::TaskId::from_number(task_number);
        daemon.reserve(task, request(vec![attachment(network, ANY_ADDRESS)], vec![])).await?;
        daemon.attach(task, container.pid()).await
    };
    let cases = [
        (
            missing_parent,
            "network \"net1\" requires interface \"eth7\", which does not exist on this node",
        ),
        (bad_mode, "invalid macvlan_mode \"wild\" of network \"net2\": valid values are bridge"),
        (
            no_parent,
            "network \"net3\" has no parent interface: create it with --opt parent=INTERFACE",
        ),
        (types::NetworkId::from_number(9), "is not known to this node yet"),
    ];
    for ((network, text), task_number) in cases.into_iter().zip(1..) {
        let error = attempt(task_number, network).await.unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
    // The four addresses are those of the network, the gateway, the reserved one and the broadcast.
    let error = attempt(5, full).await.unwrap_err().to_string();
    assert_eq!(error, "no free address in 10.5.0.0/30");
    eventually("no link left", || our_links(&lab.nodes[0].namespace).is_empty().then_some(()));
}

#[tokio::test]
async fn ipv6_clients_reach_a_server_that_listens_on_ipv4() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    let bridge = lab.add_bridge();
    lab.send_endpoint_table();
    let port = PublishedPort {
        target_port: TARGET_PORT,
        published_port: PUBLISHED_PORT,
        mode: PublishMode::Host,
        ..PublishedPort::default()
    };
    let task = types::TaskId::from_number(1);
    let container = Namespace::new();
    let with_port = request(vec![attachment(bridge, ANY_ADDRESS)], vec![port]);
    lab.daemon(0).reserve(task, with_port).await.unwrap();
    lab.daemon(0).attach(task, container.pid()).await.unwrap();
    let server = container.inside(|| TcpListener::bind(("0.0.0.0", TARGET_PORT))).unwrap();
    let node = &lab.nodes[0];
    let public = node.data_path.iter().copied().find(IpAddr::is_ipv6).unwrap();
    for address in [public, ip("::1")] {
        // NAT cannot translate IPv6 to IPv4, so the node starts a relay in user space.
        let connect = || TcpStream::connect(SocketAddr::new(address, PUBLISHED_PORT)).ok();
        let mut client = eventually("the relay", || node.namespace.inside(connect));
        let (mut accepted, _) = server.accept().unwrap();
        accepted.write_all(b"hello").unwrap();
        drop(accepted); // This ends the read below.
        let mut answer = String::new();
        client.read_to_string(&mut answer).unwrap();
        assert_eq!(answer, "hello");
    }
}
