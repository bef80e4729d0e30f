//! Round trips of messages other than the objects of the store. The values are arbitrary.

use swarm_proto::convert::{decode_event, encode_event};
use swarm_proto::{control, dispatcher, logs, objects};
use types::finding::{Check, Finding};
use types::host_check::{BlockedPath, CheckedNode, Firewall, HostCheck, HostCheckOrder};
use types::logs::{LogBatch, LogLine, LogOptions, LogSelector, LogStreamName, TaskLogLine};
use types::network_check::{NetworkCheck, NetworkDifference, NodeCheck};
use types::stack::{StackContent, StackSpec};
use types::{
    ContainerRequest, Event, EventIndex, EventKind, NetworkId, NetworkSpec, NodeId, SecretBytes,
    SecretSpec, ServiceId, ServiceSpec, TaskId, Timestamp,
};

#[test]
fn stack_roundtrips() {
    let content = |name: &str, data: Option<&[u8]>| StackContent {
        spec: SecretSpec { name: name.into(), ..SecretSpec::default() },
        data: data.map(|data| SecretBytes::new(data.to_vec())),
    };
    let stack = StackSpec {
        name: "shop".into(),
        networks: vec![NetworkSpec::default()],
        secrets: vec![content("key", Some(b"k")), content("external", None)],
        configs: vec![content("site", Some(b""))],
        services: vec![ServiceSpec::default()],
    };
    assert_eq!(StackSpec::try_from(objects::StackSpec::from(&stack)), Ok(stack));
}

#[test]
fn container_request_roundtrips() {
    for task in [None, Some(TaskId::from_number(7))] {
        let request = ContainerRequest {
            method: "Exec".to_owned(),
            task,
            user: "client ci".to_owned(),
            origin: "192.0.2.1:5".to_owned(),
            certificate: "c1".to_owned(),
            subject: "ls".to_owned(),
            confinement: Some(types::deployer::Confinement {
                stacks: vec!["shop".into()],
                grants: vec!["exec".into()],
            }),
        };
        let message = dispatcher::ContainerRequest::from(&request);
        assert_eq!(ContainerRequest::try_from(message), Ok(request));
    }
}

#[test]
fn event_roundtrips() {
    let base_event = Event::local(Timestamp(7), EventKind::Container, "attach", "container-id");
    let event = Event {
        index: EventIndex { entry: 9, number: 3 },
        node: Some(NodeId::from_number(3)),
        ..base_event.with("name", "web.1")
    };
    assert_eq!(decode_event(&encode_event(&event)), Ok(event));
}

#[test]
fn node_check_roundtrips() {
    let node_check = NodeCheck {
        node: NodeId::from_number(1),
        hostname: "n1".into(),
        problem: String::new(),
        stale: vec!["service web".into()],
        records: 7,
        fingerprint: 99,
        check: NetworkCheck {
            networks: vec![NetworkId::from_number(3)],
            differences: vec![
                NetworkDifference {
                    kind: "link".into(),
                    network: Some(NetworkId::from_number(3)),
                    description: "add link sw-x1".into(),
                },
                NetworkDifference::default(),
            ],
            unrepaired: vec!["no".into()],
            passes: 1,
            pass_last_us: 2,
            repairs: [("link".to_owned(), 1)].into(),
            failed_changes: 3,
        },
        host: HostCheck {
            findings: vec![Finding::error(Check::Disk, "full", "clean up")],
            blocked: vec![BlockedPath {
                from: NodeId::from_number(1),
                to: NodeId::from_number(2),
                port: "4789/udp".into(),
                packet_bytes: 1500,
            }],
            time: Timestamp(7),
            clock_offset_ms: -8,
            firewall: Some(Firewall::Ufw),
            unreached: vec![NodeId::from_number(3)],
            relayed: vec![NodeId::from_number(4)],
            wireguard_port: Some(51_821),
            is_wireguard_port_taken: true,
        },
    };
    let message = control::NodeCheck::from(&node_check);
    assert_eq!(NodeCheck::try_from(message), Ok(node_check));
}

#[test]
fn host_check_order_roundtrips() {
    let order = HostCheckOrder {
        nodes: vec![CheckedNode {
            node: NodeId::from_number(1),
            data_path: vec!["10.0.0.1".parse().unwrap()],
            manager: Some("10.0.0.1:2377".parse().unwrap()),
            other_manager_addrs: vec!["[2001:db8::1]:2377".parse().unwrap()],
        }],
        data_path_port: 4789,
        planned_wireguard_port: Some(51_821),
    };
    let message = dispatcher::HostCheckOrder::from(&order);
    assert_eq!(HostCheckOrder::try_from(message), Ok(order));
}

#[test]
fn log_selector_and_options_roundtrip() {
    let selector = LogSelector {
        services: [ServiceId::from_number(1)].into(),
        tasks: [TaskId::from_number(2)].into(),
        nodes: [NodeId::from_number(3)].into(),
    };
    assert_eq!(LogSelector::from(logs::LogSelector::from(&selector)), selector);
    let options = LogOptions {
        follow: true,
        tail: Some(4),
        since: Timestamp(5),
        until: Timestamp(6),
        details: true,
        stdout: false,
        stderr: true,
        with_removed_tasks: true,
    };
    assert_eq!(LogOptions::from(logs::LogOptions::from(options)), options);
    // An empty message must mean the default options.
    assert_eq!(LogOptions::from(logs::LogOptions::default()), LogOptions::default());
}

#[test]
fn log_batch_roundtrips() {
    let line = |stream| TaskLogLine {
        service_id: ServiceId::from_number(1),
        task_id: TaskId::from_number(2),
        node_id: NodeId::from_number(3),
        slot: Some(0),
        line: LogLine {
            timestamp: Timestamp(6),
            stream,
            text: b"\xff".to_vec(),
            is_partial: true,
            details: [("a".to_owned(), "b".to_owned())].into(),
        },
    };
    let batch = LogBatch {
        lines: vec![line(LogStreamName::Stdout), line(LogStreamName::Stderr)],
        incomplete: vec!["node x".to_owned()],
    };
    let response = control::ServiceLogsResponse::from(batch.clone());
    assert_eq!(LogBatch::from(response), batch);
}

#[test]
fn risk_of_a_newer_manager_is_kept() {
    let message = swarm_proto::control::Risk { kind: 999, ..Default::default() };
    assert_eq!(types::risk::Risk::try_from(message).unwrap().kind, types::risk::RiskKind::Other);
}

#[test]
fn protected_routes_arrive_in_either_field() {
    use types::endpoint_table::{Routing, ServiceEndpoint};
    let routes = types::route::list("a.test a.test/x,auth=secret:s").unwrap();
    let service = ServiceEndpoint {
        service: types::ServiceId::from_number(1),
        name: "web".to_owned(),
        mode: types::network::EndpointMode::Vip,
        affinity: types::network::Affinity::None,
        ports: vec![],
        own_addresses: vec![],
        virtual_ips: vec![],
        aliases: vec![],
        candidate_share: 0,
        routing: Routing { routes, ..Routing::default() },
    };
    let sent = dispatcher::ServiceEndpoint::from(&service);
    let mut moved = sent.clone();
    let routing = moved.routing.as_mut().unwrap();
    routing.later_routes = std::mem::take(&mut routing.routes);
    for message in [sent, moved] {
        assert_eq!(ServiceEndpoint::try_from(message).unwrap(), service);
    }
}
