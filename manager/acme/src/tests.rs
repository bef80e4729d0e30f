//! The issuer with an authority of the test, in simulated time.

mod authority;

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
    Certificate, Cluster, FEATURE_LEVEL, Meta, Network, NetworkId, NetworkSpec, SecretBytes,
    ServiceId, System, Timestamp, testing,
};

use self::authority::{LATENCY, TestAuthority, URL};
use crate::{Chain, Issuer, register};

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const HOST: &str = "shop.example.com";

struct World {
    issuer: Issuer,
    authority: Arc<TestAuthority>,
    start: Timestamp,
}

impl World {
    /// A cluster with an account and a route.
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
        let key = StoreKey::try_from(&[7; 32][..]).unwrap();
        let (account, terms) =
            register(authority.clone(), system.clone(), &settings, None, &key).await.unwrap();
        assert_eq!(terms, "terms");
        authority.records().requests.clear();
        let mut cluster = Cluster {
            content_key: SecretBytes::new(vec![7; 32]),
            acme_account: Some(account),
            feature_level: FEATURE_LEVEL,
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

    /// Runs a new leader for this time.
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
    let requests = undisturbed.authority.records().requests.clone();
    assert!(requests.len() >= 10);
    // For each request of that run, a leader stops while it awaits the response. Its successor must
    // get the certificate, and only one order may get past "pending".
    for at in requests {
        let world = World::new().await;
        let until = world.start.plus(at.since(undisturbed.start) + LATENCY / 2);
        world.run_leader(until.since(world.issuer.system.now())).await;
        let state = world.issuer.store.state();
        assert!(state.certificates().all(|certificate| certificate.issued.is_none()));
        world.run_leader(MINUTE / 2).await;
        assert!(world.certificate().issued.is_some());
        let records = world.authority.records();
        assert_eq!(records.orders.iter().filter(|order| order.status != "pending").count(), 1);
    }
}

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
    let expected = [1, 5, 15, 60].into_iter().chain([360; 28]).chain([1440; 22]);
    assert_eq!(minutes_between.len(), 54, "{minutes_between:?}");
    assert!(
        expected.zip(&minutes_between).all(|(least, pause)| (least..least + 3).contains(pause)),
        "{minutes_between:?}"
    );
    assert_eq!(world.certificate().failures.error, "port 80 timed out");
    world.authority.records().fails_validation = false;
    world.run_leader(DAY).await;
    assert!(world.certificate().issued.is_some() && world.certificate().failures.count == 0);
}

#[tokio::test(start_paused = true)]
async fn changed_addresses_advance_four_attempts_in_an_hour() {
    let world = World::new().await;
    // In the first hour, the host has no address in DNS, so nothing is ordered.
    world.authority.records().addresses.clear();
    world.run_leader(HOUR).await;
    assert_eq!(world.authority.records().requests, []);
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
    for (header, pause) in [("7200", 2 * HOUR), ("18446744073709551615", 7 * DAY)] {
        world.authority.records().outage = Some(header);
        world.authority.records().requests.clear();
        world.run_leader(pause - MINUTE).await;
        assert_eq!(world.authority.records().requests.len(), 1);
        assert_eq!(world.certificate().issued, issued);
    }
    world.authority.records().outage = None;
    world.run_leader(HOUR).await;
    assert_eq!(world.order_times(DAY), [0, 107], "100 days of sleep, and a week of outage");
}

#[tokio::test(start_paused = true)]
async fn renewal_is_in_the_window_of_the_authority_or_after_two_thirds() {
    let world = World::new().await;
    world.run_leader(61 * DAY).await;
    world.authority.records().window =
        Some(world.start.plus(63 * DAY)..world.start.plus(63 * DAY + HOUR / 2));
    world.run_leader(2 * DAY + 50 * MINUTE).await;
    // Certificates last 90 days: day 60 is the default renewal, and day 63 is in the window.
    assert_eq!(world.order_times(DAY), [0, 60, 63]);
    let replaces: Vec<_> =
        world.authority.records().orders.iter().map(|order| order.replaces.is_string()).collect();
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
    world.run_leader(61 * DAY).await;
    assert_eq!(world.order_times(DAY), [0]);
    assert_eq!(world.issuer.store.state().certificates().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn four_orders_are_open_and_another_authority_replaces_all() {
    let world = World::new().await;
    world.remove_service().await;
    world.deploy("a.test a.test/path b.test c.test d.test e.test f.test,tls=off").await;
    world.run_leader(Duration::from_secs(5)).await;
    assert_eq!(world.order_times(DAY).len(), 4, "at most four hosts are served at a time");
    world.run_leader(MINUTE).await;
    let mut cluster = Cluster::clone(world.issuer.store.state().cluster().unwrap());
    cluster.spec.routes.as_mut().unwrap().acme_directory += "/other";
    world.apply(Action::Update(cluster.into())).await;
    world.run_leader(MINUTE).await;
    assert_eq!(world.order_times(DAY).len(), 10, "five hosts with TLS, two authorities");
}

#[test]
fn own_certificate_needs_its_key_and_the_host() {
    let generate = || rcgen::generate_simple_self_signed(["*.Example.com".to_owned()]).unwrap();
    let own = generate();
    let other_key = generate().signing_key.serialize_pem();
    let chain = own.cert.pem();
    let key = own.signing_key.serialize_pem();
    let saved_on_windows = format!("\u{feff}{}{chain}", key.trim()).replace('\n', "\r\n");
    for (pem, host, problem) in [
        (saved_on_windows, HOST, None),
        ((chain.clone() + &key).replace('\n', "\n  \t"), HOST, None),
        (generate().cert.pem() + &chain + &key, HOST, None),
        (chain.clone() + &key[..100], HOST, Some("-----END is missing")),
        (
            chain.clone() + &key.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n", 1),
            HOST,
            Some("remove the passphrase"),
        ),
        (chain.clone() + &key, "*.example.com", None),
        (chain.clone() + &key, "example.com", Some("not for example.com")),
        (chain.clone() + &key, "a.b.example.com", Some("not for a.b.example.com")),
        (chain.clone() + &other_key, HOST, Some("does not belong to the key")),
        (chain, HOST, Some("no unencrypted key")),
        (key, HOST, Some("no certificate")),
    ] {
        match (Chain::check(pem.as_bytes(), host), problem) {
            (Ok(_), None) => {}
            (Err(error), Some(problem)) if error.to_string().contains(problem) => {}
            other => panic!("{host}: {other:?}"),
        }
    }
}
