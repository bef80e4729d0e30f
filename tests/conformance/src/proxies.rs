//! Compares our HTTP proxy, `swarm-proxy`, with nginx and Traefik.
//!
//! A *shape* is one property of a request or response, such as `method PUT` (`proxies/shapes.txt`).
//! A *case* combines shapes and is sent through each proxy. Its *facts* are what the client and the
//! server behind the proxy have seen. Our proxy must show the facts on which nginx and Traefik, the
//! *peers*, agree, unless a shape of the case has a reason to differ.

mod client;
mod lab;
mod message;
mod shape;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::Random;

use self::lab::{Lab, Proxy};
use self::shape::{Case, Shape};
use crate::files;

const RECORDING: &str = "proxies/exchanges.recorded";
/// Number of random cases in the recording, in addition to those with a single shape.
const COMBINATIONS: usize = 150;

type Facts = BTreeMap<String, String>;

/// The facts on which nginx and Traefik agree. Empty if even their statuses differ.
fn agreed_facts(lab: &Lab, case: &Case<'_>) -> Result<Facts> {
    let mut facts = lab.exchange(Proxy::Nginx, case)?;
    let traefik_facts = lab.exchange(Proxy::Traefik, case)?;
    facts.retain(|name, value| traefik_facts.get(name) == Some(value));
    Ok(if facts.contains_key("status") { facts } else { Facts::new() })
}

fn differences(lab: &Lab, case: &Case<'_>, expected: &Facts) -> Result<Vec<String>> {
    let ours = lab.exchange(Proxy::Ours, case)?;
    let different = expected.iter().filter(|(name, value)| ours.get(*name) != Some(value));
    let describe =
        |(name, value)| format!("{name}: {value:?} with the peers, {:?} here", ours.get(name));
    Ok(different.map(describe).collect())
}

/// Records the facts on which the peers agree, for each shape alone and for random cases.
pub fn record() -> Result<()> {
    let shapes = shape::read()?;
    let mut cases = shape::each_alone(&shapes);
    let mut random = Random::new(1);
    cases.extend((0..COMBINATIONS).map(|_| Case::random(&shapes, &mut random)));
    lab::with_peers(|lab| {
        let mut text =
            format!("# Written by `cargo xtask record --proxies` with {}\n", lab.versions);
        for case in &cases {
            let facts = agreed_facts(lab, case)?;
            if !facts.is_empty() {
                writeln!(text, "{case}\t{}", serde_json::to_string(&facts)?)?;
            }
        }
        Ok(std::fs::write(files::path(RECORDING), text)?)
    })
}

/// Sends the recorded cases through our proxy. Returns how many of them show the recorded facts.
pub fn replay() -> Result<usize> {
    let shapes = shape::read()?;
    let recording = files::read(RECORDING)?;
    let mut unused_reasons: BTreeSet<&Shape> =
        shapes.iter().filter(|shape| shape.reason.is_some()).collect();
    let mut failures = String::new();
    let mut agreeing = 0;
    lab::without_peers(|lab| {
        for line in recording.lines().filter(|line| !line.starts_with('#')) {
            let (name, facts) = line.rsplit_once('\t').context("a line has no facts")?;
            let case = Case::named(&shapes, name)?;
            let found = differences(lab, &case, &serde_json::from_str(facts)?)?;
            if found.is_empty() {
                agreeing += 1;
            } else if case.may_differ() {
                unused_reasons.retain(|shape| !case.shapes.contains(shape));
            } else {
                writeln!(failures, "{case}\n  {}", found.join("\n  "))?;
            }
        }
        Ok(())
    })?;
    ensure!(failures.is_empty(), "{failures}");
    ensure!(unused_reasons.is_empty(), "these differences no longer exist: {unused_reasons:?}");
    Ok(agreeing)
}

/// Compares random cases, and prints the smallest form of each kind of difference.
pub fn explore(seed: u64, duration: Duration) -> Result<()> {
    let mut shapes = shape::read()?;
    shapes.retain(|shape| shape.reason.is_none());
    let mut random = Random::new(seed);
    let mut kinds = BTreeSet::new();
    let mut count = 0;
    lab::with_peers(|lab| {
        let compare = |case: &Case<'_>| differences(lab, case, &agreed_facts(lab, case)?);
        let start = Instant::now();
        while start.elapsed() < duration {
            let mut case = Case::random(&shapes, &mut random);
            count += 1;
            let mut found = compare(&case)?;
            // A difference must appear twice, because both peers can time out on a busy machine.
            if found.is_empty() || compare(&case)?.is_empty() {
                continue;
            }
            // Removes each shape without which the case still shows a difference.
            for index in (0..case.shapes.len()).rev() {
                let mut smaller = case.clone();
                smaller.shapes.remove(index);
                let remaining = compare(&smaller)?;
                if !remaining.is_empty() {
                    case = smaller;
                    found = remaining;
                }
            }
            if kinds.insert(case.to_string()) {
                println!("{case}\n  {}", found.join("\n  "));
            }
        }
        Ok(())
    })?;
    println!("{count} cases");
    ensure!(kinds.is_empty(), "{} kinds of differences", kinds.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn proxy_answers_as_nginx_and_traefik_did() {
        if !harness::has_namespaces() {
            return;
        }
        if let Err(error) = harness::Programs::find() {
            return harness::missing(&format!("{error:#}; run `cargo xtask test`"));
        }
        assert!(super::replay().unwrap() >= 200, "the recording has enough agreeing cases");
    }

    #[test]
    fn manual_has_the_reason_of_each_difference() {
        let page = crate::files::read("../../docs/design/routes.md").unwrap();
        for reason in super::shape::read().unwrap().into_iter().filter_map(|shape| shape.reason) {
            assert!(page.contains(&reason), "{reason}");
        }
    }
}
