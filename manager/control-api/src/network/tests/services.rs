//! Tests for the networks of services, their free addresses, and the list of networks.

use super::*;

#[tokio::test]
async fn services_require_existing_networks_and_keep_them_in_use() {
    let fixture = Fixture::single_manager().await;
    add_network(&fixture, "front", |_| {}).await;
    add_network(&fixture, "ingress", |spec| spec.ingress = true).await;
    let config_only = network_spec("config", |spec| {
        spec.driver = NetworkDriver::Bridge;
        spec.config_only = true;
    });
    fixture.api.create_network(config_only).await.unwrap();
    for (networks, expected) in [
        (&["back"][..], "network back not found in the swarm"),
        (&["ingress"], "publish a port instead"),
        (&["config"], "create a network with --config-from config"),
        (&["front", "FRONT"], "is listed twice"),
        (&["front", "host"], "cannot use another network"),
    ] {
        let error = service_error(&fixture, service_on(networks)).await;
        assert!(error.contains(expected), "{error:?} does not contain {expected:?}");
    }
    let service = fixture.api.create_service(service_on(&["Front"])).await.unwrap().service;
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
    add_network(&fixture, "front", |_| {}).await;
    let service_id = fixture.api.create_service(service_on(&["front"])).await.unwrap().service.id;
    // The fixture has no allocator, so the test assigns the subnet and the virtual IPs itself.
    let front = Network::clone(fixture.store.state().network_by_name("front").unwrap());
    let network_id = front.id;
    let subnet = Subnet {
        subnet: "10.0.0.0/29".parse().unwrap(),
        gateway: "10.0.0.1".parse().unwrap(),
        vni: 4096,
    };
    fixture.commit(Action::Update(Network { subnets: vec![subnet], ..front }.into())).await;
    let details_with_virtual_ips = async |last_octets: &[u8]| {
        let virtual_ips = last_octets.iter().map(|last_octet| VirtualIp {
            network: network_id,
            address: format!("10.0.0.{last_octet}/29").parse().unwrap(),
        });
        let endpoint = Endpoint { virtual_ips: virtual_ips.collect(), ..Endpoint::default() };
        fixture.commit(Action::ServiceEndpoint { service: service_id, endpoint }).await;
        fixture.api.get_network("front").unwrap()
    };
    let details = details_with_virtual_ips(&[2]).await;
    // Of the eight addresses, those of the network, the gateway and the broadcast are reserved.
    assert_eq!(details.view.subnets[0].addresses, 5);
    assert_eq!(details.view.subnets[0].free, 4, "the virtual IP takes one");
    assert_eq!(details.services[0].virtual_ips[0].to_string(), "10.0.0.2/29");
    assert!(details.view.problem.is_empty(), "{}", details.view.problem);
    let full = details_with_virtual_ips(&[2, 3, 4, 5, 6]).await.view;
    assert_eq!(full.subnets[0].free, 0);
    assert!(full.problem.contains("no free address in 10.0.0.0/29"));
}

#[tokio::test]
async fn predefined_networks_are_listed_first_and_can_be_inspected() {
    let fixture = Fixture::single_manager().await;
    add_network(&fixture, "front", |_| {}).await;
    let list = fixture.api.list_networks(&[]).unwrap();
    let names: Vec<_> = list.iter().map(|view| view.network.spec.name.clone()).collect();
    assert_eq!(names, ["bridge", "host", "none", "front"]);
    assert!(fixture.api.get_network("none").unwrap().view.predefined);
    let error = fixture.api.get_network("nope").unwrap_err();
    assert!(matches!(error, Error::NotFound { .. }), "{error}");
}
