//! Tests for the networks of services, and their free addresses. `service_on` makes the service
//! `web` on the given networks, and `create_service` returns `ok` or the error message.

use super::*;

#[tokio::test]
async fn services_require_existing_networks() {
    let fixture = Fixture::single_manager().await;
    create(&fixture, network("front", |_| {})).await;
    create(&fixture, network("ingress", |s| s.ingress = true)).await;
    let config_only = network("config", |s| {
        s.driver = NetworkDriver::Bridge;
        s.config_only = true;
    });
    create(&fixture, config_only).await;
    for (networks, expected) in [
        (&["back"][..], "network back not found in the swarm"),
        (&["ingress"], "publish a port instead"),
        (&["config"], "create a network with --config-from config"),
        (&["front", "FRONT"], "is listed twice"),
        (&["front", "host"], "cannot use another network"),
    ] {
        let outcome = create_service(&fixture, service_on(networks)).await;
        assert!(outcome.contains(expected), "{outcome:?} does not contain {expected:?}");
    }
    assert_eq!(create_service(&fixture, service_on(&["Front"])).await, "ok");
    let service = fixture.api.get_service("web").unwrap().service;
    let front = fixture.api.get_network("front").unwrap();
    let id = front.view.network.id.to_string();
    assert_eq!(service.spec.task.networks[0].target.to_string(), id, "names are replaced by IDs");
    assert_eq!(front.services[0].name, "web");
    let in_use = fixture.api.remove_network("front").await.unwrap_err();
    assert_eq!(
        in_use.to_string(),
        "network front is in use by service web: remove it, or update it with --network-rm, first"
    );
    fixture.api.remove_service("web").await.unwrap();
    fixture.api.remove_network("front").await.unwrap();
}

#[tokio::test]
async fn details_show_free_addresses() {
    let fixture = Fixture::single_manager().await;
    create(&fixture, network("front", |_| {})).await;
    create_service(&fixture, service_on(&["front"])).await;
    // The fixture has no allocator, so the test assigns the subnet and the virtual IPs itself.
    let state = fixture.store.state();
    let stored = Network::clone(state.network_by_name("front").unwrap());
    let id = stored.id;
    let subnet = Subnet {
        subnet: "10.0.0.0/29".parse().unwrap(),
        gateway: "10.0.0.1".parse().unwrap(),
        vni: 4096,
    };
    fixture.commit(Action::Update(Network { subnets: vec![subnet], ..stored }.into())).await;
    let service = fixture.api.get_service("web").unwrap().service.id;
    let endpoint = Endpoint {
        virtual_ips: vec![VirtualIp { network: id, address: "10.0.0.2/29".parse().unwrap() }],
        ..Endpoint::default()
    };
    fixture.commit(Action::ServiceEndpoint { service, endpoint }).await;
    let details = fixture.api.get_network("front").unwrap();
    let usage = details.view.subnets[0];
    // Of the eight addresses, those of the network, the gateway and the broadcast are reserved.
    assert_eq!((usage.addresses, usage.free), (5, 4));
    assert_eq!(details.services[0].virtual_ips[0].to_string(), "10.0.0.2/29");
    assert_eq!(details.view.problem, "");
    let all = (2..=6).map(|last| VirtualIp {
        network: id,
        address: format!("10.0.0.{last}/29").parse().unwrap(),
    });
    let endpoint = Endpoint { virtual_ips: all.collect(), ..Endpoint::default() };
    fixture.commit(Action::ServiceEndpoint { service, endpoint }).await;
    let full = fixture.api.get_network("front").unwrap().view;
    assert_eq!(full.subnets[0].free, 0);
    assert!(full.problem.contains("no free address in 10.0.0.0/29"));
    let list = fixture.api.list_networks(&[]).unwrap();
    let names: Vec<_> = list.iter().map(|view| view.network.spec.name.clone()).collect();
    assert_eq!(names, ["bridge", "host", "none", "front"]);
    assert!(fixture.api.get_network("none").unwrap().view.predefined);
    let error = fixture.api.get_network("nope").unwrap_err();
    assert!(matches!(error, Error::NotFound { .. }), "{error}");
}
