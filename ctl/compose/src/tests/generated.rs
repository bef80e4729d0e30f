//! Properties of random applications.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

/// Lines of a service, valid and invalid. A random service is a set of indexes into this list.
const LINES: &[&str] = &[
    "image: x",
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

proptest! {
    #![proptest_config(Config { cases: 300, rng_seed: RngSeed::Fixed(27), failure_persistence: None, ..Config::default() })]

    #[test]
    fn applications_are_loaded_or_explained(
        services in prop::collection::vec(prop::collection::btree_set(0..LINES.len(), 0..6), 1..4),
        is_stack: bool,
    ) {
        let mut text = "x-base: &base {image: y, user: '1'}\nnetworks: {n: }\nvolumes: {v: }\nservices:\n".to_owned();
        for (index, lines) in services.iter().enumerate() {
            text += &format!("  s{index}:\n    image: z\n");
            let mut used_keys = vec!["image"];
            for line in lines.iter().map(|line| LINES[*line]) {
                let key = line.split(':').next().unwrap();
                // A repeated key would be a YAML error, and hide all other results.
                if !used_keys.contains(&key) {
                    used_keys.push(key);
                    text += &format!("    {line}\n");
                }
            }
        }
        let machine = Machine::new(&text);
        let dialect = if is_stack { Dialect::Stack } else { Dialect::Compose };
        match machine.load(dialect) {
            Ok(project) => {
                let stack = project.stack();
                // The result is deterministic, and the start order omits no service.
                prop_assert_eq!(&stack, &machine.load(dialect).unwrap().stack());
                prop_assert_eq!(project.start_order().len(), services.len());
                // A file merged with itself changes nothing.
                let twice = machine.load_files(dialect, &["compose.yaml", "compose.yaml"]).unwrap();
                prop_assert_eq!(stack, twice.stack());
            }
            Err(errors) => {
                prop_assert!(!errors.0.is_empty());
                for error in errors.0 {
                    prop_assert!(error.position.line() > 0 && !error.message.is_empty(), "{}", error);
                }
            }
        }
    }
}
