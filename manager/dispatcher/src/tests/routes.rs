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

/// The nodes n1 and n2, of which `hostname` has a proxy, and a service with a route and its
/// certificate. The service scales by its requests, so that proxies must count them.
async fn with_proxy_on(hostname: &str) -> Store {
    let mut cluster = testing::cluster();
    let mut service = testing::service(1);
    let content_key = [7_u8; 32];
    cluster.content_key = SecretBytes::new(content_key.to_vec());
    cluster.spec.routes = Some(RouteSettings {
        constraints: vec![format!("node.hostname=={hostname}").into()],
        ..RouteSettings::default()
    });
    service.spec.labels =
        [(ROUTE.into(), HOST.into()), (AUTOSCALE.into(), "max=9,rps=1".into())].into();
    let store_key = StoreKey::try_from(&content_key[..]).unwrap();
    let pem = store_key.seal(&key_context(HOST), Plain::new(b"key".to_vec()));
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
        let state = with_proxy_on(proxy_host).await.state();
        let messages = sent.update(&state, NodeId::from_number(1), Some(&key.seal_key()));
        messages.into_iter().flat_map(|message| message.certificates).collect::<Vec<_>>()
    };
    // Node 1 receives the key once while it has the proxy, and an empty one when it loses it.
    assert_eq!(sent_keys("n2").await, []);
    let (_host, sealed) = sent_keys("n1").await.remove(0);
    assert_eq!(*key.open(&key_context(HOST), &sealed).unwrap(), b"key");
    assert_eq!(sent_keys("n1").await, []);
    assert_eq!(sent_keys("n2").await, [(HOST.to_owned(), vec![])]);
}

#[tokio::test]
async fn only_requests_of_proxies_in_the_present_step_count() {
    let state = with_proxy_on("n1").await.state();
    let loads = Loads::default();
    // Only the first and last report count: node 2 has no proxy, and a service without a trial
    // expects reports with `counted_since` 0.
    for (node, since) in [(1, 0), (2, 0), (1, 5), (1, 0)] {
        let report = RequestReport {
            service: ServiceId::from_number(1),
            counted_since: Timestamp::from_secs(since),
            elapsed: Duration::from_secs(1),
            counts: RequestCounts { stable: 10, ..RequestCounts::default() },
        };
        let message = wire::RequestReports { reports: vec![(&report).into()] };
        loads.add_requests(&state, NodeId::from_number(node), message);
    }
    let reports = loads.take_requests();
    let sums: Vec<_> = reports.iter().map(|(node, report)| (*node, report.counts.stable)).collect();
    assert_eq!(sums, [(NodeId::from_number(1), 20)]);
}
