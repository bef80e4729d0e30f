//! Compares routes with options: redirects, passwords, address lists, compression and error pages.
//!
//! A case names a route in its shape `place`, and other shapes change the spelling of its path and
//! host, or add a password or an address (`proxies/options.txt`). For example,
//! `place http://p.test/admin && prefix /open/..` requests `/open/../admin`. Both peers answer 401,
//! and our proxy 400, which the kind `dots` accepts. The module `verdict` has the rules.

pub(super) mod request;
pub(super) mod routes;
mod verdict;

use std::fmt::Write as _;

use anyhow::Result;
use harness::Random;

use self::request::exchange;
use self::verdict::{Expectation, judge};
use super::lab::{Lab, Proxy};
use super::shape::{self, Case, Shape};
use crate::files;

pub(super) const SHAPES: &str = "proxies/options.txt";
/// Each line has a case, a tab, and its [`Expectation`] as JSON.
const RECORDING: &str = "proxies/options.recorded";
/// Number of random cases in the recording, in addition to those of [`CONTEXTS`].
const RANDOM_CASES: usize = 200;

/// The parts that are only combined with the route that compresses.
const COMPRESSION_PARTS: &[&str] = &["accept", "type", "status", "response", "download"];
const PATH_PARTS: &[&str] = &["prefix", "spelling", "suffix"];
const HOST_PARTS: &[&str] = &["host", "authority", "header"];

/// The recording has each shape of these parts together with the shapes of this case.
const CONTEXTS: &[(&[&str], &str)] = &[
    (&["place"], ""),
    (&["place"], "version 2 && source 127.0.0.3 && login Authorization: Basic Ym9iOmJ1aWxkZXI="),
    (&["method", "version", "login"], "place http://p.test/admin"),
    (PATH_PARTS, "place http://p.test/deep/er"),
    (PATH_PARTS, "place http://p.test/office && version 2"),
    (PATH_PARTS, "place http://p.test/closed"),
    (PATH_PARTS, "place http://p.test/admin && login Authorization: Basic YWxpY2U6d29uZGVy"),
    (PATH_PARTS, "place http://www.p.test/page"),
    (HOST_PARTS, "place http://locked.test/page"),
    (HOST_PARTS, "place http://x.wild.test/page && version 1.0"),
    (HOST_PARTS, "place https://t.test/page && version 2"),
    (&["sni"], "place https://t.test/page"),
    (&["sni"], "place https://s.test/admin && version 2"),
    (&["visitor"], "place http://p.test/office"),
    (&["visitor"], "place http://p.test/office && source 127.0.0.2"),
    (&["visitor"], "place http://p.test/closed && source 127.0.0.2 && version 2"),
    (&["method", "version"], "place http://p.test/zip"),
    (COMPRESSION_PARTS, "place http://p.test/zip"),
];

/// Draws a place, and few other shapes: with many odd spellings, nearly all requests would get 400.
pub(super) fn random_case<'a>(all: &'a [Shape], random: &mut Random) -> Case<'a> {
    let mut case = Case { shapes: vec![] };
    for alternatives in all.chunk_by(|shape, next| shape.part == next.part) {
        let part = alternatives[0].part.as_str();
        let place = case.value_or("place", "");
        let is_compressed = place.ends_with("/zip");
        let (draws, percent) = match part {
            "place" => (1, 100),
            "sni" if !place.starts_with("https:") => (0, 0),
            _ if COMPRESSION_PARTS.contains(&part) => (usize::from(is_compressed), 40),
            "version" | "source" | "sni" => (1, 60),
            "login" | "visitor" => (1, 40),
            "suffix" => (3, 15),
            _ => (1, 15),
        };
        for _ in 0..draws {
            // The first shapes of these parts grant access, which few of the others do.
            let is_granting = ["login", "visitor"].contains(&part) && random.below(2) == 0;
            let shape =
                &alternatives[random.below(if is_granting { 2 } else { alternatives.len() })];
            if random.below(100) < percent {
                case.shapes.push(shape);
            }
        }
    }
    // Without its own host, the request would be for another protected route than that of its place.
    let other_hosts = [case.values("authority"), case.values("header")].concat();
    if other_hosts.iter().any(|value| value.ends_with("locked.test")) {
        case.shapes.retain(|shape| shape.part != "host");
    }
    // Without framing, a client of HTTP/1.0 cannot see whether a response was cut.
    if case.value_or("download", "").starts_with("cut") {
        case.shapes.retain(|shape| shape.part != "version");
    }
    case
}

/// The breaches of a case, and its differences that no kind accepts.
pub(super) fn compare(lab: &Lab, case: &Case<'_>) -> Result<Vec<String>> {
    let expected = Expectation::of_peers(lab, case)?;
    Ok(judge(case, &expected, &exchange(lab, Proxy::Ours, case)?)?.problems)
}

pub(super) fn record(lab: &Lab) -> Result<()> {
    let shapes = shape::read(SHAPES)?;
    let mut cases = vec![];
    for (parts, context) in CONTEXTS {
        for shape in shapes.iter().filter(|shape| parts.contains(&shape.part.as_str())) {
            let mut case = Case::parse(&shapes, context)?;
            case.shapes.push(shape);
            cases.push(case);
        }
    }
    let fixed_seed = 1;
    let mut random = Random::new(fixed_seed);
    cases.extend((0..RANDOM_CASES).map(|_| random_case(&shapes, &mut random)));
    let mut text = format!("# Written by `cargo xtask record --proxies` with {}\n", lab.versions);
    for case in &cases {
        writeln!(text, "{case}\t{}", serde_json::to_string(&Expectation::of_peers(lab, case)?)?)?;
    }
    Ok(std::fs::write(files::path(RECORDING), text)?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::verdict::KINDS;
    use super::*;
    use crate::proxies::lab;

    #[test]
    fn no_request_reaches_a_path_that_nginx_or_traefik_protected() {
        if !harness::has_namespaces() || !harness::has_package("openssl", "openssl") {
            return;
        }
        let shapes = shape::read(SHAPES).unwrap();
        let recording = files::read(RECORDING).unwrap();
        let mut unused_kinds: BTreeSet<&str> = KINDS.iter().map(|kind| kind.name).collect();
        let mut failures = String::new();
        let mut agreeing_count = 0;
        lab::without_peers(|lab| {
            for line in recording.lines().filter(|line| !line.starts_with('#')) {
                let (case_text, json) = line.rsplit_once('\t').unwrap();
                let case = Case::parse(&shapes, case_text)?;
                let expected: Expectation = serde_json::from_str(json)?;
                let verdict = judge(&case, &expected, &exchange(lab, Proxy::Ours, &case)?)?;
                unused_kinds.retain(|name| !verdict.kinds.contains(name));
                if !verdict.problems.is_empty() {
                    writeln!(failures, "{case}\n  {}", verdict.problems.join("\n  "))?;
                } else if verdict.kinds.is_empty() && !expected.facts.is_empty() {
                    agreeing_count += 1;
                }
            }
            Ok(())
        })
        .unwrap();
        assert!(failures.is_empty(), "{failures}");
        assert!(unused_kinds.is_empty(), "these differences no longer exist: {unused_kinds:?}");
        assert!(agreeing_count >= 300, "only {agreeing_count} cases agree");
    }

    #[test]
    fn routes_page_quotes_the_reason_of_each_kind() {
        let page = files::read("../../docs/design/routes.md").unwrap();
        for kind in KINDS {
            assert!(page.contains(kind.reason), "{}", kind.reason);
        }
    }
}
