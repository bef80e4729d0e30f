//! Tables of valid and invalid constraints, and every key matched against a node.

use super::*;
use crate::node::{NodeSpec, NodeStatus};
use crate::{Labels, Meta, NodeId, NodeRole, Platform};

fn node() -> Node {
    let labels = |pairs: &[(&str, &str)]| -> Labels {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    };
    Node {
        id: NodeId::from_number(35), // The digit `z` in base 36.
        meta: Meta::default(),
        spec: NodeSpec {
            labels: labels(&[("zone", "East"), ("Rack", "r1")]),
            ..NodeSpec::default()
        },
        role: NodeRole::Worker,
        description: Some(NodeDescription {
            hostname: "alpha".into(),
            platform: Platform::new("linux", "x86_64"),
            engine_labels: labels(&[("disk", "ssd")]),
            ..NodeDescription::default()
        }),
        status: NodeStatus { addr: Some("10.1.2.3".parse().unwrap()), ..NodeStatus::default() },
        manager_status: None,
        network_index: 0,
        drain: None,
        certificate: crate::node::NodeCertificate::default(),
    }
}

#[test]
fn constraints_match_like_dockers_swarm_mode() {
    // Each row has a constraint, and whether `node()` fulfills it.
    let table = [
        ("node.id == 000000000000000000000000z", true),
        ("node.id==000000000000000000000000Z", true),
        ("node.id != 000000000000000000000000z", false),
        ("node.hostname == alpha", true),
        ("NODE.HOSTNAME == Alpha", true),
        ("node.hostname != beta", true),
        // Values are neither globs nor regular expressions nor substrings.
        ("node.hostname == al*", false),
        ("node.hostname == alph", false),
        ("node.hostname != alpha.*", true),
        ("node.role == worker", true),
        ("node.role == manager", false),
        ("node.role != manager", true),
        ("node.platform.os == LINUX", true),
        ("node.platform.arch == x86_64", true),
        ("node.platform.arch == amd64", true),
        ("node.platform.arch != amd64", false),
        ("node.platform.arch == arm64", false),
        ("node.labels.zone == east", true),
        ("Node.Labels.zone == EAST", true),
        // Label names are case-sensitive, and a missing label is empty.
        ("node.labels.Zone == east", false),
        ("node.labels.rack == r1", false),
        ("node.labels.Rack == r1", true),
        ("node.labels.missing == x", false),
        ("node.labels.missing != x", true),
        ("engine.labels.disk == ssd", true),
        ("engine.labels.disk != ssd", false),
        ("engine.labels.zone == East", false),
        ("node.ip == 10.1.2.3", true),
        ("node.ip != 10.1.2.3", false),
        ("node.ip == ::ffff:10.1.2.3", true),
        ("node.ip == 10.1.0.0/16", true),
        ("node.ip == 10.1.2.3/32", true),
        ("node.ip == 0.0.0.0/0", true),
        ("node.ip != 10.2.0.0/16", true),
        ("node.ip == fd00::/8", false),
        ("node.ip != fd00::/8", true),
        // A value that is neither an address nor a network never matches.
        ("node.ip == 10.1.2", false),
        ("node.ip != 10.1.2", false),
        ("node.ip != 10.1.0.0/33", false),
        ("node.ip != 10.1.0.0/+8", false),
        ("node.ip != 10.1.0.0/", false),
        // Unknown keys never match.
        ("node.color == blue", false),
        ("node.color != blue", false),
        ("node.labels. == blue", false),
        ("engine.labels. != blue", false),
    ];
    for (text, expected) in table {
        let constraint = Constraint::from(text);
        assert!(constraint.value().is_ok(), "{text} has a valid syntax");
        assert_eq!(constraint.matches(&node()), expected, "{text}");
    }
}

#[test]
fn node_without_description_matches_only_negations() {
    let undescribed = Node { description: None, status: NodeStatus::default(), ..node() };
    for key in
        ["node.hostname", "node.ip", "node.platform.os", "node.platform.arch", "engine.labels.x"]
    {
        let equal = Constraint::from(format!("{key}==10.0.0.1"));
        let different = Constraint::from(format!("{key}!=10.0.0.1"));
        assert!(!equal.matches(&undescribed), "{key}");
        assert!(different.matches(&undescribed), "{key}");
    }
}

#[test]
fn ipv6_nodes_match_addresses_and_networks() {
    let mut node = node();
    node.status.addr = Some("fd00:1::7".parse().unwrap());
    for (text, expected) in [
        ("node.ip==fd00:1::7", true),
        ("node.ip==fd00:1::/64", true),
        ("node.ip==fd00:2::/64", false),
        ("node.ip==::/0", true),
        ("node.ip==0.0.0.0/0", false),
        ("node.ip!=fd00::/129", false),
    ] {
        assert_eq!(Constraint::from(text).matches(&node), expected, "{text}");
    }
}

#[test]
fn syntax_errors_name_the_invalid_part() {
    let assert_error = |text: &str, error: ConstraintError| {
        assert_eq!(Constraint::from(text).value(), Err(&error));
    };
    for text in ["", "node.role", "node.role=manager", "node.role>manager", "node.role =! manager"]
    {
        assert_error(text, ConstraintError::Operator { constraint: text.into() });
    }
    for (text, key) in [
        ("==manager", ""),
        ("a==b", "a"), // A key has at least two characters.
        ("1a==b", "1a"),
        ("-a==b", "-a"),
        ("no de==b", "no de"),
        ("nöde==b", "nöde"),
        ("aa!=b==c", "aa!=b"), // The parser searches for `==` before `!=`.
    ] {
        assert_error(text, ConstraintError::Key { constraint: text.into(), key: key.into() });
    }
    for (text, value) in [
        ("node.role==", ""),
        ("node.role==  ", ""),
        ("node.role!=a,b", "a,b"),
        ("node.role==a@b", "a@b"),
        ("node.role===a", "=a"),
        ("node.role==é", "é"),
    ] {
        assert_error(text, ConstraintError::Value { constraint: text.into(), value: value.into() });
    }
}

#[test]
fn unusual_valid_syntax_is_accepted() {
    for text in ["_a == b", "a- != b", "aa == a b", "aa==a:-_.*()?+[]\\^$|/"] {
        assert!(Constraint::from(text).value().is_ok(), "{text}");
    }
}

#[test]
fn unknown_keys_are_detected() {
    assert!(!Constraint::from("node.color==blue").has_known_key());
    assert!(Constraint::from("node.labels.color==blue").has_known_key());
}

#[test]
fn invalid_constraints_keep_their_text_and_match_no_node() {
    for text in ["", "node.role", "node.role=worker", "node.role~=worker"] {
        let constraint = Constraint::from(text);
        assert!(constraint.value().is_err(), "{text}");
        assert!(!constraint.matches(&node()), "{text}");
        assert!(!all_match(&["node.role==worker".into(), constraint.clone()], &node()));
        assert_eq!(constraint.to_string(), text);
    }
}
