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

use crate::results::{Results, measure_ms, measure_seconds};

const SERVICES: u32 = 10_000;
const BACKENDS_EACH: u32 = 3;
/// The number of backend addresses that are reserved for each service.
const BACKENDS_MAX: u32 = 4;
const FIRST_FRONTEND: u32 = u32::from_be_bytes([10, 96, 0, 0]);
const FIRST_BACKEND: u32 = u32::from_be_bytes([10, 128, 0, 0]);
const LOAD_RUNS: usize = 5;
/// Runs of each kind of change. The number is odd, so that one run is the median.
const CHANGE_RUNS: u32 = 101;
/// The number of the service that changes. Any service would do.
const CHANGED_SERVICE: u32 = 7;

pub(crate) fn load_and_change(_: &Programs, results: &mut Results) -> Result<()> {
    let namespace = Namespace::new()?;
    let seed = 1;
    let mut balancer = Balancer::open(namespace.fd(), seed)?;
    let services: Services =
        (0..SERVICES).map(|number| (frontend(number), service(number, BACKENDS_EACH))).collect();
    let mut load_seconds = Vec::new();
    for _ in 0..LOAD_RUNS {
        balancer.replace(Services::new())?;
        load_seconds.push(measure_seconds(|| Ok(balancer.replace(services.clone())?))?);
    }
    let size = balancer.size()?;
    results.add(&format!("balancer.load_{SERVICES}"), "s", load_seconds);
    println!("balancer.elements: {} elements", size.elements);
    println!("balancer.chains: {} chains", size.chains);

    // In each run, the backends get the addresses of the service with the run's number.
    let change_ms = measure_changes(&mut balancer, |run| service(run, BACKENDS_EACH))?;
    results.add("balancer.change_backend", "ms", change_ms);
    // The number of backends cycles through 2, 3 and 4.
    let resize_ms = measure_changes(&mut balancer, |run| service(CHANGED_SERVICE, 2 + run % 3))?;
    results.add("balancer.change_count", "ms", resize_ms);
    let start = Instant::now();
    let difference = balancer.verify()?;
    results.add("balancer.verify", "s", vec![start.elapsed().as_secs_f64()]);
    if !difference.is_empty() {
        bail!("the kernel holds something else: {difference:?}");
    }
    Ok(())
}

/// Replaces one service in each run, and returns the milliseconds of each run.
fn measure_changes(balancer: &mut Balancer, service_of: fn(u32) -> Service) -> Result<Vec<f64>> {
    let measure = |run| {
        let changed = BTreeMap::from([(frontend(CHANGED_SERVICE), Some(service_of(run)))]);
        measure_ms(|| Ok(balancer.change(changed)?))
    };
    (0..CHANGE_RUNS).map(measure).collect()
}

fn address(number: u32) -> IpAddr {
    IpAddr::from(number.to_be_bytes())
}

fn frontend(number: u32) -> Frontend {
    Frontend::address(address(FIRST_FRONTEND + number))
}

/// A service with up to [`BACKENDS_MAX`] backends, whose addresses follow from `number`.
fn service(number: u32, backends: u32) -> Service {
    let backend = |index| Backend::new(address(FIRST_BACKEND + number * BACKENDS_MAX + index));
    Service::new((0..backends).map(backend))
}
