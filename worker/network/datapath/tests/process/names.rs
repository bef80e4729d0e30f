//! DNS responses in sandboxes (network namespaces of containers). `publish(FRONT, "web", 3)` adds a
//! service with the ID `owner-of-web` and the virtual IP 10.1.0.1, but none in IPv6. Its three
//! tasks have the addresses from 10.1.1.1 and fd00::1:1 on. Addresses in `BACK` start with 10.2.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::Arc;

use datapath_client::{Forwarding, QueryNamespace};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType, rdata::A};
use test_machine::{TIMEOUT, has_namespaces, has_program, missing, uninterrupted, until};

use crate::machine::{
    BACK, FRONT, Machine, addresses, descriptor_path, new_namespace, query, record_texts, resolve,
    resolve_tcp, view,
};

/// A query for this name makes an [`Upstream`] server exit after its response.
const LAST_NAME: &str = "last.example.";

#[tokio::test]
async fn names_are_resolved_in_the_sandbox() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let daemon = machine.daemon();
    let namespace = new_namespace();
    daemon.publish(FRONT, "web", 3).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    assert_eq!(addresses(&namespace, "web"), ["10.1.0.1"]);
    assert_eq!(addresses(&namespace, "WEB.front."), ["10.1.0.1"]);
    assert_eq!(addresses(&namespace, "tasks.web"), ["10.1.1.1", "10.1.1.2", "10.1.1.3"]);
    assert_eq!(addresses(&namespace, "web.2"), ["10.1.1.2"]);
    let reply = resolve(&namespace, &query("web", RecordType::AAAA));
    assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
    assert!(reply.answers.is_empty());
    assert_eq!(
        record_texts(&resolve(&namespace, &query("web.1", RecordType::AAAA))),
        ["fd00::1:1"]
    );
    let pointer = query("1.0.1.10.in-addr.arpa", RecordType::PTR);
    assert_eq!(record_texts(&resolve(&namespace, &pointer)), ["web.front."]);
    assert_eq!(record_texts(&resolve_tcp(&namespace, &pointer)), ["web.front."]);
    // Without upstream servers the query fails immediately.
    let unknown = resolve(&namespace, &query("example.org", RecordType::A));
    assert_eq!(unknown.metadata.response_code, ResponseCode::ServFail);
    let status = daemon.handle.status().await.unwrap().unwrap();
    assert_eq!(status.sandboxes.len(), 1);
    let records = &status.networks[&FRONT.id()];
    assert!(records.keys().eq(["owner-of-web"]), "{records:?}");
    // Of the nine queries above, only the last one has failed.
    assert_eq!((status.answered, status.failed), (8, 1), "{status:?}");
    daemon.handle.end().await.unwrap();
    daemon.stop().await;
}

#[tokio::test]
async fn large_responses_use_tcp() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let daemon = machine.daemon();
    let namespace = new_namespace();
    daemon.publish(FRONT, "web", 200).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    let all = query("tasks.web", RecordType::A);
    let truncated = resolve(&namespace, &all);
    assert!(truncated.metadata.truncation && !truncated.answers.is_empty());
    assert_eq!(resolve_tcp(&namespace, &all).answers.len(), 200);
}

#[tokio::test]
async fn names_are_visible_only_on_their_network() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let daemon = machine.daemon();
    let front = new_namespace();
    let back = new_namespace();
    daemon.publish(FRONT, "web", 1).await;
    daemon.publish(BACK, "db", 1).await;
    daemon.add_sandbox("a", &[FRONT], &front).await;
    daemon.add_sandbox("b", &[BACK], &back).await;
    let code = |namespace, name: &str, record_type| {
        resolve(namespace, &query(name, record_type)).metadata.response_code
    };
    assert_eq!(addresses(&front, "web"), ["10.1.0.1"]);
    assert_eq!(addresses(&back, "db"), ["10.2.0.1"]);
    // An unknown name gets SERVFAIL, because there is no upstream server.
    let hidden = [(&front, "db"), (&front, "db.back"), (&back, "web"), (&back, "tasks.web.front")];
    for (namespace, name) in hidden {
        assert_eq!(code(namespace, name, RecordType::A), ResponseCode::ServFail, "{name}");
    }
    let pointer = "1.0.2.10.in-addr.arpa";
    assert_eq!(code(&front, pointer, RecordType::PTR), ResponseCode::ServFail);
    assert_eq!(code(&back, pointer, RecordType::PTR), ResponseCode::NoError);
    // A sandbox that joins a network resolves its names immediately.
    daemon.add_sandbox("a", &[FRONT, BACK], &front).await;
    assert_eq!(addresses(&front, "db"), ["10.2.0.1"]);
    daemon.handle.remove_network(BACK.id()).await.unwrap();
    assert_eq!(code(&front, "db", RecordType::A), ResponseCode::ServFail);
}

struct Upstream {
    thread: std::thread::JoinHandle<()>,
    address: SocketAddr,
}

/// Starts a DNS server that answers `failing_name` with SERVFAIL and all others with `answer_ip`.
fn upstream(answer_ip: [u8; 4], failing_name: Option<&'static str>) -> Upstream {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let address = socket.local_addr().unwrap();
    let serve = move || {
        let mut packet = [0; 4096];
        while let Ok((length, from)) = uninterrupted(|| socket.recv_from(&mut packet)) {
            let query = Message::from_vec(&packet[..length]).unwrap();
            let name = query.queries[0].name().clone();
            let is_last = name.to_string() == LAST_NAME;
            let mut reply = query.into_response();
            if failing_name == Some(name.to_string().as_str()) {
                reply.metadata.response_code = ResponseCode::ServFail;
            } else {
                let answer = RData::A(A::from(std::net::Ipv4Addr::from(answer_ip)));
                let ttl_secs = 60;
                reply.add_answer(Record::from_rdata(name, ttl_secs, answer));
            }
            socket.send_to(&reply.to_vec().unwrap(), from).unwrap();
            if is_last {
                return;
            }
        }
    };
    Upstream { thread: std::thread::spawn(serve), address }
}

#[tokio::test]
async fn other_names_are_forwarded_to_host_nameservers() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let daemon = machine.daemon();
    let namespace = new_namespace();
    let server = upstream([192, 0, 2, 7], None);
    // No server listens at the first address.
    let closed = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let servers = vec![closed, server.address];
    let forwarding =
        |origin| Forwarding { servers: servers.clone(), origin, keeps_single_labels: false };
    let mut sandbox_view = view(&[FRONT]);
    sandbox_view.forwarding = forwarding(QueryNamespace::Node);
    daemon.add_sandbox_with_view("a", sandbox_view.clone(), &namespace).await;
    assert_eq!(addresses(&namespace, "example.org"), ["192.0.2.7"]);
    // A query sent from the sandbox's namespace cannot reach the node's loopback interface.
    sandbox_view.forwarding = forwarding(QueryNamespace::Sandbox);
    daemon.add_sandbox_with_view("a", sandbox_view.clone(), &namespace).await;
    let inside = resolve(&namespace, &query("example.org", RecordType::A));
    assert_eq!(inside.metadata.response_code, ResponseCode::ServFail);
    sandbox_view.forwarding = forwarding(QueryNamespace::Node);
    daemon.add_sandbox_with_view("a", sandbox_view, &namespace).await;
    assert_eq!(addresses(&namespace, LAST_NAME), ["192.0.2.7"]);
    server.thread.join().unwrap();
}

#[tokio::test]
async fn failure_for_one_name_does_not_change_the_order_of_servers() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let daemon = machine.daemon();
    let namespace = new_namespace();
    let internal = upstream([10, 0, 0, 7], Some("broken.example."));
    let public = upstream([192, 0, 2, 7], None);
    let mut sandbox_view = view(&[FRONT]);
    sandbox_view.forwarding.servers = vec![internal.address, public.address];
    daemon.add_sandbox_with_view("a", sandbox_view.clone(), &namespace).await;
    assert_eq!(addresses(&namespace, "broken.example"), ["192.0.2.7"]);
    assert_eq!(addresses(&namespace, "wiki.example"), ["10.0.0.7"]);
    for server in [internal, public] {
        sandbox_view.forwarding.servers = vec![server.address];
        daemon.add_sandbox_with_view("a", sandbox_view.clone(), &namespace).await;
        addresses(&namespace, LAST_NAME);
        server.thread.join().unwrap();
    }
}

#[tokio::test]
async fn port_conflict_is_reported() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let daemon = machine.daemon();
    let namespace = new_namespace();
    let taken = datapath::namespace::within(&namespace, || UdpSocket::bind("0.0.0.0:53")).unwrap();
    let set_dns_port = |port| {
        let mut view = view(&[FRONT]);
        view.dns_port = port;
        daemon.handle.set_sandbox("a".parse().unwrap(), Arc::clone(&namespace), view)
    };
    let error = set_dns_port(53).await.unwrap_err().to_string();
    assert!(error.contains("sandbox a") && error.contains("in use"), "{error}");
    // Port 0 lets the kernel choose a free port, as for a sandbox that redirects port 53.
    let ports = set_dns_port(0).await.unwrap();
    assert!(ports.udp != 53 && ports.udp != 0);
    drop(taken);
    // The drop may not free the port at once: a child that another test has forked keeps a copy of
    // the socket until its `exec`.
    let has_port = async || set_dns_port(53).await.is_ok_and(|ports| ports.udp == 53);
    until("port 53", has_port).await;
}

#[tokio::test]
async fn dig_resolves_names() {
    if !has_namespaces() {
        return;
    }
    if !has_program("dig") {
        missing("dig is not installed");
        return;
    }
    let machine = Machine::new();
    let daemon = machine.daemon();
    let namespace = new_namespace();
    daemon.publish(FRONT, "web", 2).await;
    daemon.add_sandbox("a", &[FRONT], &namespace).await;
    let path = descriptor_path(&namespace);
    let dig = move |arguments: &str| {
        let output = Command::new("nsenter")
            .arg(format!("--net={path}"))
            .args(["dig", "@127.0.0.11", "+short"])
            .args(arguments.split_whitespace())
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let run_digs = move || [dig("web A"), dig("+tcp web A"), dig("-x 10.1.1.2"), dig("web AAAA")];
    let outputs = tokio::task::spawn_blocking(run_digs).await.unwrap();
    assert_eq!(outputs, ["10.1.0.1\n", "10.1.0.1\n", "web.2.front.\n", ""]);
}
