//! Only nodes with a proxy receive the keys of routes, and only their request counts are used.

use std::time::Duration;

use proto::dispatcher as wire;
use seal::{OpenKey, Plain, StoreKey};
use store::testing::LocalProposer;
use store::{Action, Propose as _, Store};
use types::certificate::{Failures, Issued, key_context};
use types::route::{RequestCounts, RequestReport, RouteSettings};
use types::service::labels::{AUTOSCALE, ROUTE};
use types::{
    Certificate, CertificateId, Meta, Network, NetworkId, NetworkSpec, NodeId, SecretBytes,
    ServiceId, Timestamp, testing,
};

use crate::loads::Loads;
use crate::route_keys::SentRouteKeys;

const HOST: &str = "shop.example.com";

/// The nodes n1 and n2, of which `hostname` has a proxy, and a route with a certificate.
async fn with_proxy_on(hostname: &str) -> Store {
    let mut cluster = testing::cluster();
    let mut service = testing::service(1);
    cluster.content_key = SecretBytes::new(vec![7; 32]);
    cluster.spec.routes = Some(RouteSettings {
        constraints: vec![format!("node.hostname=={hostname}").into()],
        ..RouteSettings::default()
    });
    service.spec.labels =
        [(ROUTE.into(), HOST.into()), (AUTOSCALE.into(), "max=9,rps=1".into())].into();
    let pem = StoreKey::try_from(&[7; 32][..])
        .unwrap()
        .seal(&key_context(HOST), Plain::new(b"key".to_vec()));
    let meta = Meta::default();
    let time = Timestamp::default();
    let certificate = Certificate {
        id: CertificateId::from_number(1),
        meta,
        host: HOST.to_owned(),
        directory: String::new(),
        addresses: [].into(),
        issued: Some(Issued {
            pem: SecretBytes::new(pem.unwrap()),
            not_before: time,
            not_after: time,
            renew_at: time,
            ask_at: time,
            directory: String::new(),
        }),
        order: None,
        failures: Failures::default(),
    };
    let ingress = Network {
        id: NetworkId::from_number(1),
        meta,
        spec: NetworkSpec { ingress: true, ..NetworkSpec::default() },
        subnets: vec![],
    };
    let objects = [
        cluster.into(),
        testing::node(1).into(),
        testing::node(2).into(),
        ingress.into(),
        service.into(),
        certificate.into(),
    ];
    let store = Store::new();
    LocalProposer::new(store.clone()).propose(objects.map(Action::Create).into()).await.unwrap();
    store
}

#[tokio::test]
async fn only_nodes_with_a_proxy_receive_keys() {
    let key = OpenKey::generate().unwrap();
    let mut sent = SentRouteKeys::default();
    let mut sent_keys = async |proxy_host| {
        let messages = sent.update(
            &with_proxy_on(proxy_host).await.state(),
            NodeId::from_number(1),
            Some(&key.seal_key()),
        );
        messages.into_iter().flat_map(|message| message.certificates).collect::<Vec<_>>()
    };
    // Node 1 receives the key once while it has the proxy, and an empty one when it loses the
    // proxy.
    assert_eq!(sent_keys("n2").await, []);
    assert_eq!(*key.open(&key_context(HOST), &sent_keys("n1").await[0].1).unwrap(), b"key");
    assert_eq!(sent_keys("n1").await, []);
    assert_eq!(sent_keys("n2").await, [(HOST.to_owned(), vec![])]);
}

#[tokio::test]
async fn only_requests_of_proxies_in_the_present_step_count() {
    let state = with_proxy_on("n1").await.state();
    let loads = Loads::default();
    // Only the first and last report count: node 2 has no proxy, and the current step began at 0.
    for (node, since) in [(1, 0), (2, 0), (1, 5), (1, 0)] {
        let report = RequestReport {
            service: ServiceId::from_number(1),
            counted_since: Timestamp::from_secs(since),
            elapsed: Duration::from_secs(1),
            counts: RequestCounts { stable: 10, ..RequestCounts::default() },
        };
        loads.add_requests(
            &state,
            NodeId::from_number(node),
            wire::RequestReports { reports: vec![(&report).into()] },
        );
    }
    let sums: Vec<_> = loads
        .take_requests()
        .iter()
        .map(|(node, request)| (*node, request.counts.stable))
        .collect();
    assert_eq!(sums, [(NodeId::from_number(1), 20)]);
}
