//! Stacks that Docker runs are accepted. Keys with a surprising effect, or none, get a warning.

use super::*;

/// Loads a stack with the services `a`, which has `keys`, and `b`, with `--ignore` for `ignored`.
fn load_with(keys: &str, ignored: &[&str]) -> Project {
    let text = format!("services: {{a: {{image: x, {keys}}}, b: {{image: x}}}}");
    let ignored = ignored.iter().map(|key| (*key).to_owned()).collect();
    let input = Input { ignored, ..default_input(DOCKER_STACK) };
    load(&input, &FakeSource::new(&text)).unwrap_or_else(|errors| panic!("{keys}: {errors}"))
}

fn warnings(project: &Project) -> String {
    Errors(project.warnings.clone()).to_string()
}

#[test]
fn keys_that_docker_ignores_have_no_effect_and_warn_unless_ignored() {
    for (keys, expected) in [
        ("privileged: true", "use \"cap_add\""),
        ("links: [c]", "service \"c\" does not exist"),
        ("networks: {default: {ipv4_address: 10.0.0.9}}", "tasks get"),
        ("deploy: {placement: {preferences: [{spread: node.id}]}}", "use node.labels.NAME"),
        ("depends_on: [c]", "service \"c\" does not exist"),
        ("depends_on: [a]", "a -> a"),
        ("build: {sbom: true}", "no attestations"),
        ("container_name: web_", "named after their service"),
    ] {
        let project = load_with(keys, &[]);
        let text = warnings(&project);
        assert!(text.contains("no effect") && text.contains(expected), "{keys}: {text}");
        assert_eq!(project.stack(), load_with("", &[]).stack(), "{keys}");
    }
    assert_eq!(warnings(&load_with("privileged: true", &["privileged"])), "");
}

#[test]
fn container_name_is_an_alias_unless_it_is_ignored() {
    let aliases = |ignored: &[&str]| {
        let project = load_with("container_name: web, scale: 2", ignored);
        let spec = project.stack().services.remove(0);
        spec.task.networks[0].aliases.join(" ")
    };
    assert_eq!(aliases(&[]), "a web");
    assert_eq!(aliases(&["container_name"]), "a");
}

#[test]
fn keys_that_only_docker_ignores_cause_a_warning() {
    for keys in ["network_mode: host", "restart: 'no'", "tmpfs: /a"] {
        assert!(warnings(&load_with(keys, &[])).contains("is applied"), "{keys}");
    }
    // No warning is needed if Docker would restart the tasks in the same way.
    for keys in ["restart: always", "restart: 'no', deploy: {restart_policy: {condition: any}}"] {
        assert_eq!(warnings(&load_with(keys, &[])), "", "{keys}");
    }
}

#[test]
fn mode_without_a_leading_zero_is_decimal() {
    let project = load_with("volumes: [{type: tmpfs, target: /a, tmpfs: {mode: 400}}]", &[]);
    assert!(warnings(&project).contains("write 0400"));
    let spec = project.stack().services.remove(0);
    // Decimal 400 is octal 620.
    assert_eq!(spec.task.container.mounts[0].tmpfs_mode, 0o620);
}

#[test]
fn misplaced_or_misspelled_swarm_labels_are_reported() {
    for (keys, expected) in [
        ("labels: [swarm.route=a.example]", "move it to deploy.labels"),
        ("labels: [swarm.schedule=@daily]", "move it to deploy.labels"),
        ("deploy: {labels: [swarm.update-step=5%]}", "did you mean swarm.update-steps?"),
        ("deploy: {labels: [swarm.backup.every=1h]}", "did you mean swarm.backup?"),
        ("labels: [swarm.cronjob.enable=true]", "unless another program reads it"),
        // The label is misspelled: "sent" instead of "send".
        ("labels: [swarm.network-sent-bps=1m]", "use swarm.network-"),
        ("deploy: {labels: [swarm.network-send-bps=1m]}", "outside of deploy"),
    ] {
        let text = warnings(&load_with(keys, &[]));
        assert!(text.contains(expected), "{keys}: {text}");
    }
    let keys = "labels: [swarm.network-send-bps=1m], deploy: {labels: [swarm.route=a.example]}";
    assert_eq!(warnings(&load_with(keys, &[])), "");
}
