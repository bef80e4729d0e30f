//! Tests certificates by DNS. The authority of the tests also plays lego.

use types::route::DnsSettings;
use types::secret::{ContentKey, ContentVersion};
use types::{Secret, SecretId, SecretSpec};

use super::*;

const WILDCARD: &str = "*.example.com";
const CREDENTIALS: &str =
    "export TOKEN=\"hidden-token\"\r\nKEY_PATH='hidden\nkey'\nEXEC_PATH=/bin/x";

impl World {
    /// Like [`World::new`], with a DNS provider.
    async fn with_provider() -> Self {
        let world = Self::new().await;
        let id = SecretId::from_number(1);
        let context = ContentKey { id: id.into(), version: 1, task: None }.context();
        let key = StoreKey::try_from(&STORE_KEY[..]).unwrap();
        let sealed = key.seal(&context, seal::Plain::new(CREDENTIALS.into())).unwrap();
        let data = SecretBytes::new(sealed);
        let secret = Secret {
            id,
            meta: Meta::default(),
            spec: SecretSpec { name: "dns".to_owned(), ..SecretSpec::default() },
            versions: vec![ContentVersion { number: 1, created_at: world.start, data }],
        };
        world.apply(Action::Create(secret.into())).await;
        let mut cluster = Cluster::clone(world.issuer.store.state().cluster().unwrap());
        cluster.spec.routes.as_mut().unwrap().acme_dns = Some(DnsSettings {
            provider: "desec".to_owned(),
            secret: "dns".to_owned(),
            ..DnsSettings::default()
        });
        world.apply(Action::Update(cluster.into())).await;
        world
    }

    async fn replace_routes(&self, routes: &str) {
        self.remove_service().await;
        self.deploy(routes).await;
    }

    /// The host of the certificate with which proxies serve a route.
    fn served_for(&self, route: &str) -> Option<String> {
        let state = self.issuer.store.state();
        state.served_certificate(&route.parse().unwrap()).map(|served| served.host.clone())
    }

    /// The times at which lego has started, in whole multiples of `unit`.
    fn lego_times(&self, unit: Duration) -> Vec<u64> {
        let records = self.authority.records();
        let times = records.lego_calls.iter().map(|(time, _)| time.since(self.start));
        times.map(|time| time.as_secs() / unit.as_secs()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn hosts_below_a_wildcard_share_its_order_and_its_renewal() {
    let world = World::with_provider().await;
    let routes = "*.example.com,tls=dns a.example.com b.example.com,tls=dns \
                  deep.a.example.com example.com,tls=dns";
    world.replace_routes(routes).await;
    // Two leaders, of which the second renews after 60 days.
    world.run_leader(DAY).await;
    world.run_leader(60 * DAY).await;
    for (route, expected) in [
        ("*.example.com,tls=dns", WILDCARD),
        ("a.example.com", WILDCARD),
        ("b.example.com,tls=dns", WILDCARD),
        ("deep.a.example.com", "deep.a.example.com"),
        ("example.com,tls=dns", "example.com"),
    ] {
        assert_eq!(world.served_for(route).as_deref(), Some(expected), "{route}");
    }
    assert_eq!(world.order_times(DAY), [0, 60], "only deep.a.example.com needs port 80");
    assert_eq!(world.lego_times(DAY), [0, 0, 60, 60]);
    assert_eq!(world.lego_times(LEGO_TIME)[..2], [0, 1], "one lego runs at a time");
}

#[tokio::test(start_paused = true)]
async fn host_keeps_a_certificate_while_a_wildcard_fails_comes_and_goes() {
    let world = World::with_provider().await;
    world.run_leader(MINUTE).await;
    world.authority.records().lego_error = Some("no such zone");
    world.replace_routes(&format!("{HOST} {WILDCARD},tls=dns")).await;
    world.run_leader(61 * DAY).await;
    assert_eq!(world.served_for(HOST).as_deref(), Some(HOST));
    assert_eq!(world.order_times(DAY), [0, 60]);

    world.authority.records().lego_error = None;
    world.run_leader(100 * DAY).await;
    assert_eq!(world.served_for(HOST).as_deref(), Some(WILDCARD));
    assert!(world.issuer.store.state().certificate(HOST).is_none(), "it has expired unused");

    world.replace_routes(HOST).await;
    assert_eq!(world.served_for(HOST).as_deref(), Some(WILDCARD));
    world.run_leader(MINUTE).await;
    assert_eq!(world.served_for(HOST).as_deref(), Some(HOST));
}

#[tokio::test(start_paused = true)]
async fn failures_of_lego_are_delayed_and_show_no_credential() {
    let world = World::with_provider().await;
    // Unlike the challenge over HTTP, this one needs no address.
    world.authority.records().addresses.clear();
    world.authority.records().lego_error = Some("desec: token hidden-token is invalid");
    world.replace_routes(&format!("{HOST},tls=dns")).await;
    world.run_leader(HOUR).await;
    assert_eq!(world.lego_times(MINUTE), [0, 1, 6, 21]);
    let error = "lego has exited with 1: desec: token *** is invalid";
    assert_eq!(world.certificate().failures.error, error);

    let (_, call) = world.authority.records().lego_calls.remove(0);
    assert!(!call.args.concat().contains("hidden"), "{call:?}");
    assert_eq!(call.variables["TOKEN"].bytes(), b"hidden-token");
    assert_eq!(call.variables["EXEC_PATH"].bytes(), b"/bin/x");
    assert_eq!(call.variables["KEY_PATH"].bytes(), b"/swarm/accounts/files/KEY_PATH");
    assert_eq!(call.files["files/KEY_PATH"].bytes(), b"hidden\nkey");
    let paths: Vec<&str> = call.files.keys().map(String::as_str).collect();
    let account = ["ca.test/swarm/account.json", "ca.test/swarm/keys/swarm.key"];
    assert_eq!(paths, [account, ["files/KEY_PATH", "request.pem"]].concat());
}

#[tokio::test(start_paused = true)]
async fn each_version_of_lego_gets_its_own_command_line_and_account() {
    let options = format!(
        "--server={URL}/directory --path=/swarm --email=swarm --csr=/swarm/accounts/request.pem \
         --dns=desec --accept-tos"
    );
    let new_line = format!("--log.format=json run --dns.propagation.disable-rns {options}");
    for (is_lego_5, line, key, status, url) in [
        (false, format!("{options} run"), "keys/swarm.key", "/body/status", "/uri"),
        (true, new_line, "swarm.key", "/status", "/accountURL"),
    ] {
        let world = World::with_provider().await;
        let mut cluster = Cluster::clone(world.issuer.store.state().cluster().unwrap());
        cluster.spec.routes.as_mut().unwrap().acme_dns.as_mut().unwrap().is_lego_5 = is_lego_5;
        world.apply(Action::Update(cluster.into())).await;
        world.replace_routes(&format!("{HOST},tls=dns")).await;
        world.run_leader(61 * DAY).await;
        assert_eq!(world.lego_times(DAY), [0, 60]);
        let (_, renewal) = world.authority.records().lego_calls.remove(1);
        assert_eq!(renewal.args.join(" "), line);
        assert!(renewal.files.contains_key(&format!("ca.test/swarm/{key}")));
        let account = renewal.files["ca.test/swarm/account.json"].bytes();
        let parsed: serde_json::Value = serde_json::from_slice(account).unwrap();
        let field = |path| parsed["registration"].pointer(path).unwrap().as_str().unwrap();
        assert_eq!(field(status), "valid");
        assert!(field(url).starts_with("https://ca.test/"));
    }
}
