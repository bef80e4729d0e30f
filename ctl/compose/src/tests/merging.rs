//! Overrides, extended services, includes and anchors. The main file is `/app/compose.yaml`.

use super::*;

#[test]
fn later_files_change_earlier_ones() {
    let base = "services: {a: {image: x, command: [one, two], environment: [A=1, B=1], \
        ports: ['80:80', '81-82:81-82'], dns: 10.0.0.1, tty: true, volumes: [/a:/x, /b:/y], \
        cap_add: [SYS_TIME], labels: {a: b}}}";
    let later = "services:
  a:
    command: three
    environment: {B: 2}
    ports: ['80:8080', '82:9']
    dns: [10.0.0.2]
    tty: false
    volumes: [/c:/x:ro]
    cap_add: !override [CHOWN]
    labels: !reset
";
    let source = FakeSource::new(base).with_file("later.yaml", later);
    let project = source.load_files(DOCKER_STACK, &["compose.yaml", "later.yaml"]).unwrap();
    let spec = project.stack().services.remove(0);
    let container = &spec.task.container;
    assert_eq!(container.args, ["three"]);
    assert_eq!(container.env, ["A=1", "B=2"]);
    assert_eq!(container.dns.nameservers.len(), 2, "the servers of both files remain");
    assert!(!container.tty);
    let mounts = container.mounts.iter().map(|mount| mount.source.as_str());
    assert_eq!(mounts.collect::<Vec<_>>(), ["/c", "/b"]);
    assert_eq!(container.capability_add, [types::Text::from("CAP_CHOWN")].into());
    // `!reset` has left only the label with the name of the stack.
    assert_eq!(container.labels.len(), 1);
    let ports = spec.endpoint.ports.iter().map(|port| (port.published_port, port.target_port));
    assert_eq!(ports.collect::<Vec<_>>(), [(80, 8080), (81, 81), (82, 9)]);
    // `docker compose` only merges equal ports, so the 3 of `base` and the 2 of `later` remain.
    let project = source.load_files(Target::Containers, &["compose.yaml", "later.yaml"]).unwrap();
    let container = project.container(&project.services[0], FIRST_REPLICA);
    assert_eq!(container.spec.ports.len(), 5);
}

#[test]
fn override_file_applies_to_compose_but_not_to_stacks() {
    let source = FakeSource::new("services: {a: {image: x}}")
        .with_file("compose.override.yml", "services: {a: {image: y}}");
    for (target, image) in [(Target::Containers, "y"), (DOCKER_STACK, "x")] {
        let project = source.load(target).unwrap();
        assert_eq!(project.stack().services[0].task.container.image, image);
    }
}

#[test]
fn services_extend_others_of_any_file_but_not_in_a_cycle() {
    let text = "services: {a: {extends: b, command: run}, \
        b: {extends: {file: lib/base.yaml, service: c}, environment: {A: 1}}}";
    let other = "services: {c: {extends: d, volumes: [./data:/data]}, \
        d: {image: x, environment: {A: 0, B: 0}}}";
    let project =
        FakeSource::new(text).with_file("lib/base.yaml", other).load(DOCKER_STACK).unwrap();
    let container = &project.stack().services[0].task.container;
    assert_eq!(container.image, "x");
    assert_eq!(container.args, ["run"]);
    assert_eq!(container.env, ["A=1", "B=0"]);
    assert_eq!(container.mounts[0].source, "/app/lib/data");
    let errors =
        FakeSource::new("services: {a: {extends: b}, b: {extends: a}}").errors(DOCKER_STACK);
    assert!(errors.contains("services extend each other"), "{errors}");
}

#[test]
fn included_projects_keep_their_paths_and_variables_and_form_no_cycle() {
    // The file is included in both syntaxes, and must still count only once.
    let text = "include: [db/compose.yaml, {path: db/compose.yaml}]\n\
        services: {a: {image: x, depends_on: [db]}}";
    let db = "name: other\nservices: {db: {image: \"db:$TAG\", volumes: [./data:/data]}}";
    let source =
        FakeSource::new(text).with_file("db/compose.yaml", db).with_file("db/.env", "TAG=17");
    let project = source.load(DOCKER_STACK).unwrap();
    // The name comes from the directory `/app`, not from the included file.
    assert_eq!(project.name, "app");
    let spec = project.stack().services.into_iter().find(|spec| spec.name == "app_db").unwrap();
    let container = &spec.task.container;
    assert_eq!(container.image, "db:17");
    assert_eq!(container.mounts[0].source, "/app/db/data");
    let errors =
        source.with_file("db/compose.yaml", "include: [../compose.yaml]").errors(DOCKER_STACK);
    assert!(errors.contains("includes itself"), "{errors}");
}

#[test]
fn anchors_supply_defaults_also_for_services_that_need_a_profile() {
    let text = "x-base: &base {image: x, environment: &env {A: 1, B: 1}}
services: {a: {<<: *base, environment: {<<: *env, B: 2}}, b: {<<: *base, profiles: [debug]}}";
    let source = FakeSource::new(text);
    let project = source.load(DOCKER_STACK).unwrap();
    let services = project.stack().services;
    assert_eq!(services.len(), 1, "the profile of b is not enabled");
    assert_eq!(services[0].task.container.env, ["A=1", "B=2"]);
    let input = Input { profiles: vec!["debug".to_owned()], ..default_input(DOCKER_STACK) };
    assert_eq!(load(&input, &source).unwrap().services.len(), 2);
}

#[test]
fn extra_hosts_are_combined_as_lists_and_as_maps() {
    let file = |hosts: &str| format!("services: {{a: {{image: x, extra_hosts: {hosts}}}}}");
    for (base, later, expected) in [
        ("['x:1.1.1.1']", "{y: 2.2.2.2}", "1.1.1.1 x, 2.2.2.2 y"),
        ("{x: [1.1.1.1, '::1']}", "[y=2.2.2.2]", "1.1.1.1 x, ::1 x, 2.2.2.2 y"),
        ("{x: 1.1.1.1}", "{x: 2.2.2.2}", "1.1.1.1 x, 2.2.2.2 x"),
        ("{x: 1.1.1.1}", "{x: !override 2.2.2.2}", "2.2.2.2 x"),
        ("[x=1.1.1.1]", "!override {y: 2.2.2.2}", "2.2.2.2 y"),
    ] {
        let source = FakeSource::new(&file(base)).with_file("later.yaml", file(later));
        let project = source.load_files(Target::Containers, &["compose.yaml", "later.yaml"]);
        let spec = project.unwrap().stack().services.remove(0);
        let hosts = spec.task.container.hosts.iter().map(ToString::to_string);
        assert_eq!(hosts.collect::<Vec<_>>().join(", "), expected, "{base} {later}");
    }
}

#[test]
fn later_files_replace_health_checks_devices_and_subnets() {
    let base = "networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}
services: {a: {image: x, healthcheck: {test: 'true'}, devices: ['/dev/null:/dev/a', /dev/zero]}}";
    let later = "networks: {default: {ipam: {config: [{subnet: 10.2.0.0/24}]}}}
services: {a: {healthcheck: {disable: true}, devices: [{source: /dev/full, target: /dev/a}]}}";
    let source = FakeSource::new(base).with_file("compose.override.yaml", later);
    let project = source.load(Target::Containers).unwrap();
    let spec = project.container(&project.services[0], FIRST_REPLICA).spec;
    let container = &spec.task.container;
    assert_eq!(container.healthcheck.as_ref().unwrap().test, ["NONE"], "the check is disabled");
    let devices: Vec<&str> =
        container.devices.iter().map(|device| device.path_on_host.as_str()).collect();
    assert_eq!(devices, ["/dev/full", "/dev/zero"]);
    let (network, _is_external) = project.local_networks().remove(0);
    let subnets = network.pools.iter().map(|pool| pool.subnet.to_string());
    assert_eq!(subnets.collect::<Vec<_>>(), ["10.2.0.0/24"]);
}

#[test]
fn including_file_changes_included_services() {
    let text = "include: [{path: db.yaml, env_file: [1.env, 2.env]}]\n\
        services: {db: {environment: {A: own}}}";
    let db = "services: {db: {image: 'db:$TAG', environment: [A=1, B=1]}}";
    let source = FakeSource::new(text)
        .with_file("db.yaml", db)
        .with_file("1.env", "TAG=1")
        .with_file("2.env", "TAG=${TAG}2");
    let project = source.load(Target::Containers).unwrap();
    let container = &project.stack().services[0].task.container;
    // `2.env` appends "2" to the value from `1.env`.
    assert_eq!(container.image, "db:12");
    assert_eq!(container.env, ["A=own", "B=1"]);
}

#[test]
fn only_the_merged_files_need_services() {
    let main = "services: {a: {image: x}}";
    for empty in ["", "# Add your own settings here.\n", "---\n# none\n", "services:\n  # none\n"] {
        let overridden = FakeSource::new(main).with_file("compose.override.yaml", empty);
        let including = FakeSource::new(&format!("include: [b]\n{main}")).with_file("b", empty);
        for loaded in [
            overridden.load(super::COMPOSE_STACK),
            overridden.load(crate::Target::Containers),
            overridden.load_files(DOCKER_STACK, &["compose.override.yaml", "compose.yaml"]),
            including.load(super::COMPOSE_STACK),
        ] {
            assert_eq!(loaded.unwrap().services.len(), 1, "{empty:?}");
        }
    }
    let source = FakeSource::new("# none").with_file("compose.override.yaml", "");
    assert!(source.errors(super::COMPOSE_STACK).starts_with("compose.yaml: the file is empty"));
}
