//! The kernel state equals the requested one after changes, damage and invalid requests.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use swarm_nft::mesh::NodeNat;
use swarm_nft::{Backend, Balancer, Error, Frontend, Protocol, Service, Services};
use test_machine::{has_namespaces, short_or_long};

use crate::lab::Namespace;

/// Determines the order of backends. A restart must keep it, or the rules would change.
const SEED: u64 = 7;
/// Orders backends differently, so that even equal services leave other rules behind.
const OTHER_SEED: u64 = 9;

fn frontend() -> impl Strategy<Value = Frontend> {
    let address = (any::<bool>(), 1u8..6).prop_map(|(is_v4, host)| -> IpAddr {
        if is_v4 {
            Ipv4Addr::new(10, 96, 0, host).into()
        } else {
            Ipv6Addr::new(0xfd96, 0, 0, 0, 0, 0, 0, host.into()).into()
        }
    });
    let protocol = prop_oneof![Just(Protocol::Tcp), Just(Protocol::Udp), Just(Protocol::Sctp)];
    (address, proptest::option::of((protocol, 1u16..4))).prop_map(|(address, port)| match port {
        Some((protocol, number)) => Frontend::port(address, protocol, number),
        None => Frontend::address(address),
    })
}

/// A service with the family and kind of port of the frontend. Its backends can be missing,
/// duplicated or without weight.
fn service(frontend: Frontend) -> impl Strategy<Value = Service> {
    let backend = (1u8..12, 0u32..4, any::<bool>()).prop_map(move |(host, weight, is_local)| {
        let address: IpAddr = match frontend.address {
            IpAddr::V4(_) => Ipv4Addr::new(10, 97, 0, host).into(),
            IpAddr::V6(_) => Ipv6Addr::new(0xfd97, 0, 0, 0, 0, 0, 0, host.into()).into(),
        };
        Backend { address, port: frontend.port.map(|_| 8000 + u16::from(host)), weight, is_local }
    });
    let backends = proptest::collection::vec(backend, 0..6);
    (backends, any::<bool>(), any::<bool>()).prop_map(|(backends, is_sticky, prefers_local)| {
        let service = Service { prefers_local, ..Service::new(backends) };
        if is_sticky { service.sticky() } else { service }
    })
}

/// A frontend with its new service, or with `None` to remove it.
fn change() -> impl Strategy<Value = (Frontend, Option<Service>)> {
    frontend().prop_flat_map(|frontend| {
        proptest::option::weighted(0.7, service(frontend))
            .prop_map(move |service| (frontend, service))
    })
}

/// An operation on a balancer.
#[derive(Debug, Clone)]
enum Step {
    Change(BTreeMap<Frontend, Option<Service>>),
    Replace(Services),
    /// Another process takes over.
    Restart,
    /// Another program removes or changes our tables.
    Damage(Services),
}

fn step() -> impl Strategy<Value = Step> {
    let changes = || proptest::collection::vec(change(), 0..5);
    let services = move || {
        changes().prop_map(|changes| {
            let present =
                changes.into_iter().filter_map(|(frontend, service)| Some((frontend, service?)));
            present.collect::<Services>()
        })
    };
    prop_oneof![
        4 => changes().prop_map(|changes| Step::Change(changes.into_iter().collect())),
        2 => services().prop_map(Step::Replace),
        1 => Just(Step::Restart),
        1 => services().prop_map(Step::Damage),
    ]
}

/// Runs `test` with random values. Failures are not stored in files.
fn run_cases<S: Strategy>(cases: u32, values: &S, test: impl Fn(S::Value) -> Result<()>) {
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let run = |value| test(value).map_err(|error| TestCaseError::fail(format!("{error:#}")));
    TestRunner::new(config).run(values, run).expect("all cases pass");
}

#[test]
fn kernel_state_matches_after_random_changes() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let namespace = Namespace::new()?;
    let steps = proptest::collection::vec(step(), 1..12);
    run_cases(short_or_long(10, 40), &steps, |steps| run_steps(&namespace, steps));
    Ok(())
}

fn run_steps(namespace: &Namespace, steps: Vec<Step>) -> Result<()> {
    let mut balancer = Balancer::open(namespace.fd(), SEED)?;
    balancer.replace(Services::new())?;
    let mut wanted = Services::new();
    for step in steps {
        match step {
            Step::Change(changed) => {
                for (frontend, service) in &changed {
                    match service {
                        Some(service) => wanted.insert(*frontend, service.clone()),
                        None => wanted.remove(frontend),
                    };
                }
                balancer.change(changed)?;
            }
            Step::Replace(services) => {
                wanted = services.clone();
                balancer.replace(services)?;
            }
            Step::Restart => {
                balancer = Balancer::open(namespace.fd(), SEED)?;
                let applied = balancer.replace(wanted.clone())?;
                anyhow::ensure!(applied.changes == 0, "a restart changed {applied:?}");
            }
            Step::Damage(services) => {
                Balancer::open(namespace.fd(), OTHER_SEED)?.replace(services)?;
                balancer.repair()?;
            }
        }
        anyhow::ensure!(*balancer.services() == wanted, "the balancer has different records");
        let difference = balancer.verify()?;
        anyhow::ensure!(difference.is_empty(), "{difference:?}");
    }
    balancer.clear()?;
    let size = balancer.size()?;
    anyhow::ensure!(size == swarm_nft::Size::default(), "{size:?} left over");
    Ok(())
}

/// Random changes of the published ports of a node, which can be limited to interfaces.
#[test]
fn node_rules_match_after_random_changes() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let namespace = Namespace::new()?;
    let published = change().prop_map(|(mut frontend, service)| {
        // A frontend of a node needs a port, so a bare address becomes a published port.
        if frontend.port.is_none() {
            let unspecified: IpAddr = match frontend.address {
                IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
            };
            frontend = Frontend::port(unspecified, Protocol::Tcp, 80);
        }
        (frontend, service)
    });
    let with_interfaces = (published, 0usize..3).prop_map(|((frontend, service), name_count)| {
        let interfaces = ["eth0", "eth1"].map(str::to_owned)[..name_count].to_vec();
        (frontend, service.map(|service| Service { interfaces, ..service }))
    });
    let changes = proptest::collection::vec(with_interfaces, 1..20);
    run_cases(short_or_long(8, 30), &changes, |changes| {
        let mut node_nat = NodeNat::open(namespace.fd(), SEED)?;
        for (frontend, service) in changes {
            node_nat.change(BTreeMap::from([(frontend, service)]))?;
            let difference = node_nat.verify()?;
            anyhow::ensure!(difference.is_empty(), "{difference:?}");
        }
        node_nat.clear()?;
        Ok(())
    });
    Ok(())
}

#[test]
fn next_change_repairs_differences() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let namespace = Namespace::new()?;
    let frontend = |host| Frontend::address([10, 96, 0, host].into());
    let service = || Service::new([Backend::new([10, 97, 0, 1].into())]);
    let mut balancer = Balancer::open(namespace.fd(), SEED)?;
    balancer.replace(Services::from([(frontend(1), service()), (frontend(2), service())]))?;
    // Another process removes the tables.
    Balancer::open(namespace.fd(), SEED)?.clear()?;
    assert!(!balancer.verify()?.is_empty());
    let applied = balancer.change(BTreeMap::from([(frontend(1), None)]))?;
    assert!(applied.was_compared, "the kernel rejects the change, so the tables are read");
    assert!(balancer.verify()?.is_empty());
    assert_eq!(balancer.services().len(), 1);
    // Unchanged services cause no changes.
    assert_eq!(balancer.replace(balancer.services().clone())?.changes, 0);
    assert!(balancer.repair()?.is_empty());
    Ok(())
}

#[test]
fn invalid_services_are_rejected() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let namespace = Namespace::new()?;
    let mut balancer = Balancer::open(namespace.fd(), SEED)?;
    let vip = Frontend::address([10, 96, 0, 1].into());
    let other_family = Service::new([Backend::new(Ipv6Addr::LOCALHOST.into())]);
    let with_own_port = Service::new([Backend::new([10, 97, 0, 1].into()).with_port(80)]);
    // Only the published ports of a node can be limited to interfaces.
    let limited = Service { interfaces: vec!["eth0".to_owned()], ..Service::default() };
    for service in [other_family, with_own_port, limited] {
        let error =
            balancer.replace(Services::from([(vip, service)])).expect_err("the service is invalid");
        assert!(matches!(error, Error::Invalid { .. }), "{error}");
    }
    let [published, _published_v6] = Frontend::published(Protocol::Tcp, 80);
    let services = Services::from([(published, Service::default())]);
    assert!(balancer.replace(services).is_err(), "only a node has published ports");
    assert_eq!(balancer.size()?, swarm_nft::Size::default());
    Ok(())
}
