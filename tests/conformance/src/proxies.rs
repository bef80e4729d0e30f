//! Compares our HTTP proxy, `swarm-proxy`, with nginx and Traefik.
//!
//! A *shape* is one property of a request or response, such as `method PUT` (`proxies/shapes.txt`).
//! A *case* combines shapes and is sent through each proxy. Its *facts* are what the client and the
//! server behind the proxy have seen. Our proxy must show the facts on which nginx and Traefik, the
//! *peers*, agree, unless `shapes.txt` gives a reason to differ for a shape of the case.
//! The module `options` does the same for routes with passwords, address lists and other options.

mod client;
mod lab;
mod message;
mod options;
mod shape;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::Random;

use self::lab::{Lab, Proxy};
use self::shape::{Case, Shape};
use crate::files;

const SHAPES: &str = "proxies/shapes.txt";
/// Each line has a case, a tab, and the facts on which the peers agree as JSON.
const RECORDING: &str = "proxies/exchanges.recorded";
/// Number of random cases in the recording, in addition to those with a single shape.
const RANDOM_CASES: usize = 150;
/// One of this many cases of the explorer is for the route without options. The others are faster.
const TURNS: usize = 4;

/// Values by their names, such as `status` with `200`, or `request.body` with `10 bytes`.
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
    let shapes = shape::read(SHAPES)?;
    let mut cases = shape::each_alone(&shapes);
    let fixed_seed = 1;
    let mut random = Random::new(fixed_seed);
    cases.extend((0..RANDOM_CASES).map(|_| Case::random(&shapes, &mut random)));
    lab::with_peers(|lab| {
        let mut text =
            format!("# Written by `cargo xtask record --proxies` with {}\n", lab.versions);
        for case in &cases {
            let facts = agreed_facts(lab, case)?;
            if !facts.is_empty() {
                writeln!(text, "{case}\t{}", serde_json::to_string(&facts)?)?;
            }
        }
        std::fs::write(files::path(RECORDING), text)?;
        options::record(lab)
    })
}

/// Sends the recorded cases through our proxy. Returns how many of them show the recorded facts.
pub fn replay() -> Result<usize> {
    let shapes = shape::read(SHAPES)?;
    let recording = files::read(RECORDING)?;
    // The shapes that have a reason to differ, but have not differed in any case yet.
    let mut unused_reasons: BTreeSet<&Shape> =
        shapes.iter().filter(|shape| shape.reason.is_some()).collect();
    let mut failures = String::new();
    let mut agreeing_count = 0;
    lab::without_peers(|lab| {
        for line in recording.lines().filter(|line| !line.starts_with('#')) {
            let (case_text, facts) = line.rsplit_once('\t').context("a line has no facts")?;
            let case = Case::parse(&shapes, case_text)?;
            let case_differences = differences(lab, &case, &serde_json::from_str(facts)?)?;
            if case_differences.is_empty() {
                agreeing_count += 1;
            } else if case.may_differ() {
                unused_reasons.retain(|shape| !case.shapes.contains(shape));
            } else {
                writeln!(failures, "{case}\n  {}", case_differences.join("\n  "))?;
            }
        }
        Ok(())
    })?;
    ensure!(failures.is_empty(), "{failures}");
    ensure!(unused_reasons.is_empty(), "these differences no longer exist: {unused_reasons:?}");
    Ok(agreeing_count)
}

/// The smallest form of a case that shows a difference, with its differences.
fn minimal_difference(
    mut case: Case<'_>,
    compare: impl Fn(&Case<'_>) -> Result<Vec<String>>,
) -> Result<Option<(String, Vec<String>)>> {
    let mut case_differences = compare(&case)?;
    // A difference must appear twice, because both peers can time out on a busy machine.
    if case_differences.is_empty() || compare(&case)?.is_empty() {
        return Ok(None);
    }
    // Removes each shape without which the case still shows a difference.
    for index in (0..case.shapes.len()).rev() {
        let mut smaller = case.clone();
        smaller.shapes.remove(index);
        let smaller_differences = compare(&smaller)?;
        if !smaller_differences.is_empty() {
            case = smaller;
            case_differences = smaller_differences;
        }
    }
    Ok(Some((case.to_string(), case_differences)))
}

/// Compares random cases for routes without and with options in turn, and prints each distinct
/// minimal case that shows a difference.
pub fn explore(seed: u64, duration: Duration) -> Result<()> {
    let mut shapes = shape::read(SHAPES)?;
    shapes.retain(|shape| shape.reason.is_none());
    let option_shapes = shape::read(options::SHAPES)?;
    let mut random = Random::new(seed);
    let mut minimal_cases = BTreeSet::new();
    let mut case_count: usize = 0;
    lab::with_peers(|lab| {
        let start = Instant::now();
        while start.elapsed() < duration {
            case_count += 1;
            let found = if case_count.is_multiple_of(TURNS) {
                minimal_difference(Case::random(&shapes, &mut random), |case| {
                    differences(lab, case, &agreed_facts(lab, case)?)
                })?
            } else {
                let case = options::random_case(&option_shapes, &mut random);
                minimal_difference(case, |case| options::compare(lab, case))?
            };
            if let Some((case, case_differences)) = found
                && minimal_cases.insert(case.clone())
            {
                println!("{case}\n  {}", case_differences.join("\n  "));
            }
        }
        Ok(())
    })?;
    println!("{case_count} cases");
    ensure!(minimal_cases.is_empty(), "{} kinds of differences", minimal_cases.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn proxy_answers_as_nginx_and_traefik_did() {
        if !harness::has_namespaces() || !harness::has_package("openssl", "openssl") {
            return;
        }
        assert!(super::replay().unwrap() >= 200, "the recording has too few agreeing cases");
    }

    #[test]
    fn routes_page_quotes_the_reason_of_each_difference() {
        let page = crate::files::read("../../docs/design/routes.md").unwrap();
        for reason in
            super::shape::read(super::SHAPES).unwrap().into_iter().filter_map(|shape| shape.reason)
        {
            assert!(page.contains(&reason), "{reason}");
        }
    }
}
