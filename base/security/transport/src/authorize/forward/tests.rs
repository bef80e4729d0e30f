//! Encoding and decoding of forwarded identities.

use types::{ClusterId, NodeId};

use super::*;

fn node(role: NodeRole, number: u128) -> NodeIdentity {
    NodeIdentity {
        node_id: NodeId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(1),
        cert_not_before: Timestamp::default(),
        cert_not_after: Timestamp::from_secs(1_800_000_000),
    }
}

const LOCAL_USER: UnixPeer = UnixPeer { uid: 1000, gid: 100, pid: 4242, is_allowed: true };

fn origin(peer: CallerIdentity) -> Origin {
    Origin { peer, remote_addr: None, forwarded_by: None }
}

#[test]
fn forwarded_callers_roundtrip() {
    let forwarder = origin(CallerIdentity::Node(node(NodeRole::Manager, 7)));
    let callers = [
        CallerIdentity::Anonymous,
        CallerIdentity::Node(node(NodeRole::Worker, 8)),
        CallerIdentity::Node(node(NodeRole::Manager, 9)),
        CallerIdentity::Local(LOCAL_USER),
        CallerIdentity::Local(UnixPeer { is_allowed: false, ..LOCAL_USER }),
        CallerIdentity::Client(ClientIdentity {
            client_id: types::ClientId::from_number(5),
            role: ClientRole::Operator,
            cluster_id: ClusterId::from_number(1),
            cert_not_after: Timestamp(4),
        }),
    ];
    for peer in callers {
        for addr in [None, Some("192.0.2.1:4000"), Some("[2001:db8::1]:4000")] {
            let remote_addr = addr.map(|addr| addr.parse().unwrap());
            let mut metadata = MetadataMap::new();
            forward(&Origin { peer, remote_addr, forwarded_by: None }, &mut metadata);
            let headers = metadata.into_headers();
            let found = restore(&forwarder, &headers[FORWARD_KEY]).unwrap();
            let forwarded_by = Some(NodeId::from_number(7));
            assert_eq!(found, Origin { peer, remote_addr, forwarded_by });
        }
    }
}

#[test]
fn forwarding_twice_replaces_the_header() {
    let mut metadata = MetadataMap::new();
    forward(&origin(CallerIdentity::Node(node(NodeRole::Worker, 8))), &mut metadata);
    forward(&origin(CallerIdentity::Anonymous), &mut metadata);
    assert_eq!(metadata.get_all(FORWARD_KEY).iter().count(), 1);
    assert_eq!(metadata.get(FORWARD_KEY).unwrap(), "anonymous");
}

#[test]
fn malformed_identities_are_rejected() {
    let forwarder = origin(CallerIdentity::Node(node(NodeRole::Manager, 7)));
    // Any well-formed ID, for clusters and clients too. The valid forms are `anonymous`,
    // `node/CLUSTER/ROLE/NODE/NOT_BEFORE/NOT_AFTER`, `client/CLUSTER/ROLE/CLIENT/NOT_AFTER` and
    // `local/UID/GID/PID/IS_ALLOWED`, each optionally followed by a space and an address.
    let id = NodeId::from_number(1);
    for text in [
        "",
        "root",
        "anonymous ",
        "anonymous nowhere",
        "anonymous/",
        "node",
        &format!("node/{id}/admin/{id}/1/1"),
        &format!("node/{id}/worker/{id}/1"),
        &format!("node/{id}/worker/{id}/1/soon"),
        &format!("node/short/worker/{id}/1/1"),
        &format!("client/{id}/admin/{id}/1"),
        &format!("client/{id}/reader/{id}"),
        "local/-1/0/0/1",
        "local/0/0/0",
        "local/0/0/0/yes",
    ] {
        let header = HeaderValue::from_str(text).unwrap();
        assert_eq!(restore(&forwarder, &header), Err(Denial::ForwardedMalformed), "{text:?}");
    }
    let header = HeaderValue::from_bytes(b"anonymous\xff").unwrap();
    assert_eq!(restore(&forwarder, &header), Err(Denial::ForwardedMalformed));
}
