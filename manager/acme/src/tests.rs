//! Tests the issuer against a fake ACME authority in simulated time, and the check of certificates.

mod authority;
mod dns;

use std::sync::Arc;
use std::time::Duration;

use seal::StoreKey;
use store::testing::LocalProposer;
use store::{Action, LoopMonitor, ObjectId, Store};
use tokio::time::{Instant, sleep, timeout};
use types::id::OsRandom;
use types::route::RouteSettings;
use types::service::labels::ROUTE;
use types::{
    Certificate, Cluster, Meta, Network, NetworkId, NetworkSpec, SecretBytes, ServiceId, System,
    Timestamp, testing,
};

use self::authority::{LATENCY, LEGO_TIME, TestAuthority, URL};
use crate::{Chain, Issuer, register};

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const HOST: &str = "shop.example.com";
const STORE_KEY: [u8; 32] = [7; 32];

/// The issuer of a cluster and its authority, with the time at which the test began.
struct World {
    issuer: Issuer,
    authority: Arc<TestAuthority>,
    start: Timestamp,
}

impl World {
    /// A cluster with a new account, and a route for [`HOST`], which has an address in DNS.
    async fn new() -> Self {
        let start = Timestamp::now();
        let instant = Instant::now();
        let system = System::new(move || start.plus(instant.elapsed()), OsRandom);
        let authority =
            Arc::new(TestAuthority { system: system.clone(), records: Default::default() });
        authority.records().addresses.insert([192, 0, 2, 1].into());
        let settings = RouteSettings {
            acme_directory: format!("{URL}/directory"),
            ..RouteSettings::default()
        };
        let key = StoreKey::try_from(&STORE_KEY[..]).unwrap();
        let (account, terms) =
            register(authority.clone(), system.clone(), &settings, None, &key).await.unwrap();
        assert_eq!(terms, "terms");
        authority.records().request_times.clear();
        let mut cluster = Cluster {
            content_key: SecretBytes::new(STORE_KEY.to_vec()),
            acme_account: Some(account),
            ..testing::cluster()
        };
        cluster.spec.routes = Some(settings);
        let spec = NetworkSpec { ingress: true, ..NetworkSpec::default() };
        let ingress =
            Network { id: NetworkId::from_number(1), meta: Meta::default(), spec, subnets: vec![] };
        let store = Store::new();
        let proposer = Arc::new(LocalProposer::new(store.clone()));
        let world = Self {
            issuer: Issuer { store, proposer, internet: authority.clone(), system },
            authority,
            start,
        };
        world.apply(Action::Create(cluster.into())).await;
        world.apply(Action::Create(ingress.into())).await;
        world.deploy(HOST).await;
        world
    }

    async fn apply(&self, action: Action) {
        self.issuer.proposer.propose(vec![action]).await.unwrap();
    }

    async fn deploy(&self, routes: &str) {
        let mut service = testing::service(1);
        service.spec.labels.insert(ROUTE.to_owned(), routes.to_owned());
        self.apply(Action::Create(service.into())).await;
    }

    async fn remove_service(&self) {
        let id = ObjectId::Service(ServiceId::from_number(1));
        self.apply(Action::Remove { id, version: None }).await;
    }

    /// Runs a new leader until the timeout stops it.
    async fn run_leader(&self, time: Duration) {
        timeout(time, self.issuer.run(LoopMonitor::default())).await.unwrap_err();
    }

    fn certificate(&self) -> Arc<Certificate> {
        self.issuer.store.state().certificate(HOST).unwrap().clone()
    }

    /// The times of all orders since the start, in whole multiples of `unit`.
    fn order_times(&self, unit: Duration) -> Vec<u64> {
        let records = self.authority.records();
        let times = records.orders.iter().map(|order| order.at.since(self.start));
        times.map(|time| time.as_secs() / unit.as_secs()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn leader_lost_at_any_request_leaves_one_certificate() {
    let undisturbed = World::new().await;
    undisturbed.run_leader(MINUTE).await;
    let request_times = undisturbed.authority.records().request_times.clone();
    assert!(request_times.len() >= 10, "an order takes many requests");
    // For each request of that run, a leader stops while it awaits the response. Its successor must
    // get the certificate, and only one order may get past "pending".
    for request_time in request_times {
        let world = World::new().await;
        let stop_at = world.start.plus(request_time.since(undisturbed.start) + LATENCY / 2);
        world.run_leader(stop_at.since(world.issuer.system.now())).await;
        let state = world.issuer.store.state();
        assert!(state.certificates().all(|certificate| certificate.issued.is_none()));
        world.run_leader(MINUTE / 2).await;
        assert!(world.certificate().issued.is_some());
        let records = world.authority.records();
        assert_eq!(records.orders.iter().filter(|order| order.status != "pending").count(), 1);
    }
}

/// The retries respect the rate limits of Let's Encrypt, and finally succeed without a user.
#[tokio::test(start_paused = true)]
async fn month_of_failures_stays_within_the_limits_and_ends_alone() {
    let world = World::new().await;
    world.authority.records().fails_validation = true;
    // Thirty days, with a new leader every 10 hours.
    for _ in 0..72 {
        world.run_leader(10 * HOUR).await;
    }
    let times = world.order_times(MINUTE);
    let minutes_between: Vec<u64> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    // After four short delays, attempts come every 6 hours for a week, and then daily.
    let expected: Vec<u64> =
        [1, 5, 15, 60].into_iter().chain([6 * 60; 4 * 7]).chain([24 * 60; 22]).collect();
    assert_eq!(minutes_between.len(), expected.len(), "{minutes_between:?}");
    let tolerance = 3;
    for (least, pause) in expected.into_iter().zip(&minutes_between) {
        assert!((least..least + tolerance).contains(pause), "{minutes_between:?}");
    }
    assert_eq!(world.certificate().failures.error, "port 80 timed out");
    world.authority.records().fails_validation = false;
    world.run_leader(DAY).await;
    assert!(world.certificate().issued.is_some());
    assert_eq!(world.certificate().failures.count, 0);
}

#[tokio::test(start_paused = true)]
async fn changed_dns_answers_cause_at_most_four_early_retries_in_an_hour() {
    let world = World::new().await;
    // In the first hour, the host has no address in DNS, so nothing is ordered.
    world.authority.records().addresses.clear();
    world.run_leader(HOUR).await;
    assert_eq!(world.authority.records().request_times, []);
    world.authority.records().fails_validation = true;
    for last_octet in 0..60 {
        world.authority.records().addresses = [[192, 0, 2, last_octet].into()].into();
        world.run_leader(MINUTE).await;
    }
    assert_eq!(world.order_times(MINUTE), [60, 61, 62, 63]);
}

#[tokio::test(start_paused = true)]
async fn outage_keeps_the_expired_certificate_and_respects_retry_after() {
    let world = World::new().await;
    world.run_leader(MINUTE).await;
    let issued = world.certificate().issued.clone();
    sleep(100 * DAY).await;
    // The second value is `u64::MAX`, which is capped at a week.
    for (retry_after, pause) in [("7200", 2 * HOUR), ("18446744073709551615", 7 * DAY)] {
        world.authority.records().outage = Some(retry_after);
        world.authority.records().request_times.clear();
        // The leader stops just before its second request is due.
        world.run_leader(pause - MINUTE).await;
        assert_eq!(world.authority.records().request_times.len(), 1);
        assert_eq!(world.certificate().issued, issued);
    }
    world.authority.records().outage = None;
    world.run_leader(HOUR).await;
    assert_eq!(world.order_times(DAY), [0, 107], "100 days of sleep, and a week of outage");
}

/// An authority with renewal information (RFC 9773) suggests a window for the renewal, and the new
/// order then names the certificate that it `replaces`.
#[tokio::test(start_paused = true)]
async fn renewal_is_in_the_window_of_the_authority_or_after_two_thirds() {
    let world = World::new().await;
    // Certificates last 90 days, so without a window the first one is renewed on day 60.
    world.run_leader(61 * DAY).await;
    world.authority.records().window =
        Some(world.start.plus(63 * DAY)..world.start.plus(63 * DAY + HOUR / 2));
    // The leader runs until shortly after the end of the window.
    world.run_leader(2 * DAY + 50 * MINUTE).await;
    assert_eq!(world.order_times(DAY), [0, 60, 63]);
    let replaces: Vec<_> =
        world.authority.records().orders.iter().map(|order| !order.replaces.is_null()).collect();
    assert_eq!(replaces, [false, false, true], "`replaces` needs renewal information");
}

#[tokio::test(start_paused = true)]
async fn certificate_outlives_its_route_until_it_expires() {
    let world = World::new().await;
    world.run_leader(MINUTE).await;
    world.remove_service().await;
    world.run_leader(30 * DAY).await;
    world.deploy(HOST).await;
    world.run_leader(MINUTE).await;
    world.remove_service().await;
    // Together with the 30 days above, this exceeds the lifetime of 90 days.
    world.run_leader(61 * DAY).await;
    assert_eq!(world.order_times(DAY), [0]);
    assert_eq!(world.issuer.store.state().certificates().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn hosts_are_ordered_four_at_a_time_and_again_from_a_new_authority() {
    let world = World::new().await;
    world.remove_service().await;
    world.deploy("a.test a.test/path b.test c.test d.test e.test f.test,tls=off").await;
    world.run_leader(Duration::from_secs(5)).await;
    assert_eq!(world.authority.records().orders.len(), 4, "at most four orders at a time");
    world.run_leader(MINUTE).await;
    let mut cluster = Cluster::clone(world.issuer.store.state().cluster().unwrap());
    cluster.spec.routes.as_mut().unwrap().acme_directory += "/other";
    world.apply(Action::Update(cluster.into())).await;
    world.run_leader(MINUTE).await;
    assert_eq!(world.authority.records().orders.len(), 10, "five TLS hosts, two authorities");
}

#[test]
fn own_certificate_needs_its_key_and_the_host() {
    let generate = || rcgen::generate_simple_self_signed(["*.Example.com".to_owned()]).unwrap();
    let own = generate();
    let other_key = generate().signing_key.serialize_pem();
    let leaf = own.cert.pem();
    let key = own.signing_key.serialize_pem();
    let saved_on_windows = format!("\u{feff}{}{leaf}", key.trim()).replace('\n', "\r\n");
    let indented = (leaf.clone() + &key).replace('\n', "\n  \t");
    let unrelated_first = generate().cert.pem() + &leaf + &key;
    let truncated_key = &key[..100];
    let encrypted_key = key.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n", 1);
    for (pem, host, problem) in [
        (saved_on_windows, HOST, None),
        (indented, HOST, None),
        (unrelated_first, HOST, None),
        (leaf.clone() + truncated_key, HOST, Some("-----END is missing")),
        (leaf.clone() + &encrypted_key, HOST, Some("remove the passphrase")),
        (leaf.clone() + &key, "*.example.com", None),
        (leaf.clone() + &key, "example.com", Some("not for example.com")),
        (leaf.clone() + &key, "a.b.example.com", Some("not for a.b.example.com")),
        (leaf.clone() + &other_key, HOST, Some("does not belong to the key")),
        (leaf, HOST, Some("no unencrypted key")),
        (key, HOST, Some("no certificate")),
    ] {
        match (Chain::check(pem.as_bytes(), host), problem) {
            (Ok(_), None) => {}
            (Err(error), Some(problem)) if error.to_string().contains(problem) => {}
            other => panic!("{host}: {other:?}"),
        }
    }
}
