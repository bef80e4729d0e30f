//! Several files: overrides, extended services and included applications.

use super::*;

/// The containers of a service are numbered from 1.
const FIRST_REPLICA: u64 = 1;

#[test]
fn later_files_change_earlier_ones() {
    let base = "services:\n  a:\n    image: x\n    command: [one, two]\n    environment: [A=1, B=1]\n    ports: [\"80:80\", \"81-82:81-82\"]\n    \
        dns: 10.0.0.1\n    tty: true\n    volumes: [/a:/x, /b:/y]\n    cap_add: [SYS_TIME]\n    labels: {a: b}\n";
    let later = "services:\n  a:\n    command: three\n    environment: {B: 2}\n    ports: [\"80:8080\", \"82:9\"]\n    dns: [10.0.0.2]\n    \
        tty: false\n    volumes: [/c:/x:ro]\n    cap_add: !override [CHOWN]\n    labels: !reset\n";
    let machine = Machine::new(base).file("later.yaml", later);
    let project = machine.load_files(Dialect::Stack, &["compose.yaml", "later.yaml"]).unwrap();
    let spec = project.stack().services.remove(0);
    let container = &spec.task.container;
    assert_eq!(container.args, ["three"]);
    assert_eq!(container.env, ["A=1", "B=2"]);
    assert_eq!(container.dns.nameservers.len(), 2);
    assert!(!container.tty);
    let mounts = container.mounts.iter().map(|mount| mount.source.as_str());
    assert_eq!(mounts.collect::<Vec<_>>(), ["/c", "/b"]);
    assert_eq!(container.capability_add, [types::Text::from("CAP_CHOWN")].into());
    // `!reset` has left only the label with the name of the stack.
    assert_eq!(container.labels.len(), 1);
    let ports = spec.endpoint.ports.iter().map(|port| (port.published_port, port.target_port));
    assert_eq!(ports.collect::<Vec<_>>(), [(80, 8080), (81, 81), (82, 9)]);
    // `docker compose` only merges ports that are equal in all parts, so all 3 + 2 ports remain.
    let project = machine.load_files(Dialect::Compose, &["compose.yaml", "later.yaml"]).unwrap();
    let container = project.container(&project.services[0], FIRST_REPLICA);
    assert_eq!(container.spec.ports.len(), 5);
}

#[test]
fn overrides_of_a_directory_are_for_developers() {
    let machine = Machine::new("services: {a: {image: x}}")
        .file("compose.override.yml", "services: {a: {image: y}}");
    for (dialect, image) in [(Dialect::Compose, "y"), (Dialect::Stack, "x")] {
        let project = machine.load(dialect).unwrap();
        assert_eq!(project.stack().services[0].task.container.image, image);
    }
}

#[test]
fn services_extend_others_of_the_same_and_of_other_files() {
    let text = "services:\n  a: {extends: b, command: run}\n  b: {extends: {file: lib/base.yaml, service: c}, environment: {A: 1}}\n";
    let other = "services: {c: {extends: d, volumes: [./data:/data]}, d: {image: x, environment: {A: 0, B: 0}}}";
    let project = Machine::new(text).file("lib/base.yaml", other).load(Dialect::Stack).unwrap();
    let container = &project.stack().services[0].task.container;
    assert_eq!((&container.image[..], &container.args[..]), ("x", &["run".to_owned()][..]));
    assert_eq!(container.env, ["A=1", "B=0"]);
    assert_eq!(container.mounts[0].source, "/app/lib/data");
    let errors =
        Machine::new("services: {a: {extends: b}, b: {extends: a}}").errors(Dialect::Stack);
    assert!(errors.contains("services extend each other"), "{errors}");
}

#[test]
fn included_applications_keep_their_paths_and_variables() {
    let text = "include: [db/compose.yaml, {path: db/compose.yaml}]\nservices: {a: {image: x, depends_on: [db]}}\n";
    let db = "name: other\nservices: {db: {image: \"db:$TAG\", volumes: [./data:/data]}}";
    let machine = Machine::new(text).file("db/compose.yaml", db).file("db/.env", "TAG=17");
    let project = machine.load(Dialect::Stack).unwrap();
    // The name comes from the directory `/app`, not from the included file.
    assert_eq!(project.name, "app");
    let container = &project.stack().services[1].task.container;
    assert_eq!(container.image, "db:17");
    assert_eq!(container.mounts[0].source, "/app/db/data");
    let errors =
        machine.file("db/compose.yaml", "include: [../compose.yaml]").errors(Dialect::Stack);
    assert!(errors.contains("includes itself"), "{errors}");
}

#[test]
fn anchors_and_profiles() {
    let text = "x-base: &base\n  image: x\n  environment: &env {A: 1, B: 1}\nservices:\n  a:\n    <<: *base\n    environment: {<<: *env, B: 2}\n  \
        b: {<<: *base, profiles: [debug]}\n";
    let machine = Machine::new(text);
    let project = machine.load(Dialect::Stack).unwrap();
    let services = project.stack().services;
    assert_eq!(services.len(), 1, "the profile of b is not enabled");
    assert_eq!(services[0].task.container.env, ["A=1", "B=2"]);
    let input =
        Input { directory: "/app".into(), profiles: vec!["debug".to_owned()], ..Input::default() };
    assert_eq!(load(&input, &machine).unwrap().services.len(), 2);
}

#[test]
fn hosts_are_combined_in_both_forms() {
    let file = |hosts: &str| format!("services: {{a: {{image: x, extra_hosts: {hosts}}}}}");
    for (base, later, expected) in [
        ("['x:1.1.1.1']", "{y: 2.2.2.2}", "1.1.1.1 x, 2.2.2.2 y"),
        ("{x: [1.1.1.1, '::1']}", "[y=2.2.2.2]", "1.1.1.1 x, ::1 x, 2.2.2.2 y"),
        ("{x: 1.1.1.1}", "{x: 2.2.2.2}", "1.1.1.1 x, 2.2.2.2 x"),
        ("{x: 1.1.1.1}", "{x: !override 2.2.2.2}", "2.2.2.2 x"),
        ("[x=1.1.1.1]", "!override {y: 2.2.2.2}", "2.2.2.2 y"),
    ] {
        let machine = Machine::new(&file(base)).file("later.yaml", file(later));
        let project = machine.load_files(Dialect::Compose, &["compose.yaml", "later.yaml"]);
        let spec = project.unwrap().stack().services.remove(0);
        let hosts = spec.task.container.hosts.iter().map(ToString::to_string);
        assert_eq!(hosts.collect::<Vec<_>>().join(", "), expected, "{base} {later}");
    }
}

#[test]
fn later_files_replace_health_checks_devices_and_subnets() {
    let base = "services: {a: {image: x, healthcheck: {test: 'true'}, devices: ['/dev/null:/dev/a', /dev/zero]}}\n\
        networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}";
    let later = "services: {a: {healthcheck: {disable: true}, devices: [{source: /dev/full, target: /dev/a}]}}\n\
        networks: {default: {ipam: {config: [{subnet: 10.2.0.0/24}]}}}";
    let machine = Machine::new(base).file("compose.override.yaml", later);
    let project = machine.load(Dialect::Compose).unwrap();
    let spec = project.container(&project.services[0], FIRST_REPLICA).spec;
    let container = &spec.task.container;
    assert_eq!(container.healthcheck.as_ref().unwrap().test, ["NONE"]);
    let devices: Vec<&str> =
        container.devices.iter().map(|device| device.path_on_host.as_str()).collect();
    assert_eq!(devices, ["/dev/full", "/dev/zero"]);
    let (network, _is_external) = project.local_networks().remove(0);
    let subnets = network.pools.iter().map(|pool| pool.subnet.to_string());
    assert_eq!(subnets.collect::<Vec<_>>(), ["10.2.0.0/24"]);
}

#[test]
fn including_file_changes_included_services() {
    let text = "include: [{path: db.yaml, env_file: [1.env, 2.env]}]\nservices: {db: {environment: {A: own}}}";
    let db = "services: {db: {image: 'db:$TAG', environment: [A=1, B=1]}}";
    let machine =
        Machine::new(text).file("db.yaml", db).file("1.env", "TAG=1").file("2.env", "TAG=${TAG}2");
    let project = machine.load(Dialect::Compose).unwrap();
    let container = &project.stack().services[0].task.container;
    // `2.env` appends "2" to the value from `1.env`.
    assert_eq!(container.image, "db:12");
    assert_eq!(container.env, ["A=own", "B=1"]);
}
