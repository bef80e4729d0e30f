//! DNS responses in sandboxes (network namespaces of containers). `publish(FRONT, "web", 3)` adds a
//! service at 10.1.0.1, with three tasks from 10.1.1.1 on. Addresses in `BACK` start with 10.2.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::UdpSocket;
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
    // Of the eight queries above, only the last one has failed.
    assert!(status.answered >= 7 && status.failed == 1, "{status:?}");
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
    let a = new_namespace();
    let b = new_namespace();
    daemon.publish(FRONT, "web", 1).await;
    daemon.publish(BACK, "db", 1).await;
    daemon.add_sandbox("a", &[FRONT], &a).await;
    daemon.add_sandbox("b", &[BACK], &b).await;
    let code = |namespace, name: &str, record_type| {
        resolve(namespace, &query(name, record_type)).metadata.response_code
    };
    assert_eq!(addresses(&a, "web"), ["10.1.0.1"]);
    assert_eq!(addresses(&b, "db"), ["10.2.0.1"]);
    // An unknown name gets SERVFAIL, because there is no upstream server.
    for (namespace, name) in [(&a, "db"), (&a, "db.back"), (&b, "web"), (&b, "tasks.web.front")] {
        assert_eq!(code(namespace, name, RecordType::A), ResponseCode::ServFail, "{name}");
    }
    let pointer = "1.0.2.10.in-addr.arpa";
    assert_eq!(code(&a, pointer, RecordType::PTR), ResponseCode::ServFail);
    assert_eq!(code(&b, pointer, RecordType::PTR), ResponseCode::NoError);
    // A sandbox that joins a network resolves its names immediately.
    daemon.add_sandbox("a", &[FRONT, BACK], &a).await;
    assert_eq!(addresses(&a, "db"), ["10.2.0.1"]);
    daemon.handle.remove_network(BACK.id()).await.unwrap();
    assert_eq!(code(&a, "db", RecordType::A), ResponseCode::ServFail);
}

/// Starts an upstream server that answers `failing_name` with SERVFAIL and every other name with
/// `address`. It exits after a query for `last.example`. Returns its thread and its port.
fn upstream(
    address: [u8; 4],
    failing_name: Option<&'static str>,
) -> (std::thread::JoinHandle<()>, u16) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let port = socket.local_addr().unwrap().port();
    let serve = move || {
        let mut packet = [0; 4096];
        while let Ok((length, from)) = uninterrupted(|| socket.recv_from(&mut packet)) {
            let query = Message::from_vec(&packet[..length]).unwrap();
            let name = query.queries[0].name().clone();
            let is_last = name.to_string() == "last.example.";
            let mut reply = query.into_response();
            if failing_name == Some(name.to_string().as_str()) {
                reply.metadata.response_code = ResponseCode::ServFail;
            } else {
                let answer = RData::A(A::from(std::net::Ipv4Addr::from(address)));
                reply.add_answer(Record::from_rdata(name, 60, answer));
            }
            socket.send_to(&reply.to_vec().unwrap(), from).unwrap();
            if is_last {
                return;
            }
        }
    };
    (std::thread::spawn(serve), port)
}

#[tokio::test]
async fn other_names_are_forwarded_to_host_nameservers() {
    if !has_namespaces() {
        return;
    }
    let machine = Machine::new();
    let daemon = machine.daemon();
    let namespace = new_namespace();
    let (server, port) = upstream([192, 0, 2, 7], None);
    // No server listens at the first address.
    let closed = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let servers = vec![closed, ([127, 0, 0, 1], port).into()];
    let forwarding =
        |origin| Forwarding { servers: servers.clone(), origin, keeps_single_labels: false };
    let mut sandbox_view = view(&[FRONT]);
    sandbox_view.forwarding = forwarding(QueryNamespace::Node);
    daemon.add_sandbox_with("a", sandbox_view.clone(), &namespace).await;
    assert_eq!(addresses(&namespace, "example.org"), ["192.0.2.7"]);
    // A query sent from the sandbox's namespace cannot reach the node's loopback interface.
    sandbox_view.forwarding = forwarding(QueryNamespace::Sandbox);
    daemon.add_sandbox_with("a", sandbox_view.clone(), &namespace).await;
    let inside = resolve(&namespace, &query("example.org", RecordType::A));
    assert_eq!(inside.metadata.response_code, ResponseCode::ServFail);
    sandbox_view.forwarding = forwarding(QueryNamespace::Node);
    daemon.add_sandbox_with("a", sandbox_view, &namespace).await;
    assert_eq!(addresses(&namespace, "last.example"), ["192.0.2.7"]);
    server.join().unwrap();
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
    let ports = [&internal, &public].map(|(_, port)| *port);
    sandbox_view.forwarding.servers = ports.map(|port| ([127, 0, 0, 1], port).into()).to_vec();
    daemon.add_sandbox_with("a", sandbox_view.clone(), &namespace).await;
    assert_eq!(addresses(&namespace, "broken.example"), ["192.0.2.7"]);
    assert_eq!(addresses(&namespace, "wiki.example"), ["10.0.0.7"]);
    // Make each server exit by sending it a query for `last.example`.
    for (server, port) in [internal, public] {
        sandbox_view.forwarding.servers = vec![([127, 0, 0, 1], port).into()];
        daemon.add_sandbox_with("a", sandbox_view.clone(), &namespace).await;
        addresses(&namespace, "last.example");
        server.join().unwrap();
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
    let set = |port| {
        let mut view = view(&[FRONT]);
        view.dns_port = port;
        daemon.handle.set_sandbox("a".parse().unwrap(), Arc::clone(&namespace), view)
    };
    let error = set(53).await.unwrap_err().to_string();
    assert!(error.contains("sandbox a") && error.contains("in use"), "{error}");
    // Port 0 lets the kernel choose a free port, as for a sandbox that redirects port 53.
    let ports = set(0).await.unwrap();
    assert!(ports.udp != 53 && ports.udp != 0);
    drop(taken);
    // The port may be free only later: a child that another test forks has the socket until `exec`.
    let has_port = async || set(53).await.is_ok_and(|ports| ports.udp == 53);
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
    let response = tokio::task::spawn_blocking(move || {
        [dig("web A"), dig("+tcp web A"), dig("-x 10.1.1.2"), dig("web AAAA")]
    });
    assert_eq!(response.await.unwrap(), ["10.1.0.1\n", "10.1.0.1\n", "web.2.front.\n", ""]);
}
