//! Tests for routes, which services declare in a label, and for their conflicts.

mod options;

use store::Action;
use types::network::PublishedPort;
use types::service::ServiceMode;
use types::service::labels::{AUTOSCALE, ROUTE, UPDATE_MATCH, UPDATE_MAX_ERROR_RATE, UPDATE_STEPS};
use types::{Meta, Network, NetworkId, NetworkSpec, Node, SecretSpec, ServiceSpec};

use crate::testing::{Fixture, service_named};
use crate::{ClusterUpdate, ClusterView, ControlApi, Error, UpdateContent, UpdateService};

/// A manager, a worker and the ingress network.
async fn with_ingress() -> Fixture {
    let fixture = Fixture::manager_with_workers(1).await;
    // Proxies reach tasks through the ingress network.
    let spec = NetworkSpec { ingress: true, ..NetworkSpec::default() };
    let id = NetworkId::from_number(1);
    fixture.insert(Network { id, meta: Meta::default(), spec, subnets: vec![] }).await;
    fixture
}

fn labeled(name: &str, key: &str, value: &str) -> ServiceSpec {
    ServiceSpec { labels: [(key.to_owned(), value.to_owned())].into(), ..service_named(name) }
}

fn publishing(name: &str, published_port: u16) -> ServiceSpec {
    let mut spec = service_named(name);
    spec.endpoint.ports =
        vec![PublishedPort { published_port, target_port: 80, ..PublishedPort::default() }];
    spec
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, problem: &str) {
    let error = result.err().expect(problem).to_string();
    assert!(error.contains(problem), "{error}");
}

/// Stores the spec of this view as the settings of the cluster.
async fn store_settings(api: &ControlApi, cluster: ClusterView) -> Result<ClusterView, Error> {
    let spec = Some((cluster.spec, cluster.meta.version));
    api.update_cluster(ClusterUpdate { spec, ..ClusterUpdate::default() }).await
}

async fn set_proxy_ports(fixture: &Fixture, http: u16, https: u16) -> Result<ClusterView, Error> {
    let mut cluster = fixture.api.cluster()?;
    let proxy = &mut cluster.spec.routes.get_or_insert_default().proxy;
    proxy.http_port = http;
    proxy.https_port = https;
    store_settings(&fixture.api, cluster).await
}

#[tokio::test]
async fn invalid_or_conflicting_routes_and_labels_without_a_route_are_refused() {
    let Fixture { api, .. } = with_ingress().await;
    let web = api.create_service(labeled("web", ROUTE, "a.test,tls=off")).await.unwrap().service;
    let job =
        ServiceSpec { mode: ServiceMode::GlobalJob {}, ..labeled("x", ROUTE, "b.test,tls=off") };
    for (spec, problem) in [
        (labeled("x", ROUTE, "A.test./,tls=off"), "belongs to service web"),
        (labeled("x", ROUTE, "b.test"), "--acme letsencrypt"),
        (labeled("x", ROUTE, "b.test,tls=secret:missing"), "secret missing not found"),
        (labeled("x", ROUTE, "b.test,prot=1"), "the options are"),
        (job, "a job cannot"),
        (publishing("x", 443), "route a.test of service web"),
        (labeled("x", UPDATE_STEPS, "shadow-5%"), "needs a route"),
        (labeled("x", UPDATE_MATCH, "cookie:a=1"), "needs a route"),
        (labeled("x", UPDATE_MAX_ERROR_RATE, "1%"), "needs a route"),
        (labeled("x", AUTOSCALE, "max=2,rps=9"), "needs a route"),
    ] {
        assert_refused(api.create_service(spec).await, problem);
    }
    // After `web` has released its route to `next`, its rollback does not take that route back.
    let without_route = UpdateService::to(web.id, web.meta.version, service_named("web"));
    let web = api.update_service(without_route).await.unwrap().service;
    api.create_service(labeled("next", ROUTE, "a.test,tls=off")).await.unwrap();
    let rollback = UpdateService::rollback(web.id, web.meta.version);
    assert_eq!(api.update_service(rollback).await.unwrap().service.spec.routes(), []);
}

#[tokio::test]
async fn routes_use_other_ports_beside_traefik() {
    let fixture = with_ingress().await;
    let api = &fixture.api;
    let web = labeled("web", ROUTE, "a.test,tls=off");
    // The service `traefik` publishes port 80, which routes use by default.
    api.create_service(publishing("traefik", 80)).await.unwrap();
    assert_refused(api.create_service(web.clone()).await, "service traefik");
    set_proxy_ports(&fixture, 81, 444).await.unwrap();
    api.create_service(web).await.unwrap();
    // Managers listen on port 2377, and automatically published ports begin at 30000.
    for (port, problem) in
        [(80, "service traefik"), (2377, "managers"), (444, "must differ"), (30000, "30000 to")]
    {
        assert_refused(set_proxy_ports(&fixture, port, 444).await, problem);
    }
    // Settings for routes that a request omits must keep their values.
    let mut cluster = api.cluster().unwrap();
    let settings = cluster.spec.routes.take();
    assert_eq!(store_settings(api, cluster).await.unwrap().spec.routes, settings);
}

#[tokio::test]
async fn secret_of_a_route_always_has_a_certificate_for_its_host() {
    let Fixture { api, .. } = with_ingress().await;
    let secret_name = "Cert";
    let sealed = |pem: String| {
        Some(api.seal_key().seal(secret_name.as_bytes(), pem.into_bytes().into()).unwrap())
    };
    let sealed_certificate = |host: &str| {
        let generated = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        sealed(generated.cert.pem() + &generated.signing_key.serialize_pem())
    };
    let spec = SecretSpec { name: secret_name.to_owned(), ..SecretSpec::default() };
    let secret = api.create_secret(spec.clone(), sealed_certificate("a.test")).await.unwrap();
    let other_host = labeled("web", ROUTE, "b.test,tls=secret:Cert");
    assert_refused(api.create_service(other_host).await, "not for b.test");
    let created =
        api.create_service(labeled("web", ROUTE, "a.test,tls=secret:Cert")).await.unwrap();
    assert!(created.warnings.concat().contains("plaintext"));
    let same_host_without_tls = labeled("api", ROUTE, "a.test/api,tls=off");
    assert_refused(api.create_service(same_host_without_tls).await, "must agree");
    assert_refused(api.remove_secret(secret_name).await, "in use by the following service: web");
    let update = |host| UpdateContent {
        id: secret.id,
        version: secret.meta.version,
        spec: spec.clone(),
        data: sealed_certificate(host),
        services: None,
    };
    assert_refused(api.update_secret(update("b.test")).await, "route a.test of service web");
    // An expired certificate cannot replace a valid one.
    let mut expired = rcgen::CertificateParams::new(["a.test".to_owned()]).unwrap();
    expired.not_after = rcgen::date_time_ymd(1976, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let pem = expired.self_signed(&key).unwrap().pem() + &key.serialize_pem();
    let to_expired = UpdateContent { data: sealed(pem), ..update("a.test") };
    assert_refused(api.update_secret(to_expired).await, "the present one is still valid");
    assert_eq!(api.update_secret(update("a.test")).await.unwrap().services, []);
    let checks_dns = true;
    let list = api.list_routes(checks_dns).await;
    assert!(list.routes[0].not_after.is_set());
    assert!(list.routes[0].dns_problem.contains("no address"));
    assert_eq!(list.proxies.len(), 1);
}

#[tokio::test]
async fn services_of_a_stack_exchange_their_routes() {
    let fixture = with_ingress().await;
    let deploy = |hosts: [&str; 2]| {
        let routed = |(name, host)| labeled(name, ROUTE, &format!("{host},tls=off"));
        let services = ["s_blue", "s_green"].into_iter().zip(hosts).map(routed);
        fixture.api.deploy_stack(crate::DeployStack {
            spec: types::StackSpec {
                name: "s".into(),
                services: services.collect(),
                ..types::StackSpec::default()
            },
            ..crate::DeployStack::default()
        })
    };
    let host_of_blue = || {
        let state = fixture.store.state();
        let routes = state.service_by_name("s_blue").unwrap().spec.routes();
        routes[0].host.clone()
    };
    deploy(["a.test", "b.test"]).await.unwrap();
    deploy(["b.test", "a.test"]).await.unwrap();
    assert_eq!(host_of_blue(), "b.test");
    assert_refused(deploy(["c.test", "c.test"]).await, "belongs to service");
    assert_eq!(host_of_blue(), "b.test");
}

#[tokio::test]
async fn preview_of_a_node_update_warns_of_the_loss_of_the_last_proxy() {
    let Fixture { api, .. } = with_ingress().await;
    api.create_service(labeled("web", ROUTE, "a.test,tls=off")).await.unwrap();
    let mut cluster = api.cluster().unwrap();
    let routes = cluster.spec.routes.get_or_insert_default();
    routes.constraints = vec!["node.labels.inner!=true".into()];
    store_settings(&api, cluster).await.unwrap();
    // The label `inner` takes the proxy from a node, first from n2 and then from n1.
    for (name, is_last) in [("n2", false), ("n1", true)] {
        let node = api.get_node(name).unwrap().node;
        let mut spec = node.spec.clone();
        spec.labels.insert("inner".into(), "true".into());
        let plan =
            api.plan_node_update(name, spec.clone(), crate::DrainedVolumes::Stay).await.unwrap();
        let warnings = plan.warnings.concat();
        assert_eq!(warnings.contains("a.test"), is_last, "{warnings}");
        api.update_node(node.id, node.meta.version, spec).await.unwrap();
    }
}

#[tokio::test]
async fn dns_must_name_only_addresses_of_proxies() {
    let fixture = with_ingress().await;
    let [private, public, other]: [std::net::IpAddr; 3] =
        ["10.0.0.1", "203.0.113.1", "2001:db8::9"].map(|text| text.parse().unwrap());
    let mut node = Node::clone(fixture.store.state().managers().next().unwrap());
    node.status.addr = Some(private);
    node.description.as_mut().unwrap().network.public_addresses = vec![public];
    assert_eq!(node.address_for_clients(), Some(public));
    fixture.commit(Action::Update(node.into())).await;
    fixture.api.create_service(labeled("web", ROUTE, "a.test,tls=off")).await.unwrap();

    let state = fixture.store.state();
    assert_eq!(super::dns_problem(&state, "a.test", &[public].into()), None);
    let problem = super::dns_problem(&state, "a.test", &[public, other].into());
    assert!(problem.unwrap().contains("2001:db8::9"));
}

#[tokio::test]
async fn address_of_a_demoted_manager_is_wrong_although_it_was_validated() {
    let fixture = with_ingress().await;
    let address: std::net::IpAddr = "203.0.113.2".parse().unwrap();
    fixture.api.create_service(labeled("web", ROUTE, "a.test,tls=off")).await.unwrap();
    let issued = types::certificate::Issued {
        pem: types::SecretBytes::default(),
        not_before: types::Timestamp(1),
        not_after: types::Timestamp(2),
        renew_at: types::Timestamp(2),
        ask_at: types::Timestamp(2),
        directory: String::new(),
    };
    let certificate = types::Certificate {
        id: types::CertificateId::from_number(1),
        meta: Meta::default(),
        host: "a.test".to_owned(),
        directory: String::new(),
        addresses: [address].into(),
        issued: Some(issued),
        order: None,
        failures: types::certificate::Failures::default(),
    };
    fixture.insert(certificate).await;
    let problem = || super::dns_problem(&fixture.store.state(), "a.test", &[address].into());
    assert_eq!(problem(), None, "it can be a NAT gateway");
    let mut worker =
        Node::clone(fixture.store.state().node(crate::testing::node_id("n2")).unwrap());
    worker.status.addr = Some(address);
    fixture.commit(Action::Update(worker.into())).await;
    assert_eq!(problem().unwrap(), "a.test points to 203.0.113.2, but node n2 has no proxy");
}
