//! Load balancing rules for 10,000 services: initial load and updates.
//!
//! The measured namespace has no tracked connections. With some, removing a backend takes
//! milliseconds longer, because the kernel then lists the connections of all namespaces.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use anyhow::{Result, bail};
use harness::{Namespace, Programs};
use nft::{Backend, Balancer, Frontend, Service, Services};

use crate::results::Results;

const SERVICES: u32 = 10_000;

const BACKENDS_EACH: u32 = 3;

const INITIAL_LOADS: usize = 5;

const CHANGES: u32 = 101;
/// The number of the service that changes. Any service would do.
const CHANGED_SERVICE: u32 = 7;

pub(crate) fn load_and_change(_: &Programs, results: &mut Results) -> Result<()> {
    let namespace = Namespace::new()?;
    let seed = 1;
    let mut balancer = Balancer::open(namespace.fd(), seed)?;
    balancer.replace(Services::new())?;
    let services: Services =
        (0..SERVICES).map(|number| (frontend(number), service(number, BACKENDS_EACH))).collect();
    let mut loads = Vec::new();
    for _ in 0..INITIAL_LOADS {
        balancer.replace(Services::new())?;
        let start = Instant::now();
        balancer.replace(services.clone())?;
        loads.push(start.elapsed().as_secs_f64());
    }
    let size = balancer.size()?;
    results.add("balancer.load_10000", "s", loads);
    println!("balancer.elements: {} elements", size.elements);
    println!("balancer.chains: {} chains", size.chains);

    let mut measure_change = |name: &str, service_in_turn: &dyn Fn(u32) -> Service| -> Result<()> {
        let mut runs = Vec::new();
        for turn in 0..CHANGES {
            let changed =
                BTreeMap::from([(frontend(CHANGED_SERVICE), Some(service_in_turn(turn)))]);
            let start = Instant::now();
            balancer.change(changed)?;
            runs.push(start.elapsed().as_secs_f64() * 1000.0);
        }
        results.add(name, "ms", runs);
        Ok(())
    };
    // The backends get other addresses, and their number stays the same.
    measure_change("balancer.change_backend", &|turn| service(turn, BACKENDS_EACH))?;
    // The number of backends changes.
    measure_change("balancer.change_count", &|turn| service(CHANGED_SERVICE, 2 + turn % 3))?;
    let start = Instant::now();
    let difference = balancer.verify()?;
    results.add("balancer.verify", "s", vec![start.elapsed().as_secs_f64()]);
    if !difference.is_empty() {
        bail!("the kernel holds something else: {difference:?}");
    }
    Ok(())
}

fn address(number: u32) -> IpAddr {
    IpAddr::from(number.to_be_bytes())
}

fn frontend(number: u32) -> Frontend {
    const FIRST: u32 = u32::from_be_bytes([10, 96, 0, 0]);
    Frontend::address(address(FIRST + number))
}

/// A service with up to four backends, whose addresses follow from `number`.
fn service(number: u32, backends: u32) -> Service {
    const FIRST: u32 = u32::from_be_bytes([10, 128, 0, 0]);
    let backend = |index| Backend::new(address(FIRST + number * 4 + index));
    Service::new((0..backends).map(backend))
}
