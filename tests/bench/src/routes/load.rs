//! Rate, latency, processor time and memory of the proxy next to nginx, HAProxy, Caddy and Traefik.
//!
//! All proxies run on one node, with the same certificate and the same backends. They take turns, so
//! that a slow minute of the machine affects all of them.

pub(crate) mod crowds;
pub(crate) mod options;
mod peers;
mod setup;
mod tools;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use harness::Programs;

use self::peers::{CADDY, HAPROXY, NGINX, OURS, Proxy, TRAEFIK};
use self::setup::Setup;
use self::tools::Done;
use super::{RUNS, memory_mib};
use crate::results::Results;
use crate::rounds::{insert_sorted, is_larger_better, median};

const GZIP_HEADER: &str = "Accept-Encoding: gzip";

struct Work {
    name: &'static str,
    /// The unit of [`Done::count`].
    unit: &'static str,
    run: fn(&Setup, Proxy) -> Result<Done>,
}

const WORK: [Work; 6] = [
    Work {
        name: "wrk",
        unit: "requests",
        run: |setup, proxy| tools::wrk(setup.client(), &proxy.url("/kib"), &[]),
    },
    Work {
        name: "h2load",
        unit: "requests",
        run: |setup, proxy| tools::h2load(setup.client(), &proxy.url("/kib"), &[]),
    },
    Work {
        name: "gzip.wrk",
        unit: "requests",
        run: |setup, proxy| tools::wrk(setup.client(), &proxy.url("/gzip"), &[GZIP_HEADER]),
    },
    Work {
        name: "handshakes",
        unit: "connections",
        run: |setup, proxy| {
            setup.lab.outside(|| tools::connect(&setup.site(proxy), setup.address()))
        },
    },
    Work {
        name: "download",
        unit: "MiB",
        run: |setup, proxy| tools::download(setup.client(), &proxy.url("/large")),
    },
    Work {
        name: "upload",
        unit: "MiB",
        run: |setup, proxy| tools::upload(setup.client(), &proxy.url("/large")),
    },
];

/// The sorted values of all runs and their unit, by the names of the result and of the proxy.
#[derive(Default)]
struct Samples(BTreeMap<String, (String, BTreeMap<&'static str, Vec<f64>>)>);

pub(crate) fn with_nginx_and_haproxy(programs: &Programs, results: &mut Results) -> Result<()> {
    let peers = [NGINX, HAPROXY];
    let (setup, mut samples) = compare(programs, &peers, &WORK)?;
    let half_rate = median(samples.of_best_peer("wrk").context("no rate")?) / 2.0;
    for proxy in [OURS, NGINX, HAPROXY].repeat(RUNS) {
        let p99_ms = tools::p99_ms(setup.client(), &proxy.url("/kib"), half_rate)?;
        samples.add(proxy, "p99", "ms", p99_ms);
        let bytes = tools::body_bytes(setup.client(), &proxy.url("/gzip"), GZIP_HEADER)?;
        samples.add(proxy, "gzip.size", "bytes", bytes);
    }
    samples.report(results);
    for (name, (unit, _)) in &samples.0 {
        let best = samples.of_best_peer(name).unwrap_or_default();
        results.add(&format!("best-peer.{name}"), unit, best.to_vec());
    }
    Ok(())
}

pub(crate) fn with_caddy_and_traefik(programs: &Programs, results: &mut Results) -> Result<()> {
    let peers = [CADDY, TRAEFIK];
    let small_requests = &WORK[..2];
    let (_, samples) = compare(programs, &peers, small_requests)?;
    samples.report(results);
    for peer in peers {
        for Work { name, .. } in small_requests {
            results.add_ratio(&format!("swarm-proxy.{name}"), &format!("{}.{name}", peer.name));
        }
    }
    Ok(())
}

fn compare(programs: &Programs, peers: &[Proxy], all_work: &[Work]) -> Result<(Setup, Samples)> {
    let mut setup = Setup::new(programs)?;
    setup.add_route("/kib", "", &[])?;
    setup.add_route("/gzip", ",compress", &[])?;
    setup.start_peers(peers, "location / { proxy_pass http://task; }")?;
    let proxies = [&[OURS], peers].concat();
    let mut samples = Samples::default();
    for _ in 0..RUNS {
        for Work { name, unit, run } in all_work {
            for &proxy in &proxies {
                let before = setup.cpu_time(proxy)?;
                let done = run(&setup, proxy)?;
                let micros = setup.cpu_time(proxy)?.saturating_sub(before).as_micros() as f64;
                samples.add(proxy, name, &format!("{unit}/s"), done.rate());
                samples.add(proxy, &format!("{name}.cpu"), "us", micros / done.count);
            }
        }
        for &proxy in &proxies {
            samples.add(proxy, "memory", "MiB", memory_mib(&setup.lab, proxy.name)?);
        }
    }
    Ok((setup, samples))
}

impl Samples {
    fn add(&mut self, proxy: Proxy, name: &str, unit: &str, value: f64) {
        let empty = (unit.to_owned(), BTreeMap::new());
        let (_, by_proxy) = self.0.entry(name.to_owned()).or_insert(empty);
        insert_sorted(by_proxy.entry(proxy.name).or_default(), value);
    }

    /// The values of the peer with the best median.
    fn of_best_peer(&self, name: &str) -> Option<&[f64]> {
        let (unit, by_proxy) = self.0.get(name)?;
        let sign = if is_larger_better(unit) { 1.0 } else { -1.0 };
        let peers = by_proxy.iter().filter(|(proxy, _)| **proxy != OURS.name);
        peers
            .map(|(_, values)| values.as_slice())
            .max_by(|left, right| (sign * median(left)).total_cmp(&(sign * median(right))))
    }

    fn report(&self, results: &mut Results) {
        for (name, (unit, by_proxy)) in &self.0 {
            for (proxy, values) in by_proxy {
                results.add(&format!("{proxy}.{name}"), unit, values.clone());
            }
        }
    }
}
