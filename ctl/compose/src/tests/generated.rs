//! A random project either loads deterministically, or has errors with a position and a message.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

/// Lines of a service, valid and invalid. A random service is a set of indexes into this list.
const LINES: &[&str] = &[
    "command: run $A ${B:-c}",
    "environment: [A=1, B]",
    "environment: {A: 1, B: }",
    "ports: [80, '81:81/udp', 9000-9002:9000-9002]",
    "ports: [{target: 80, published: 8080}]",
    "volumes: [/a, ./b:/b:ro, {type: tmpfs, target: /c}]",
    "volumes: [v:/v]",
    "networks: [n]",
    "networks: {n: {aliases: [x]}}",
    "deploy: {replicas: 2, update_config: {parallelism: 0}}",
    "deploy: {mode: global, replicas: 3}",
    "depends_on: [s0]",
    "depends_on: {s1: {condition: service_healthy}}",
    "healthcheck: {test: 'true', interval: 1s}",
    "extends: s0",
    "<<: *base",
    "tty: maybe",
    "ulimits: {nofile: 5, core: {soft: 2, hard: 1}}",
    "secrets: [a, {source: b, mode: 0400}]",
    "restart: on-failure:3",
    "cap_add: !reset",
    "unknown: 1",
    "mem_limit: 64m",
];

/// Defines the anchor `base`, the network `n` and the volume `v`, to which [`LINES`] refer.
const HEAD: &str = "x-base: &base {image: y, user: '1'}\nnetworks: {n: }\nvolumes: {v: }\n";

fn compose_text(services: &[BTreeSet<usize>]) -> String {
    let mut text = format!("{HEAD}services:\n");
    for (number, line_indexes) in services.iter().enumerate() {
        text += &format!("  s{number}:\n    image: z\n");
        let mut used_keys = BTreeSet::new();
        for line in line_indexes.iter().map(|index| LINES[*index]) {
            // A repeated key would be a YAML error, and hide all other results.
            if used_keys.insert(line.split(':').next()) {
                text += &format!("    {line}\n");
            }
        }
    }
    text
}

proptest! {
    // The seed is arbitrary, but fixed, so that each run tests the same cases.
    #![proptest_config(Config {
        cases: 300, rng_seed: RngSeed::Fixed(27), failure_persistence: None, ..Config::default()
    })]

    #[test]
    fn applications_are_loaded_or_explained(
        services in prop::collection::vec(prop::collection::btree_set(0..LINES.len(), 0..6), 1..4),
        target in prop::sample::select(vec![DOCKER_STACK, COMPOSE_STACK, Target::Containers]),
    ) {
        let source = FakeSource::new(&compose_text(&services));
        match source.load(target) {
            Ok(project) => {
                let stack = project.stack();
                // The result is deterministic, and the start order omits no service.
                prop_assert_eq!(&stack, &source.load(target).unwrap().stack());
                prop_assert_eq!(project.start_order().len(), services.len());
                // A file merged with itself changes nothing.
                let twice = source.load_files(target, &["compose.yaml", "compose.yaml"]).unwrap();
                prop_assert_eq!(stack, twice.stack());
            }
            Err(Errors(errors)) => {
                prop_assert!(!errors.is_empty());
                for error in errors {
                    prop_assert!(error.position.line() > 0, "{}", error);
                    prop_assert!(!error.message.is_empty(), "{}", error);
                }
            }
        }
    }
}
