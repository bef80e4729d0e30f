//! The addresses and ports of clients in the mesh, and rejections that must reach them. Node 1 has
//! 10.0.0.1 (fd00::1) and runs task 0; node 2 has 10.0.0.3 (fd00::2) and runs task 1. `Mesh::new`
//! takes the numbers of the tasks that serve port 8080 of both nodes.

use super::*;
use crate::lab::{TCP_TIMEOUT, UDP_TIMEOUT};

/// Opens a connection from this address and port, which another connection can share.
fn connect_from(namespace: &Namespace, from: &str, to: &str) -> Result<Connection> {
    let from: SocketAddr = from.parse()?;
    let to: SocketAddr = to.parse()?;
    let fd = namespace.inside(|| {
        let fd = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        rustix::net::sockopt::set_socket_reuseaddr(&fd, true)?;
        rustix::net::bind(&fd, &from)?;
        rustix::net::connect(&fd, &to)?;
        Ok(fd)
    })?;
    let stream = std::net::TcpStream::from(fd);
    stream.set_read_timeout(Some(TCP_TIMEOUT))?;
    Ok(Connection { stream })
}

/// If NAT rewrote the client's port, the new one could belong to a socket in TIME_WAIT, which would
/// delay the connection by a second.
#[test]
fn client_port_is_kept_through_several_nodes() -> Result<()> {
    let Some(mesh) = Mesh::new(&[0])? else { return Ok(()) };
    // With the sysctl at 1, as on a node with Docker, conntrack also sees bridged packets.
    for (port, sysctl_value) in [(45000, "0"), (45002, "1")] {
        for node in &mesh.nodes {
            node.set("net/bridge/bridge-nf-call-iptables", sysctl_value)?;
        }
        let from = format!("{CLIENT}:{port}");
        let mut connections = [
            connect_from(&mesh.client, &from, "10.0.0.1:8080")?,
            connect_from(&mesh.client, &from, "10.0.0.3:8080")?,
        ];
        // The first connection still works after the second one was used.
        for index in [0, 1, 0] {
            assert_eq!(connections[index].request()?.client, from.parse()?);
        }
    }
    Ok(())
}

#[test]
fn server_bound_to_its_ingress_address_sees_the_client() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[])? else { return Ok(()) };
    let listener = mesh.tasks[0].inside(|| Ok(std::net::TcpListener::bind((task_v4(0), 81))?))?;
    let [frontend, _ipv6] = Frontend::published(Protocol::Tcp, 8080);
    let service = Service::new([Backend::new(task_v4(0)).with_port(81)]);
    mesh.nats[1].change(BTreeMap::from([(frontend, Some(service))]))?;
    let client = mesh.client.connect("10.0.0.3:8080")?;
    let (_, peer) = listener.accept()?;
    assert_eq!(peer, client.stream.local_addr()?);
    Ok(())
}

#[test]
fn udp_client_can_switch_nodes() -> Result<()> {
    let Some(mesh) = Mesh::new(&[0])? else { return Ok(()) };
    let socket = mesh.client.inside(|| Ok(std::net::UdpSocket::bind((CLIENT, 45001))?))?;
    socket.set_read_timeout(Some(UDP_TIMEOUT))?;
    for to in ["10.0.0.1:8080", "10.0.0.3:8080", "10.0.0.1:8080"] {
        socket.connect(to)?;
        assert_eq!(request_udp(&socket)?.client.ip(), CLIENT.parse::<IpAddr>()?, "{to}");
    }
    Ok(())
}

#[test]
fn rejections_by_the_task_reach_the_client() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[])? else { return Ok(()) };
    // The port is closed in the task, whose kernel responds with a reset or ICMP.
    let mut ports = Services::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let [v4, v6] = Frontend::published(protocol, 8081);
        let closed = |address| Service::new([Backend::new(address).with_port(99)]);
        ports.insert(v4, closed(task_v4(0)));
        ports.insert(v6, closed(task_v6(0)));
    }
    for (nat, node_number) in mesh.nats.iter_mut().zip(1..) {
        nat.replace(bridges(node_number), ports.clone())?;
    }
    for to in ["10.0.0.1:8081", "10.0.0.3:8081", "[fd00::1]:8081", "[fd00::2]:8081"] {
        let refused = mesh.client.request(to).expect_err("no server");
        assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused), "tcp {to}");
        let refused = request_udp(&mesh.client.udp(to)?).expect_err("no server");
        assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused), "udp {to}");
    }
    Ok(())
}
