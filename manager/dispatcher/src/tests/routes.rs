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
const ROUTE_PEM: &[u8] = b"chain and private key";

/// A store with the nodes n1 and n2, of which `hostname` has a proxy, and a service with a route
/// and its certificate. The service scales by its requests, so that proxies must count them.
async fn store_with_proxy_on(hostname: &str) -> Store {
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
    let sealed_pem = store_key.seal(&key_context(HOST), Plain::new(ROUTE_PEM.to_vec())).unwrap();
    let meta = Meta::default();
    let time = Timestamp::default();
    // Only the host and the PEM matter here, and not the times or the URL of the ACME `directory`.
    let certificate = Certificate {
        id: CertificateId::from_number(1),
        meta,
        host: HOST.to_owned(),
        directory: String::new(),
        addresses: [].into(),
        issued: Some(Issued {
            pem: SecretBytes::new(sealed_pem),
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
    let node_key = OpenKey::generate().unwrap();
    let mut tracker = SentRouteKeys::default();
    let mut new_keys_of_node_1 = async |proxy_host| {
        let state = store_with_proxy_on(proxy_host).await.state();
        let messages = tracker.update(&state, NodeId::from_number(1), Some(&node_key.seal_key()));
        messages.into_iter().flat_map(|message| message.certificates).collect::<Vec<_>>()
    };
    assert_eq!(new_keys_of_node_1("n2").await, [], "another node has the proxy");
    let (_host, sealed) = new_keys_of_node_1("n1").await.remove(0);
    assert_eq!(*node_key.open(&key_context(HOST), &sealed).unwrap(), ROUTE_PEM);
    assert_eq!(new_keys_of_node_1("n1").await, [], "the key is sent only once");
    let removal = (HOST.to_owned(), vec![]);
    assert_eq!(new_keys_of_node_1("n2").await, [removal], "node 1 has lost the proxy");
}

#[tokio::test]
async fn only_requests_of_proxies_with_the_expected_start_count() {
    let state = store_with_proxy_on("n1").await.state();
    let loads = Loads::default();
    // Only the first and last report count, each with 10 requests to stable tasks: node 2 has no
    // proxy, and a service without a trial expects reports that are counted since second 0.
    for (node, start_secs) in [(1, 0), (2, 0), (1, 5), (1, 0)] {
        let report = RequestReport {
            service: ServiceId::from_number(1),
            counted_since: Timestamp::from_secs(start_secs),
            elapsed: Duration::from_secs(1),
            counts: RequestCounts { stable: 10, ..RequestCounts::default() },
        };
        let message = wire::RequestReports { reports: vec![(&report).into()] };
        loads.add_requests(&state, NodeId::from_number(node), message);
    }
    let reports = loads.take_requests();
    let sums: Vec<_> = reports.iter().map(|(node, report)| (*node, report.counts.stable)).collect();
    assert_eq!(sums, [(NodeId::from_number(1), 2 * 10)]);
}
