//! Networks that are local to a node: bridges, macvlan and outbound access.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use test_machine::has_namespaces;
use types::network::{AddressPool, NetworkDriver, PublishMode, PublishedPort};

use crate::lab::{
    ANY_ADDRESS, Lab, Namespace, PUBLISHED_PORT, TARGET_PORT, Underlay, attachment, eventually,
    request,
};

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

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
    let bridge = lab.add_network(NetworkDriver::Bridge, vec![], |spec| {
        spec.pools = vec![pool("10.5.0.0/24", None)];
    });
    let without_pools = lab.add_network(NetworkDriver::Bridge, vec![], |spec| spec.ipv6 = true);
    let (first, first_sandbox) = lab.run_task_with_sandbox(0, &[(bridge, ANY_ADDRESS)]).await;
    let (second, second_sandbox) = lab.run_task_with_sandbox(0, &[(bridge, ANY_ADDRESS)]).await;
    let (third, third_sandbox) =
        lab.run_task_with_sandbox(0, &[(without_pools, ANY_ADDRESS)]).await;
    // .1 is the gateway, .2 is reserved.
    assert_eq!(first_sandbox.own_addresses(), [ip("10.5.0.3")]);
    assert_eq!(second_sandbox.own_addresses(), [ip("10.5.0.4")]);
    let [ipv4, ipv6] = third_sandbox.own_addresses()[..] else { panic!("{third_sandbox:?}") };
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
    let bridge = lab.add_network(NetworkDriver::Bridge, vec![], |_| {});
    let overlay = lab.add_overlay(&["10.0.1.0/24"], |_| {});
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
    let first_network = lab.add_overlay(&["10.0.1.0/24"], |_| {});
    let second_network = lab.add_overlay(&["10.0.2.0/24"], |_| {});
    let (first, first_sandbox) =
        lab.run_task_with_sandbox(0, &[(first_network, "10.0.1.5/24")]).await;
    let (second, second_sandbox) =
        lab.run_task_with_sandbox(0, &[(second_network, "10.0.2.5/24")]).await;
    let outbound_address = |sandbox: &swarm_network::Sandbox| sandbox.interfaces[1].ipv4().unwrap();
    let node = &lab.nodes[0].namespace;
    node.reaches(lab.container(first), outbound_address(&first_sandbox)).unwrap();
    let seen =
        lab.container(first).reaches(lab.container(second), outbound_address(&second_sandbox));
    assert!(seen.is_err(), "{seen:?}");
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
    // The network without a parent gets a tiny subnet, in which no address is free.
    let options = |parent: &'static str, mode: &'static str| {
        move |spec: &mut types::network::NetworkSpec| {
            let subnet = if parent.is_empty() { "10.5.0.0/30" } else { "10.5.0.0/24" };
            spec.pools = vec![pool(subnet, None)];
            spec.options.insert("parent".to_owned(), parent.to_owned());
            spec.options.insert("macvlan_mode".to_owned(), mode.to_owned());
        }
    };
    let missing_parent = lab.add_network(NetworkDriver::Macvlan, vec![], options("eth7", ""));
    let bad_mode = lab.add_network(NetworkDriver::Macvlan, vec![], options("eth0", "wild"));
    let no_parent = lab.add_network(NetworkDriver::Macvlan, vec![], |_| {});
    let full = lab.add_network(NetworkDriver::Bridge, vec![], options("", ""));
    lab.send_endpoint_table();
    let container = Namespace::new();
    let network = lab.network(0).clone();
    let attempt = async |number: u128, id| {
        let task = types::TaskId::from_number(number);
        let attachment = attachment(id, ANY_ADDRESS);
        network.reserve(task, request(vec![attachment], vec![])).await?;
        network.attach(task, container.pid()).await
    };
    for (number, id, text) in [
        (
            1,
            missing_parent,
            "network \"net1\" requires interface \"eth7\", which does not exist on this node",
        ),
        (2, bad_mode, "invalid macvlan_mode \"wild\" of network \"net2\": valid values are bridge"),
        (
            3,
            no_parent,
            "network \"net3\" has no parent interface: create it with --opt parent=INTERFACE",
        ),
        (4, types::NetworkId::from_number(9), "is not known to this node yet"),
    ] {
        let error = attempt(number, id).await.unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
    // Of four addresses, two are special, one is the gateway and one is reserved.
    let error = attempt(5, full).await.unwrap_err().to_string();
    assert_eq!(error, "no free address in 10.5.0.0/30");
    eventually("no link left", || {
        let links = lab.nodes[0].namespace.ip("-o link show");
        (!links.contains("sw-")).then_some(())
    });
}

#[tokio::test]
async fn ipv6_clients_reach_a_server_that_listens_on_ipv4() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    let bridge = lab.add_network(NetworkDriver::Bridge, vec![], |_| {});
    let attachment = attachment(bridge, ANY_ADDRESS);
    lab.send_endpoint_table();
    let port = PublishedPort {
        target_port: TARGET_PORT,
        published_port: PUBLISHED_PORT,
        mode: PublishMode::Host,
        ..PublishedPort::default()
    };
    let task = types::TaskId::from_number(1);
    let container = Namespace::new();
    let request = request(vec![attachment], vec![port]);
    lab.network(0).reserve(task, request).await.unwrap();
    lab.network(0).attach(task, container.pid()).await.unwrap();
    let server = container.inside(|| TcpListener::bind("0.0.0.0:80")).unwrap();
    let node = &lab.nodes[0];
    let public = node.data_path.iter().copied().find(IpAddr::is_ipv6).unwrap();
    for address in [public, ip("::1")] {
        // NAT cannot translate IPv6 to IPv4, so the node starts a relay in user space.
        let connect = || TcpStream::connect(SocketAddr::new(address, PUBLISHED_PORT)).ok();
        let mut client = eventually("the relay", || node.namespace.inside(connect));
        server.accept().unwrap().0.write_all(b"hello").unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).unwrap();
        assert_eq!(answer, "hello");
    }
}
