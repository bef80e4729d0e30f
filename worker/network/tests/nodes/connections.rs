//! Connections to a task continue while it drains, and are reset once it has ended.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use test_machine::{TIMEOUT, has_namespaces, uninterrupted};
use types::TaskId;
use types::network::{PublishMode, PublishedPort};

use crate::lab::{
    Lab, Namespace, OUTSIDE_HOST, PUBLISHED_PORT, TARGET_PORT, Underlay, ip, request,
};

/// Echoes received data until the test ends. A failed connection only ends its own thread.
fn start_echo_server(server: &Namespace, port: u16) {
    let listener = server.inside(move || TcpListener::bind(("::", port)).unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            std::thread::spawn(move || {
                let mut reader = stream.try_clone().unwrap();
                std::io::copy(&mut reader, &mut stream)
            });
        }
    });
}

fn connect(client: &Namespace, address: IpAddr, port: u16) -> TcpStream {
    let target = SocketAddr::new(address, port);
    let limit = Duration::from_secs(3);
    let stream = client.inside(move || TcpStream::connect_timeout(&target, limit)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Writes like a client that never reads, and returns the error; `TimedOut` if none occurs.
fn write_until_reset(mut stream: TcpStream) -> ErrorKind {
    let start = std::time::Instant::now();
    while start.elapsed() < TIMEOUT {
        if let Err(error) = stream.write_all(b"log line") {
            return error.kind();
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    ErrorKind::TimedOut
}

#[tokio::test]
async fn connections_are_reset_after_task_exit() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let ingress = lab.add_overlay_with(&["10.0.9.0/24"], |spec| spec.ingress = true);
    let web = lab.add_overlay(&["10.0.1.0/24"]);
    let attachments = [(ingress, "10.0.9.5/24"), (web, "10.0.1.5/24")];
    let server = lab.run_task(1, &attachments).await;
    let client_position = lab.run_task(0, &[(web, "10.0.1.6/24")]).await;
    // The client moves to another service, so that only the server is behind the virtual IP.
    lab.tasks[client_position].service = types::ServiceId::from_number(2);
    lab.publish_service(&[(ingress, "10.0.9.2/24"), (web, "10.0.1.2/24")]);
    lab.send_table_and_converge().await;
    start_echo_server(lab.container(server), TARGET_PORT);
    let client = lab.container(client_position);
    // One connection has the opposite direction: the server opens it.
    let listener = client.inside(|| TcpListener::bind(("0.0.0.0", TARGET_PORT)).unwrap());
    let mut from_server = connect(lab.container(server), ip("10.0.1.6"), TARGET_PORT);
    let (incoming, _) = listener.accept().unwrap();
    incoming.set_read_timeout(Some(TIMEOUT)).unwrap();
    let outside = Namespace::new();
    lab.connect_host(&outside, OUTSIDE_HOST);
    let connect_all = || {
        [
            ("virtual IP", connect(client, ip("10.0.1.2"), TARGET_PORT)),
            ("address of the task", connect(client, ip("10.0.1.5"), TARGET_PORT)),
            ("published port", connect(&outside, lab.nodes[0].address(), PUBLISHED_PORT)),
        ]
    };
    let mut connections = Vec::from(connect_all());
    connections.push(("from the task", incoming));
    let writers = connect_all()
        .map(|(kind, stream)| (kind, std::thread::spawn(|| write_until_reset(stream))));
    // While the task drains, all connections continue. Its own has no echo, so it sends by itself.
    let text = *b"draining";
    from_server.write_all(&text).unwrap();
    lab.tasks[server].serving = false;
    lab.send_endpoint_table();
    lab.await_converged(0).await;
    for (kind, stream) in &mut connections {
        stream.write_all(&text).unwrap();
        stream.read_exact(&mut vec![0; text.len()]).expect(kind);
    }
    // The node fails, so the task cannot close connections. Its clients wait for data.
    lab.nodes[1].namespace.ip("link set eth0 down");
    lab.tasks.remove(server);
    lab.send_endpoint_table();
    for (kind, stream) in &mut connections {
        let error = uninterrupted(|| stream.read(&mut [0])).expect_err(kind);
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{kind}");
    }
    for (kind, writer) in writers {
        let error = writer.join().unwrap();
        assert_eq!(error, ErrorKind::ConnectionReset, "{kind}, without reading");
    }
}

/// Connections of clients outside of the cluster: one that waits for data, and one that only
/// writes.
fn connect_from_outside(lab: &Lab, port: u16) -> (TcpStream, std::thread::JoinHandle<ErrorKind>) {
    let outside = Namespace::new();
    lab.connect_host(&outside, OUTSIDE_HOST);
    let address = lab.nodes[0].address();
    let mut waiting = connect(&outside, address, port);
    waiting.write_all(b"hello").unwrap();
    waiting.read_exact(&mut [0; b"hello".len()]).unwrap();
    let writing = connect(&outside, address, port);
    let writer = std::thread::spawn(move || {
        let error = write_until_reset(writing);
        // The namespace of the client must exist until here.
        drop(outside);
        error
    });
    (waiting, writer)
}

fn assert_reset((mut waiting, writer): (TcpStream, std::thread::JoinHandle<ErrorKind>)) {
    let error = uninterrupted(|| waiting.read(&mut [0])).expect_err("a reset");
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    assert_eq!(writer.join().unwrap(), ErrorKind::ConnectionReset);
}

/// Adds a NAT chain of another program. While one exists, the kernel keeps translating established
/// connections after the daemon has removed its own rules, so only an explicit reset ends them.
fn keep_nat(lab: &Lab) {
    let node = &lab.nodes[0].namespace;
    node.run("nft", "add table ip other");
    let hook = "{ type nat hook postrouting priority 100 ; }";
    node.run("nft", &format!("add chain ip other post {hook}"));
}

#[tokio::test]
async fn connections_are_reset_after_service_removal() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    keep_nat(&lab);
    let ingress = lab.add_overlay_with(&["10.0.9.0/24"], |spec| spec.ingress = true);
    let server = lab.run_task(1, &[(ingress, "10.0.9.5/24")]).await;
    lab.publish_service(&[(ingress, "10.0.9.2/24")]);
    lab.send_table_and_converge().await;
    start_echo_server(lab.container(server), TARGET_PORT);
    let connections = connect_from_outside(&lab, PUBLISHED_PORT);
    // The task cannot close its connections, and the node loses all rules with the network.
    lab.nodes[1].namespace.ip("link set eth0 down");
    lab.tasks.clear();
    lab.services.clear();
    lab.networks.clear();
    lab.send_endpoint_table();
    assert_reset(connections);
}

#[tokio::test]
async fn connections_to_host_mode_ports_are_reset_after_task_exit() {
    if !has_namespaces() {
        return;
    }
    let lab = Lab::with_nodes(1, Underlay::Ipv4);
    keep_nat(&lab);
    lab.send_endpoint_table();
    let daemon = lab.daemon(0);
    let task = TaskId::from_number(1);
    let port = PublishedPort {
        published_port: PUBLISHED_PORT,
        target_port: TARGET_PORT,
        mode: PublishMode::Host,
        ..PublishedPort::default()
    };
    let no_networks = vec![];
    daemon.reserve(task, request(no_networks, vec![port])).await.unwrap();
    let container = Namespace::new();
    daemon.attach(task, container.pid()).await.unwrap();
    lab.await_converged(0).await;
    start_echo_server(&container, TARGET_PORT);
    let connections = connect_from_outside(&lab, PUBLISHED_PORT);
    daemon.release(task).await.unwrap();
    assert_reset(connections);
}
