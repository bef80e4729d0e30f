//! Tests for creating, listing and removing networks, and for invalid requests.

mod addresses;
mod ports;
mod services;

use std::sync::Arc;

use store::Action;
use types::network::{
    AddressPool, Affinity, Endpoint, EndpointMode, NetworkAttachmentSpec, NetworkDriver,
    PublishMode, PublishedPort, Subnet, VirtualIp,
};
use types::{Network, NetworkSpec, ServiceSpec};

use crate::Error;
use crate::testing::{Fixture, spec};

fn pool(subnet: &str) -> AddressPool {
    AddressPool { subnet: subnet.parse().unwrap(), range: None, gateway: None, aux: [].into() }
}

fn network(name: &str, change: impl FnOnce(&mut NetworkSpec)) -> NetworkSpec {
    let mut spec = NetworkSpec { name: name.into(), ..NetworkSpec::default() };
    change(&mut spec);
    spec
}

fn set_option(spec: &mut NetworkSpec, key: &str, value: &str) {
    spec.options.insert(key.into(), value.into());
}

fn service_on(networks: &[&str]) -> ServiceSpec {
    let mut spec = spec("web");
    let networks = networks.iter().map(|target| NetworkAttachmentSpec {
        target: (*target).into(),
        ..NetworkAttachmentSpec::default()
    });
    Arc::make_mut(&mut spec.task).networks = networks.collect();
    spec
}

fn publishing(name: &str, published: u16, mode: PublishMode) -> ServiceSpec {
    let mut spec = spec(name);
    spec.endpoint.ports = vec![PublishedPort {
        published_port: published,
        target_port: 80,
        mode,
        ..PublishedPort::default()
    }];
    spec
}

/// Creates a network. Returns `ok` with its warnings, or the error message.
async fn create(fixture: &Fixture, spec: NetworkSpec) -> String {
    match fixture.api.create_network(spec).await {
        Ok(created) => format!("ok {}", created.warnings.join(" ")).trim().to_owned(),
        Err(error) => error.to_string(),
    }
}

async fn create_service(fixture: &Fixture, spec: ServiceSpec) -> String {
    let outcome = fixture.api.create_service(spec).await;
    outcome.map_or_else(|error| error.to_string(), |_| "ok".to_owned())
}

/// A change to a valid spec, and a part of the result of [`create`] for the changed spec.
type Case = (fn(&mut NetworkSpec), &'static str);

/// Checks each case in a new cluster. Only a valid network is added to the three predefined ones.
async fn check_cases(table: &[Case]) {
    for (change, expected) in table {
        let fixture = Fixture::single_manager().await;
        let outcome = create(&fixture, network("net", change)).await;
        assert!(outcome.contains(expected), "{outcome:?} does not contain {expected:?}");
        let stored = fixture.api.list_networks(&[]).unwrap().len();
        assert_eq!(stored, if *expected == "ok" { 4 } else { 3 }, "{expected}");
    }
}

#[tokio::test]
async fn invalid_drivers_and_options_are_rejected() {
    let table: &[Case] = &[
        (|_| {}, "ok"),
        (|s| s.name.clear(), "Name: name must be provided"),
        (|s| s.name = "a b".into(), "valid as a DNS name component"),
        (|s| s.ipv4 = false, "EnableIPv4: IPv4 cannot be disabled"),
        (|s| s.driver = NetworkDriver::Host, "network \"host\" is predefined on every node"),
        (|s| s.driver = NetworkDriver::Macvlan, "use --opt parent=NAME"),
        (|s| set_option(s, "encryption", ""), "valid options are encrypted, com.docker"),
        (|s| set_option(s, "mtu", "9"), "it must be 576 to 65535"),
        (|s| set_option(s, "mtu", "1400"), "ok"),
        (
            |s| set_option(s, "com.docker.network.driver.overlay.vxlanid_list", "x"),
            "is not a list of",
        ),
        (
            |s| set_option(s, "com.docker.network.driver.overlay.vxlanid_list", "7,7"),
            "contains duplicates",
        ),
        (
            |s| {
                s.ingress = true;
                s.attachable = true;
            },
            "the ingress network cannot be attachable",
        ),
        (
            |s| {
                s.driver = NetworkDriver::Bridge;
                s.ingress = true;
            },
            "an ingress network must be an overlay",
        ),
        (
            |s| {
                s.driver = NetworkDriver::Bridge;
                s.encrypted = true;
            },
            "only overlay networks support encryption",
        ),
        (|s| s.config_only = true, "configuration-only networks require driver bridge"),
        (|s| s.config_from = Some("x".into()), "overlay networks do not support --config-from"),
    ];
    check_cases(table).await;
}

#[tokio::test]
async fn reserved_names_and_labels_are_rejected() {
    let table: &[Case] = &[
        (|s| s.name = "host".into(), "already exists"),
        (|s| drop(s.labels.insert("com.docker.swarm.predefined".into(), String::new())), "omit it"),
    ];
    check_cases(table).await;
}
