//! Tests the set-up of a DNS provider, with an authority that accepts every account.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use rcgen::{CertificateParams, CertificateSigningRequestParams, Issuer, KeyPair};
use seal::Plain;
use types::SecretSpec;
use types::certificate::{LegoCall, LegoOutcome};
use types::route::DnsSettings;
use types::stack::STACK_LABEL;

use crate::testing::Fixture;
use crate::{ClusterUpdate, ControlApi, UpdateContent};

const DIRECTORY: &str = r#"{"newNonce": "https://ca.test/a", "newAccount": "https://ca.test/b",
    "newOrder": "https://ca.test/c"}"#;

/// Its lego only succeeds with the token `correct`, and with the command line of its version.
struct Outside;

#[boxed::future]
impl acme::Internet for Outside {
    async fn request(
        &self,
        _request: Request<Bytes>,
        _root_pem: Option<String>,
    ) -> io::Result<Response<Bytes>> {
        let response = Response::builder().header("Replay-Nonce", "nonce");
        Ok(response.header("Location", "https://ca.test/1").body(DIRECTORY.into()).unwrap())
    }

    async fn resolve(&self, _host: String) -> BTreeSet<IpAddr> {
        BTreeSet::new()
    }

    async fn run_lego(&self, call: LegoCall) -> Result<LegoOutcome, String> {
        let name = call.image.split('@').next().unwrap();
        let image = pinned(name);
        if call.args == ["--version"] {
            let output = format!("lego version {}.1.0 linux/amd64", &name["lego:".len()..]);
            return Ok(LegoOutcome { image, code: 0, output, chain: vec![] });
        }
        assert_eq!(call.args.last().unwrap() == "run", name == "lego:4", "{call:?}");
        let token = str::from_utf8(call.variables["TOKEN"].bytes()).unwrap();
        let pem = str::from_utf8(call.files["request.pem"].bytes()).unwrap();
        let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
        let request = CertificateSigningRequestParams::from_pem(pem).unwrap();
        Ok(LegoOutcome {
            image,
            code: i32::from(token != "correct"),
            output: format!("token {token} is unknown"),
            chain: request.signed_by(&issuer).unwrap().pem().into_bytes(),
        })
    }
}

fn pinned(name: &str) -> String {
    format!("{name}@sha256:{}", "0".repeat(64))
}

fn sealed(api: &ControlApi, name: &str, content: &str) -> Option<Vec<u8>> {
    Some(api.seal_key().seal(name.as_bytes(), Plain::new(content.into())).unwrap())
}

/// A swarm with secrets.
async fn swarm() -> Fixture {
    let mut fixture = Fixture::single_manager().await;
    fixture.api = fixture.api.with_internet(Arc::new(Outside));
    for (name, content, stack) in [
        ("good", "TOKEN=correct", None),
        ("wrong", "TOKEN=mistyped", None),
        ("bare", "mistyped", None),
        ("shop_dns", "TOKEN=correct", Some("shop")),
    ] {
        let labels = stack.into_iter().map(|stack| (STACK_LABEL.to_owned(), stack.to_owned()));
        let spec =
            SecretSpec { name: name.to_owned(), labels: labels.collect(), ..SecretSpec::default() };
        fixture.api.create_secret(spec, sealed(&fixture.api, name, content)).await.unwrap();
    }
    fixture
}

fn provider(secret: &str, domain: &str) -> DnsSettings {
    DnsSettings {
        provider: "desec".to_owned(),
        image: "lego:4".to_owned(),
        secret: secret.to_owned(),
        domain: domain.to_owned(),
        ..DnsSettings::default()
    }
}

/// Returns the DNS settings that are stored afterwards.
async fn update(api: &ControlApi, dns: Option<DnsSettings>) -> Result<Option<DnsSettings>, String> {
    let mut cluster = api.cluster().unwrap();
    let routes = cluster.spec.routes.get_or_insert_default();
    "https://ca.test/directory".clone_into(&mut routes.acme_directory);
    routes.acme_dns = dns;
    let spec = Some((cluster.spec, cluster.meta.version));
    let updated = api.update_cluster(ClusterUpdate { spec, ..ClusterUpdate::default() }).await;
    updated.map(|cluster| cluster.spec.routes.unwrap().acme_dns).map_err(|error| error.to_string())
}

#[tokio::test]
async fn failed_set_up_of_dns_names_its_cause_and_stores_nothing() {
    let fixture = swarm().await;
    for (secret, domain, problem) in [
        ("wrong", "a.test", "lego has exited with 1: token *** is unknown"),
        ("bare", "a.test", "secret bare: line 1 is not NAME=value"),
        ("absent", "a.test", "secret absent not found"),
        ("shop_dns", "a.test", "belongs to a stack"),
        ("good", "", "--acme-dns-domain example.com"),
    ] {
        let error = update(&fixture.api, Some(provider(secret, domain))).await.unwrap_err();
        assert!(error.contains(problem) && !error.contains("mistyped"), "{error}");
        assert_eq!(fixture.api.cluster().unwrap().spec.routes, None);
    }
}

#[tokio::test]
async fn dns_settings_survive_their_omission_and_hold_their_secret() {
    let fixture = swarm().await;
    let api = &fixture.api;
    let stored = update(api, Some(provider("good", "*.a.test"))).await.unwrap();
    let image = pinned("lego:4");
    assert_eq!(
        stored,
        Some(DnsSettings { image, is_proven: true, ..provider("good", "*.a.test") })
    );
    assert_eq!(update(api, None).await.unwrap(), stored);

    let error = api.remove_secret("good").await.unwrap_err().to_string();
    assert!(error.contains("--acme-dns off"), "{error}");
    let secret = api.get_secret("good").unwrap();
    let malformed = UpdateContent {
        id: secret.id,
        version: secret.meta.version,
        spec: secret.spec.clone(),
        data: sealed(api, "good", "a token"),
        services: None,
    };
    let error = api.update_secret(malformed).await.err().unwrap().to_string();
    assert!(error.contains("line 1 is not NAME=value"), "{error}");

    assert_eq!(update(api, Some(DnsSettings::default())).await.unwrap(), None);
    api.remove_secret("good").await.unwrap();
}

#[tokio::test]
async fn image_decides_the_version_of_lego() {
    let fixture = swarm().await;
    let api = &fixture.api;
    let changed = async |dns| {
        update(api, Some(DnsSettings { is_proven: false, ..dns })).await.unwrap().unwrap()
    };
    let first = changed(DnsSettings { is_lego_5: true, ..provider("good", "a.test") }).await;
    let old = changed(DnsSettings { domain: "b.test".to_owned(), ..first }).await;
    assert!(!old.is_lego_5);

    let new = changed(DnsSettings { image: "lego:5".to_owned(), ..old }).await;
    assert!(new.is_lego_5);

    // Without the internet, another test order would fail.
    let offline = api.clone().with_internet(Arc::new(acme::Offline));
    assert_eq!(update(&offline, Some(new.clone())).await.unwrap(), Some(new.clone()));
    assert_eq!(changed(DnsSettings { is_lego_5: false, ..new.clone() }).await, new);
    assert!(!changed(DnsSettings { image: "lego:4".to_owned(), ..new }).await.is_lego_5);
}
