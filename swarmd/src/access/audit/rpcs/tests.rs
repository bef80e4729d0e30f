//! Every RPC of a user that changes something or enters a container is in the audit log.

use std::convert::Infallible;

use http_body_util::Full;
use prost::Message;
use tokio::sync::watch;
use tower::ServiceExt as _;
use transport::Tls;
use transport::tls::CertificateStatus;
use transport::unix::UnixPeer;
use types::{ContainerRequest, Event};
use worker::events::Journal;

use super::*;
use crate::LocalNodeStatus;
use crate::access::authorize::rules;
use crate::local_socket::control_proxy::ControlProxy;

/// Sends an RPC of a local user without a name through [`AuthorizeAndAudit`] to a service that
/// responds with `status`, and returns the audit events.
async fn call(path: &str, message: &impl Message, status: Status) -> Vec<Event> {
    let journal = Journal::default();
    let control = ControlProxy::new(watch::channel(LocalNodeStatus::default()).1);
    let reject_certificates = Arc::new(|_: &_| CertificateStatus::Removed);
    let policy = Policy::new(rules(), Tls::new(None).unwrap(), reject_certificates);
    let auditing = AuthorizeAndAudit::new(policy.unwrap(), &Audit::new(&control, &journal));
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    // A gRPC frame: the compression flag, the length and the message.
    let frame = [&[0][..], &length, &message.encode_to_vec()].concat();
    let body = Body::new(Full::new(bytes::Bytes::from(frame)));
    let user = UnixPeer { uid: 70707, gid: 7, pid: 1, is_allowed: true };
    let request = http::Request::post(path).extension(user).body(body).unwrap();
    let service = tower::service_fn(move |_| {
        std::future::ready(Ok::<_, Infallible>(status.clone().into_http::<Body>()))
    });
    auditing.layer(service).oneshot(request).await.unwrap();
    let events = journal.follow_all().take().unwrap_or_default().events;
    events.iter().map(|event| Event::clone(event)).collect()
}

#[tokio::test]
async fn every_rpc_that_changes_something_or_enters_a_container_is_audited() {
    let read_prefixes = ["Get", "List", "Find", "Watch", "Inspect", "Plan", "Wait", "Compare"];
    // A claim only reserves a node for ten seconds. The calls that then change it are audited.
    // So is the save that `AdvanceSave` times.
    let other_reads = [
        "Control/ServiceLogs",
        "Containers/ReadLogs",
        "Images/Verify",
        "Maintenance/Claim",
        "Volumes/AdvanceSave",
    ];
    for path in proto::rpc_paths() {
        let rpcs::Row { callers, recording, .. } = rpcs::find(path).unwrap();
        let name = short_name(path);
        let (service, method) = name.split_once('/').unwrap();
        let events = call(path, &(), Status::ok("")).await;
        // Reading the unlock key is audited, because the key is a secret.
        let is_read =
            read_prefixes.iter().any(|word| method.starts_with(word)) && method != "GetUnlockKey";
        if !callers.contains(&transport::authorize::Caller::Local)
            || is_read
            || other_reads.contains(&name)
        {
            assert_eq!(events, [], "{path}");
        } else if matches!(recording, Recording::InRaftLog) {
            // The control API records the caller together with the change, so this layer does not.
            assert_eq!((service, events.len()), ("Control", 0), "{path}");
        } else if matches!(recording, Recording::Session) {
            // The node of the container records only methods that have start and end events.
            let request =
                ContainerRequest { method: method.to_owned(), ..ContainerRequest::default() };
            assert!(request.events().is_some(), "{path}");
        } else {
            let authors =
                events.iter().map(|event| (event.attribute("user"), event.attribute("request")));
            assert_eq!(authors.collect::<Vec<_>>(), [("user 70707", method)], "{path}");
        }
    }
}

/// A message with strings in the fields 1 and 2, which decodes as the request of many RPCs.
#[derive(Message)]
struct Pair {
    #[prost(string, tag = "1")]
    first: String,
    #[prost(string, tag = "2")]
    second: String,
}

#[tokio::test]
async fn records_contain_names_and_failures_but_no_keys() {
    let message = Pair { first: "first".to_owned(), second: "second".to_owned() };
    // The expected attributes are type, name and subject. `Unlock` and `Join` carry secret keys.
    for (name, expected) in [
        ("Volumes/Remove", ["volume", "first", ""]),
        ("LocalContainers/Rename", ["container", "first", "second"]),
        ("LocalNetworks/DisconnectNetwork", ["network", "second", "first"]),
        ("Images/Pull", ["image", "first", ""]),
        ("Images/Load", ["image", "", ""]),
        ("Plugins/Install", ["daemon", "first", "second"]),
        ("Plugins/Set", ["daemon", "first", ""]),
        ("Daemon/Unlock", ["daemon", "", ""]),
        ("Daemon/Join", ["daemon", "", ""]),
    ] {
        let path = proto::rpc_paths().find(|path| short_name(path) == name);
        let events = call(path.unwrap(), &message, Status::not_found("missing")).await;
        let results = events.iter().map(|event| (&*event.action, event.attribute("error")));
        assert_eq!(results.collect::<Vec<_>>(), [("request", ""), ("fail", "missing")]);
        for event in events {
            let found = ["type", "name", "subject"].map(|name| event.attribute(name));
            assert_eq!(found, expected, "{name}");
        }
    }
}
