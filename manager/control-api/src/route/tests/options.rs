//! Tests for redirects, protections and error pages.

use types::node::NodeState;
use types::risk::{RiskKind, RiskKinds};

use super::*;

fn routed(name: &str, routes: &str) -> ServiceSpec {
    let without_tls = routes.split(' ').map(|route| format!("{route},tls=off"));
    labeled(name, ROUTE, &Vec::from_iter(without_tls).join(" "))
}

fn named(name: &str) -> SecretSpec {
    SecretSpec { name: name.to_owned(), ..SecretSpec::default() }
}

fn sealed(api: &ControlApi, name: &str, content: &[u8]) -> Vec<u8> {
    api.seal_key().seal(name.as_bytes(), content.to_vec().into()).unwrap()
}

#[tokio::test]
async fn loops_of_redirects_are_refused_across_services() {
    let Fixture { api, .. } = with_ingress().await;
    let first = "a.test,redirect=b.test c.test/x,redirect=a.test c.test";
    api.create_service(routed("first", first)).await.unwrap();
    for (routes, problem) in [
        ("b.test,redirect=a.test", "b.test -> a.test -> b.test form a loop"),
        ("b.test/x/y,redirect=c.test", "b.test -> c.test -> a.test -> b.test form a loop"),
        ("*.d.test,redirect=www.d.test", "*.d.test -> www.d.test -> www.d.test form a loop"),
        // The loop only exists for the path of another route than the new one.
        ("b.test,redirect=c.test", "form a loop"),
    ] {
        assert_refused(api.create_service(routed("second", routes)).await, problem);
    }
    let valid = "b.test/y,redirect=c.test *.d.test,redirect=www.d.test www.d.test";
    api.create_service(routed("second", valid)).await.unwrap();
}

#[tokio::test]
async fn files_of_a_route_stay_valid() {
    let Fixture { api, .. } = with_ingress().await;
    let utf16: Vec<u8> = "\u{feff}anna:pw\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let create =
        |name, content: &[u8]| api.create_secret(named(name), Some(sealed(&api, name, content)));
    let staff = create("Staff", &utf16).await.unwrap();
    create("bad", b"anna:pw\nben").await.unwrap();
    let page = api.create_config(named("page"), b"<p>".into()).await.unwrap();
    api.create_config(named("large"), vec![b'x'; 65_537]).await.unwrap();
    for (options, problem) in [
        ("auth=secret:missing", "secret missing not found"),
        ("auth=secret:bad", "secret bad: line 2: it must have the form user:password"),
        ("error-page=config:missing", "config missing not found"),
        ("error-page=config:large", "at most 64 KiB"),
    ] {
        assert_refused(
            api.create_service(routed("web", &format!("a.test,{options}"))).await,
            problem,
        );
    }
    let routes = "a.test,auth=secret:staff,error-page=config:page";
    api.create_service(routed("web", routes)).await.unwrap();
    assert_refused(api.remove_secret("staff").await, "in use by the following service: web");
    assert_refused(api.remove_config("page").await, "in use by the following service: web");
    let new_users = |content: &[u8]| UpdateContent {
        id: staff.id,
        version: staff.meta.version,
        spec: named("Staff"),
        data: Some(sealed(&api, "Staff", content)),
        services: None,
    };
    assert_refused(api.update_secret(new_users(b"# no user")).await, "it has no user");
    assert_eq!(api.update_secret(new_users(b"ben:pw")).await.unwrap().services, []);
    let new_page = UpdateContent {
        id: page.id,
        version: page.meta.version,
        spec: named("page"),
        data: Some(vec![b'x'; 65_537]),
        services: None,
    };
    assert_refused(api.update_config(new_page).await, "route a.test of service web cannot use it");
}

#[tokio::test]
async fn proxies_that_miss_changes_are_listed() {
    let fixture = with_ingress().await;
    fixture.api.create_service(routed("web", "a.test")).await.unwrap();
    for (state, expected) in
        [(NodeState::Ready, false), (NodeState::Disconnected, true), (NodeState::Unknown, true)]
    {
        let mut node = Node::clone(fixture.store.state().proxy_nodes().next().unwrap());
        node.status.state = state;
        fixture.commit(Action::Update(node.into())).await;
        let list = crate::route::route_list(&fixture.store.state());
        assert_eq!(list.proxies[0].is_disconnected, expected, "{state:?}");
    }
}

#[tokio::test]
async fn opening_a_protected_path_is_a_risk() {
    for (before, after, expected) in [
        ("a.test,allow=::1", "a.test", Some("a.test of service web loses its list of addresses")),
        ("a.test a.test/x,allow=::1", "a.test", Some("a.test/x of service web loses")),
        ("a.test,allow=::1", "a.test,allow=::1 a.test/x", None),
        ("a.test,allow=::1", "a.test,allow=::1 a.test/x,allow=all", None),
        ("a.test,allow=::1 a.test/x", "a.test,allow=::1 a.test/x,maintenance", None),
        ("a.test,allow=::1 a.test/x", "a.test/x", Some("a.test/x of service web loses")),
        ("*.a.test b.a.test,allow=::1", "*.a.test", Some("b.a.test of service web loses")),
        ("a.test,allow=::1", "a.test,allow=::2,maintenance", None),
        ("a.test,allow=::1,maintenance", "a.test", Some("a.test of service web loses its list")),
        ("a.test,allow=::1", "a.test,redirect=b.test", None),
        ("a.test,allow=::1", "b.test", None),
        ("a.test,allow=::1", "a.test,allow=::1 www.a.test", Some("visitors of www.a.test")),
        ("a.test,allow=::1", "a.test,allow=::1 www.a.test,redirect=a.test", None),
        ("a.test,allow=::1", "a.test,allow=::1 b.test", Some("visitors of b.test")),
        ("a.test,allow=::1", "a.test,allow=::1 c.test,port=81 d.test/x,allow=all", None),
        ("a.test,allow=::1", "a.test,allow=::1 d.test/x", Some("visitors of d.test/x")),
    ] {
        let Fixture { api, .. } = with_ingress().await;
        let web = api.create_service(routed("web", before)).await.unwrap().service;
        let update = UpdateService::to(web.id, web.meta.version, routed("web", after));
        let mut risks = api.update_service(update).await.unwrap().risks;
        risks.retain(|risk| risk.kind == RiskKind::Unprotected);
        assert_eq!(risks.len(), usize::from(expected.is_some()), "{before} to {after}");
        assert!(risks.iter().zip(expected).all(|(risk, text)| risk.problem.starts_with(text)));
    }
    let Fixture { api, .. } = with_ingress().await;
    let labels = routed("web", "a.test,allow=::1").labels;
    let created = api.create_service(ServiceSpec { labels, ..publishing("web", 8080) }).await;
    assert!(created.unwrap().risks[0].problem.contains("get around the protection of a.test"));
    let labels = routed("api", "a.test/api").labels;
    let below = api.create_service(ServiceSpec { labels, ..publishing("api", 8081) }).await;
    assert!(below.unwrap().risks[0].problem.contains("get around the protection of a.test/api"));
}

/// The protection of the last route.
fn last_protection(fixture: &Fixture) -> String {
    let list = crate::route::route_list(&fixture.store.state());
    list.routes.last().unwrap().route.protection().join(", ")
}

#[tokio::test]
async fn removal_of_a_route_opens_no_path_that_inherits_from_it() {
    let fixture = with_ingress().await;
    let api = fixture.api.clone().accepting(RiskKinds::default());
    let web = api.create_service(routed("web", "a.test,allow=::1")).await.unwrap().service;
    api.create_service(routed("api", "a.test/api")).await.unwrap();
    assert_eq!(last_protection(&fixture), "only ::1");
    let problem = "a.test/api of service api loses its list of addresses, which it has inherited";
    let update = UpdateService::to(web.id, web.meta.version, service_named("web"));
    assert_refused(api.update_service(update).await, problem);
    assert_refused(api.remove_service("web").await, problem);
    fixture.api.remove_service("web").await.unwrap();
    assert_eq!(last_protection(&fixture), "");
}

#[tokio::test]
async fn rollback_keeps_what_a_path_inherits() {
    for (earlier, present, expected) in [
        ("a.test/x", "a.test,allow=::1 a.test/x", "a.test/x,allow=::1"),
        (
            "a.test,allow=::1 a.test/x,allow=all,port=81",
            "a.test,allow=::1 a.test/x",
            "a.test,allow=::1 a.test/x,allow=::1,port=81",
        ),
        (
            "a.test a.test/x,port=81",
            "a.test,maintenance a.test/x",
            "a.test,maintenance a.test/x,port=81",
        ),
    ] {
        let Fixture { api, .. } = with_ingress().await;
        let first = api.create_service(routed("web", earlier)).await.unwrap().service;
        let update = UpdateService::to(first.id, first.meta.version, routed("web", present));
        let second = api.update_service(update).await.unwrap().service;
        let back =
            api.update_service(UpdateService::rollback(second.id, second.meta.version)).await;
        let changed = back.unwrap();
        assert_eq!(changed.service.spec.routes(), routed("web", expected).routes(), "{earlier}");
        assert!(changed.warnings.concat().contains("keeps its protection"), "{earlier}");
    }
}

#[tokio::test]
async fn open_paths_of_an_upgraded_swarm_close_when_its_upgrade_is_finished() {
    let fixture = with_ingress().await;
    let unsettle = |cluster: &mut types::Cluster| {
        cluster.is_settled = false;
        Ok(())
    };
    fixture.api.change_cluster(unsettle).await.unwrap();
    let api = fixture.api.clone().accepting(RiskKinds::default());
    let spec = routed("web", "a.test,allow=::1 a.test/x");
    assert_refused(api.create_service(spec.clone()).await, "swarmctl upgrade --finish");
    let web = fixture.api.create_service(spec).await.unwrap().service;
    let later = routed("web", "a.test,allow=::1,compress a.test/x");
    api.update_service(UpdateService::to(web.id, web.meta.version, later)).await.unwrap();
    assert_eq!(last_protection(&fixture), "");
    api.finish_upgrade().await.unwrap();
    assert_eq!(last_protection(&fixture), "only ::1");
}
