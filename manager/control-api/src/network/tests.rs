//! Tests for invalid requests for networks, and the helpers of the tests in the submodules.

mod addresses;
mod ports;
mod services;

use std::sync::Arc;

use store::{Action, PREDEFINED};
use types::network::{
    AddressPool, Affinity, Endpoint, EndpointMode, NetworkAttachmentSpec, NetworkDriver,
    PublishMode, PublishedPort, Subnet, VirtualIp,
};
use types::{Network, NetworkSpec, ServiceSpec};

use crate::Error;
use crate::testing::{Fixture, service_named};

fn pool(subnet: &str) -> AddressPool {
    AddressPool { subnet: subnet.parse().unwrap(), range: None, gateway: None, aux: [].into() }
}

fn network_spec(name: &str, change: impl FnOnce(&mut NetworkSpec)) -> NetworkSpec {
    let mut spec = NetworkSpec { name: name.into(), ..NetworkSpec::default() };
    change(&mut spec);
    spec
}

fn set_option(spec: &mut NetworkSpec, key: &str, value: &str) {
    spec.options.insert(key.into(), value.into());
}

/// The spec of the service `web` on these networks.
fn service_on(networks: &[&str]) -> ServiceSpec {
    let mut spec = service_named("web");
    let networks = networks.iter().map(|target| NetworkAttachmentSpec {
        target: (*target).into(),
        ..NetworkAttachmentSpec::default()
    });
    Arc::make_mut(&mut spec.task).networks = networks.collect();
    spec
}

fn service_publishing(name: &str, published: u16, mode: PublishMode) -> ServiceSpec {
    let mut spec = service_named(name);
    spec.endpoint.ports = vec![PublishedPort {
        published_port: published,
        target_port: 80,
        mode,
        ..PublishedPort::default()
    }];
    spec
}

async fn add_network(fixture: &Fixture, name: &str, change: impl FnOnce(&mut NetworkSpec)) {
    let created = fixture.api.create_network(network_spec(name, change)).await.unwrap();
    assert!(created.warnings.is_empty(), "{:?}", created.warnings);
}

async fn network_error(fixture: &Fixture, spec: NetworkSpec) -> String {
    fixture.api.create_network(spec).await.unwrap_err().to_string()
}

async fn service_error(fixture: &Fixture, spec: ServiceSpec) -> String {
    fixture.api.create_service(spec).await.unwrap_err().to_string()
}

/// A change that makes a valid spec invalid, and a part of the expected error.
type Case = (fn(&mut NetworkSpec), &'static str);

async fn assert_rejected(table: &[Case]) {
    for (change, expected) in table {
        let fixture = Fixture::single_manager().await;
        let error = network_error(&fixture, network_spec("net", change)).await;
        assert!(error.contains(expected), "{error:?} does not contain {expected:?}");
        assert_eq!(fixture.api.list_networks(&[]).unwrap().len(), PREDEFINED.len(), "{expected}");
    }
}

#[tokio::test]
async fn valid_networks_are_stored() {
    let fixture = Fixture::single_manager().await;
    add_network(&fixture, "plain", |_| {}).await;
    add_network(&fixture, "small", |spec| set_option(spec, "mtu", "1400")).await;
    assert_eq!(fixture.api.list_networks(&[]).unwrap().len(), PREDEFINED.len() + 2);
}

#[tokio::test]
async fn invalid_names_drivers_and_options_are_rejected() {
    const VXLAN_IDS: &str = "com.docker.network.driver.overlay.vxlanid_list";
    let table: &[Case] = &[
        (|spec| spec.name.clear(), "Name: name must be provided"),
        (|spec| spec.name = "a b".into(), "valid as a DNS name component"),
        (|spec| spec.ipv4 = false, "EnableIPv4: IPv4 cannot be disabled"),
        (|spec| spec.driver = NetworkDriver::Host, "network \"host\" is predefined on every node"),
        (|spec| spec.driver = NetworkDriver::Macvlan, "use --opt parent=NAME"),
        (|spec| set_option(spec, "encryption", ""), "valid options are encrypted, com.docker"),
        (|spec| set_option(spec, "mtu", "9"), "it must be 576 to 65535"),
        (|spec| set_option(spec, VXLAN_IDS, "x"), "is not a list of"),
        (|spec| set_option(spec, VXLAN_IDS, "7,7"), "contains duplicates"),
        (
            |spec| {
                spec.ingress = true;
                spec.attachable = true;
            },
            "the ingress network cannot be attachable",
        ),
        (
            |spec| {
                spec.driver = NetworkDriver::Bridge;
                spec.ingress = true;
            },
            "an ingress network must be an overlay",
        ),
        (
            |spec| {
                spec.driver = NetworkDriver::Bridge;
                spec.encrypted = true;
            },
            "only overlay networks support encryption",
        ),
        (|spec| spec.config_only = true, "configuration-only networks require driver bridge"),
        (
            |spec| spec.config_from = Some("x".into()),
            "overlay networks do not support --config-from",
        ),
    ];
    assert_rejected(table).await;
}

#[tokio::test]
async fn predefined_and_unknown_networks_cannot_be_removed() {
    let api = Fixture::single_manager().await.api;
    let error = api.remove_network("bridge").await.unwrap_err();
    assert!(error.to_string().contains("predefined network"), "{error}");
    assert_eq!(api.remove_network("zzz").await.unwrap_err().to_string(), "network zzz not found");
}

#[tokio::test]
async fn reserved_names_and_labels_are_rejected() {
    let table: &[Case] = &[
        (|spec| spec.name = "host".into(), "already exists"),
        (
            |spec| spec.labels = [("com.docker.swarm.predefined".into(), String::new())].into(),
            "omit it",
        ),
    ];
    assert_rejected(table).await;
}
