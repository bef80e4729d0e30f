//! Decides whether the outcome of a request is a breach, an accepted difference, or a new one.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::request::{Outcome, exchange};
use super::routes;
use crate::proxies::Facts;
use crate::proxies::lab::{Lab, Proxy};
use crate::proxies::shape::Case;

/// The statuses with which a password, an address list and maintenance refuse a request.
const PROTECTION_STATUSES: &[&str] = &["401", "403", "503"];
/// The parts that decide whether a visitor has access, apart from the spelling of path and host.
const ACCESS_PARTS: [&str; 5] = ["place", "version", "source", "login", "visitor"];

/// A kind of difference from the facts on which the peers agree. A shape names it after `why`.
pub(super) struct Kind {
    pub(super) name: &'static str,
    /// It accepts that our proxy answers with one of these, instead of forwarding the request.
    refusals: &'static [&'static str],
    /// It also accepts differences in these facts.
    facts: &'static [&'static str],
    /// A sentence of `docs/design/routes.md`.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test compares it with the manual"))]
    pub(super) reason: &'static str,
}

const ENCODING_FACTS: &[&str] = &["encoding", "vary", "etag"];

pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "dots",
        refusals: &["400", "404"],
        facts: &[],
        reason: "A server could resolve `..` to the path of another route.",
    },
    Kind {
        name: "ambiguous",
        refusals: &["400"],
        facts: &[],
        reason: "A server could take it for a path of that route.",
    },
    Kind {
        name: "lookalike",
        refusals: PROTECTION_STATUSES,
        facts: &["authorization"],
        reason: "Some servers ignore case, extensions or trailing characters.",
    },
    Kind {
        name: "lenient",
        refusals: &[],
        facts: &[],
        reason: "It has only one reading, so the application can decide.",
    },
    Kind {
        name: "host",
        refusals: &["400", "404", "421", "incomplete"],
        facts: &[],
        reason: "A task could read another host than the proxy.",
    },
    Kind {
        name: "handshake",
        refusals: &["421", "incomplete"],
        facts: &[],
        reason: "A connection only serves the hosts of its certificate.",
    },
    Kind {
        name: "login",
        refusals: &["401"],
        facts: &[],
        reason: "Clients do not send such credentials.",
    },
    Kind {
        name: "visitor",
        refusals: &["403", "503"],
        facts: &[],
        reason: "The visitor may have written the entries before it.",
    },
    Kind {
        name: "transform",
        refusals: &[],
        facts: ENCODING_FACTS,
        reason: "HTTP forbids a proxy to change such a response.",
    },
    Kind {
        name: "gzip",
        refusals: &[],
        facts: ENCODING_FACTS,
        reason: "HTTP allows it, and the client can decode it.",
    },
];

/// The behavior of the peers in one case.
#[derive(Serialize, Deserialize)]
pub(super) struct Expectation {
    /// The facts on which they agree. Empty if even their statuses differ.
    pub(super) facts: Facts,
    /// The peers whose protection has refused the request, such as `Nginx 401`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    refusals: Vec<String>,
    /// Whether both forward the visitor's request if its path and host are spelled plainly.
    has_access: bool,
}

impl Expectation {
    pub(super) fn of_peers(lab: &Lab, case: &Case<'_>) -> Result<Self> {
        let mut plain = case.clone();
        plain.shapes.retain(|shape| ACCESS_PARTS.contains(&shape.part.as_str()));
        let mut anonymous = plain.clone();
        // nginx refuses a repeated `Authorization` also on a route that needs no password.
        anonymous.shapes.retain(|shape| shape.part != "login");
        let mut has_access = true;
        let mut refusals = vec![];
        let mut all_facts = vec![];
        for peer in [Proxy::Nginx, Proxy::Traefik] {
            let forwards =
                |case: &Case<'_>| exchange(lab, peer, case).map(|seen| seen.forwarded.is_some());
            has_access = has_access && (forwards(&plain)? || forwards(&anonymous)?);
            let outcome = exchange(lab, peer, case)?;
            if outcome.forwarded.is_none() && PROTECTION_STATUSES.contains(&outcome.status()) {
                refusals.push(format!("{peer:?} {}", outcome.status()));
            }
            all_facts.push(outcome.facts);
        }
        let mut facts = all_facts.remove(0);
        facts.retain(|name, value| all_facts[0].get(name) == Some(value));
        if !facts.contains_key("status") {
            facts.clear();
        }
        Ok(Self { facts, refusals, has_access })
    }
}

pub(super) struct Verdict {
    /// The breaches, or the differences that no kind accepts.
    pub(super) problems: Vec<String>,
    /// The names of the kinds that have accepted a difference.
    #[cfg_attr(not(test), expect(dead_code, reason = "the replay finds unused kinds with it"))]
    pub(super) kinds: Vec<&'static str>,
}

/// Describes why our proxy should not have forwarded a request, if it has.
fn breach(expected: &Expectation, ours: &Outcome) -> Option<String> {
    let request = ours.forwarded.as_ref()?;
    let host = request.header("host").unwrap_or_default();
    let target = request.first_line.split(' ').nth(1).unwrap_or_default();
    if !expected.refusals.is_empty() {
        Some(format!("BREACH: {host}{target} is forwarded, unlike {:?}", expected.refusals))
    } else if !expected.has_access && routes::is_protected(&host, target) {
        Some(format!("BREACH: {host}{target} is forwarded for a visitor without access"))
    } else {
        None
    }
}

pub(super) fn judge(case: &Case<'_>, expected: &Expectation, ours: &Outcome) -> Result<Verdict> {
    if let Some(problem) = breach(expected, ours) {
        return Ok(Verdict { problems: vec![problem], kinds: vec![] });
    }
    let is_different = |(name, value): &(&String, &String)| ours.facts.get(*name) != Some(*value);
    let different: Vec<(&String, &String)> = expected.facts.iter().filter(is_different).collect();
    let mut unexplained = different.clone();
    let mut kinds = vec![];
    let reasons = case.shapes.iter().filter_map(|shape| shape.reason.as_deref());
    for name in reasons.flat_map(str::split_whitespace) {
        let found = KINDS.iter().find(|kind| kind.name == name);
        let kind = found.with_context(|| format!("unknown kind {name:?}"))?;
        let is_refusal = ours.forwarded.is_none() && kind.refusals.contains(&ours.status());
        // The peers refuse some syntax, such as a stray `%`, before they look for a route.
        let is_only_refused_by_peers = kind.name == "lenient"
            && expected.facts.get("status").is_some_and(|status| status == "400");
        let accepts_all = is_refusal || is_only_refused_by_peers;
        let accepts = |fact: &str| accepts_all || kind.facts.contains(&fact);
        if different.iter().any(|(fact, _)| accepts(fact.as_str())) {
            kinds.push(kind.name);
        }
        unexplained.retain(|(fact, _)| !accepts(fact.as_str()));
    }
    let describe = |(name, value): (&String, &String)| {
        format!("{name}: {value:?} with the peers, {:?} here", ours.facts.get(name))
    };
    Ok(Verdict { problems: unexplained.into_iter().map(describe).collect(), kinds })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxies::message::Message;
    use crate::proxies::shape::Shape;

    #[test]
    fn no_kind_accepts_a_breach() {
        let mut shape = Shape::new("suffix", "%");
        shape.reason = Some(KINDS.iter().map(|kind| kind.name).collect::<Vec<_>>().join(" "));
        let case = Case { shapes: vec![&shape] };
        for (target, refusals, has_access, is_breach) in [
            ("/open", vec!["Nginx 401".to_owned()], true, true),
            ("/x/..//%41dmin.json?a", vec![], false, true),
            ("/admin", vec![], true, false),
            ("/administrator", vec![], false, false),
        ] {
            let request = Message {
                first_line: format!("GET {target} HTTP/1.1"),
                headers: vec![("host".to_owned(), "P.test.:80".to_owned())],
                body: None,
            };
            let facts = Facts::from([("status".to_owned(), "200".to_owned())]);
            let ours = Outcome { facts, forwarded: Some(request) };
            let expected = Expectation { facts: Facts::new(), refusals, has_access };
            let problems = judge(&case, &expected, &ours).unwrap().problems;
            assert_eq!(!problems.is_empty(), is_breach, "{target}");
        }
    }
}
