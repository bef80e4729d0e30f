//! Tests of the checks for fixed addresses.

use store::{Action, Transaction};
use types::network::{AddressPool, NetworkDriver, NetworkTarget};
use types::service::ServiceMode;
use types::stack::ComposeOptions;
use types::update::UpdateOrder;
use types::{Meta, NetworkId, NetworkSpec, Timestamp, Version};

use super::*;

const OVERLAY: u128 = 1;
const WITHOUT_SUBNET: u128 = 2;
const BRIDGE: u128 = 3;

fn network(number: u128, name: &str, driver: NetworkDriver, subnet: Option<&str>) -> Network {
    let pool = subnet.map(|subnet| AddressPool {
        subnet: subnet.parse().unwrap(),
        range: Some("10.1.0.128/25".parse().unwrap()),
        gateway: None,
        aux: [].into(),
    });
    let pools = Vec::from_iter(pool);
    let spec = NetworkSpec { name: name.into(), driver, pools, ..NetworkSpec::default() };
    Network { id: NetworkId::from_number(number), meta: Meta::default(), spec, subnets: vec![] }
}

fn service(number: u128, network: u128, address: &str) -> Service {
    let mut service = types::testing::service_on(number, &[network], &[]);
    let task = Arc::make_mut(&mut service.spec.task);
    task.compose = Some(ComposeOptions::default());
    task.networks[0].addresses = vec![address.parse().unwrap()];
    service
}

/// Three networks, and the service 1 with the address 10.1.0.5.
fn state() -> State {
    let actions = vec![
        Action::Create(types::testing::cluster().into()),
        Action::Create(network(OVERLAY, "a", NetworkDriver::Overlay, Some("10.1.0.0/24")).into()),
        Action::Create(network(WITHOUT_SUBNET, "b", NetworkDriver::Overlay, None).into()),
        Action::Create(network(BRIDGE, "c", NetworkDriver::Bridge, None).into()),
        Action::Create(service(1, OVERLAY, "10.1.0.5").into()),
    ];
    let mut state = State::default();
    state.apply(Version { index: 1 }, &Transaction { now: Timestamp(1), actions }).unwrap();
    state
}

fn assert_problem(service: &Service, expected: &str) {
    let problem = check(&state(), service).err().map(|error| error.to_string()).unwrap_or_default();
    assert_eq!(problem.is_empty(), expected.is_empty(), "{problem:?}, but expected {expected:?}");
    assert!(problem.contains(expected), "{problem:?} lacks {expected:?}");
}

#[test]
fn address_must_be_a_free_one_of_an_overlay_network() {
    for (number, network, address, expected) in [
        (2, OVERLAY, "10.1.0.6", ""),
        (1, OVERLAY, "10.1.0.5", ""),
        (2, OVERLAY, "10.1.0.5", "has it on network a"),
        (2, OVERLAY, "10.1.0.1", "as its gateway"),
        (2, OVERLAY, "10.1.0.255", "broadcast"),
        (2, OVERLAY, "10.2.0.6", "use one in 10.1.0.0/24"),
        (2, OVERLAY, "fd00::6", "use one in 10.1.0.0/24"),
        (2, WITHOUT_SUBNET, "10.1.0.6", "ipam.config"),
        (2, BRIDGE, "10.1.0.6", "use an overlay network"),
    ] {
        assert_problem(&service(number, network, address), expected);
    }
}

#[test]
fn service_with_a_fixed_address_never_runs_two_tasks() {
    type Change = fn(&mut ServiceSpec);
    let table: [(Change, &str); 6] = [
        (|spec| spec.mode = ServiceMode::Replicated { replicas: 0 }, ""),
        (|spec| spec.mode = ServiceMode::Replicated { replicas: 2 }, "2 replicas cannot share"),
        (|spec| spec.mode = ServiceMode::Global {}, "not global"),
        (|spec| spec.update_config.order = UpdateOrder::StartFirst, "use stop-first"),
        (|spec| spec.rollback_config.order = UpdateOrder::StartFirst, "use stop-first"),
        (|spec| Arc::make_mut(&mut spec.task).compose = None, "the rules compose"),
    ];
    for (change, expected) in table {
        let mut changed = service(2, OVERLAY, "10.1.0.6");
        change(&mut changed.spec);
        assert_problem(&changed, expected);
    }
}

#[test]
fn update_from_a_client_that_lacks_the_field_keeps_the_address() {
    let stored = service(1, OVERLAY, "10.1.0.5").spec;
    let mut updated = stored.clone();
    let target = NetworkTarget::from("a");
    Arc::make_mut(&mut updated.task).networks =
        vec![NetworkAttachmentSpec { target, ..NetworkAttachmentSpec::default() }];
    keep(&state(), &stored.task, &mut updated);
    assert_eq!(updated.task.networks[0].addresses, stored.task.networks[0].addresses);
}
