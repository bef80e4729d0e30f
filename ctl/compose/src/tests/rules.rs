//! Stacks with Compose's rules, and the warnings that Docker's rules give instead.

use types::ServiceSpec;
use types::network::NetworkDriver;
use types::stack::ComposeOptions;

use super::*;
use crate::Deployed;

/// A file whose service `a` has `keys`, with a service `b`, and `rest` at the top level.
fn file(keys: &str, rest: &str) -> FakeSource {
    FakeSource::new(&format!("services: {{a: {{image: x, {keys}}}, b: {{image: x}}}}\n{rest}"))
}

fn spec(keys: &str) -> ServiceSpec {
    file(keys, "").load(COMPOSE_STACK).expect(keys).stack().services.remove(0)
}

fn warnings(project: &Project) -> String {
    Errors(project.warnings.clone()).to_string()
}

#[test]
fn files_are_read_as_by_compose_with_any_line_ends() {
    let main = "services:\n  a: {image: x, env_file: .env, ports: ['80:80']}\n  \
        b: {image: x, profiles: [full]}\n  c: {image: x, profiles: [off], pid: 'service:a'}\n\
        secrets: {unused: {file: missing}}\n";
    for (mark, end) in [("", "\n"), ("\u{feff}", "\r\n")] {
        let saved = |text: &str| format!("{mark}{}", text.replace('\n', end));
        let source = FakeSource::new(&saved(main))
            .with_file("compose.override.yaml", saved("services:\n  a: {ports: ['81:80']}\n"))
            .with_file(".env", saved("COMPOSE_PROFILES=full\nexport P=\"a b\" # c\n"));
        let project = source.load(COMPOSE_STACK).unwrap();
        assert_eq!(warnings(&project), "");
        let services = project.stack().services;
        assert_eq!(services.len(), 2);
        assert_eq!(services[0].task.container.env, ["COMPOSE_PROFILES=full", "P=a b"]);
        assert_eq!(services[0].endpoint.ports.len(), 2);
        assert!(services.iter().all(|spec| spec.task.rules() == Rules::Compose));
    }
}

#[test]
fn unquoted_booleans_are_the_only_values_that_composes_rules_rewrite() {
    let changed = [("True", "true"), ("FALSE", "false")];
    let kept = ["0", "yes", "1.0", "3.10", "0123", "08", "0x10", "1_000"];
    for (written, read) in changed.into_iter().chain(kept.map(|text| (text, text))) {
        let keys = format!("environment: {{<<: {{A: {written}}}, B: '{written}', C: $V}}");
        let source = file(&keys, "").with_variable("V", written);
        for (target, value) in [(COMPOSE_STACK, read), (DOCKER_STACK, written)] {
            let stack = source.load(target).unwrap().stack();
            let container = &stack.services[0].task.container;
            assert_eq!(container.env.join(" "), format!("A={value} B={written} C={written}"));
        }
    }
}

#[test]
fn values_that_compose_skips_are_accepted() {
    assert_eq!(spec("working_dir: '', stop_signal: '', dns: [''], environment: ['']"), spec(""));
    assert_eq!(spec("dns_search: ''"), spec(""));
    assert_eq!(spec("volumes: ['./a:/d', './b:/d/']"), spec("volumes: ['./b:/d/']"));
    let bind = |options: &str| {
        spec(&format!("volumes: [{{type: bind, source: /a, target: /a, {options}}}]"))
    };
    assert_eq!(bind("volume: {nocopy: true}"), bind(""));
}

#[test]
fn dockers_rules_name_each_difference_from_compose() {
    let quoted = |keys: &str| file(keys, "").with_file("a.env", "P=\"hidden\"\nQ=plain\n");
    for (source, expected) in [
        (file("", "").with_file("compose.override.yml", "{}"), Some("compose.override.yml")),
        (file("", "").with_file(".env", "COMPOSE_PROFILES=a"), Some("COMPOSE_PROFILES")),
        (file("", "").with_variable("COMPOSE_FILE", "b.yaml"), Some("COMPOSE_FILE")),
        (quoted("env_file: a.env"), Some("the value of \"P\", unlike")),
        (quoted("env_file: a.env, environment: [P=1]"), None),
        (quoted("env_file: [{path: a.env, format: raw}]"), None),
        (file("volumes: [/d]", ""), None),
        (file("", "networks: {default: {driver: bridge}}"), Some("on a bridge")),
        (file("networks: [n]", "networks: {n: {driver: bridge}}"), None),
        (file("volumes: ['/srv:/d']", ""), None),
    ] {
        let text = warnings(&source.load(DOCKER_STACK).unwrap());
        match expected {
            Some(words) => {
                assert!(
                    text.contains(words) && text.contains("swarmctl deploy"),
                    "{words}: {text}"
                );
            }
            None => assert_eq!(text, ""),
        }
        assert!(!text.contains("hidden"), "{text}");
    }
}

#[test]
fn links_become_aliases_unless_the_name_is_taken() {
    for (keys, aliases, warning) in [
        ("links: [b, 'b:db']", "db b", None),
        ("links: ['b:A']", "b", Some("leads to service \"a\"")),
        ("links: ['b:d b']", "b", Some("not a valid DNS name")),
        ("links: ['b:db'], networks: [n]", "b", Some("same network")),
    ] {
        let project = file(keys, "networks: {n: }").load(DOCKER_STACK).unwrap();
        assert_eq!(project.stack().services[1].task.networks[0].aliases.join(" "), aliases);
        let text = warnings(&project);
        assert!(warning.map_or(text.is_empty(), |words| text.contains(words)), "{keys}: {text}");
    }
}

#[test]
fn links_change_no_deployed_service_under_dockers_rules() {
    let linked = file("links: ['b:db']", "");
    // The stored services were deployed as if the files had no link.
    for (earlier, warning_count) in [(&file("", ""), 1), (&linked, 0)] {
        let services = earlier.load(DOCKER_STACK).unwrap().stack().services;
        let deployed = Deployed { services: services.clone(), ..Deployed::default() };
        let project = load(&Input { deployed, ..default_input(DOCKER_STACK) }, &linked).unwrap();
        assert_eq!(project.stack().services, services);
        assert_eq!(project.warnings.len(), warning_count);
    }
}

#[test]
fn keys_have_the_meaning_that_compose_gives_them() {
    for (keys, equivalent) in [
        ("", "restart: on-failure"),
        ("restart: 'no', deploy: {restart_policy: {window: 0s}}", "restart: 'no'"),
        ("deploy: {restart_policy: {condition: always}}", "restart: unless-stopped"),
        ("", "deploy: {update_config: {failure_action: continue}}"),
        ("scale: 2", "scale: 2, deploy: {update_config: {failure_action: pause}}"),
        ("pull_policy: never, memswap_limit: -1, user: ':'", ""),
        ("user: '1000:'", "user: '1000'"),
        ("links: [b]", "depends_on: [b]"),
        ("ports: ['0.0.0.0:80:80', '[::]:80:80']", "ports: ['80:80']"),
        ("ports: ['127.0.0.1:80:80', '[::1]:80:80']", "ports: ['127.0.0.1:80:80']"),
        ("network_mode: host, ports: ['80:80']", "network_mode: host"),
    ] {
        assert_eq!(spec(keys), spec(equivalent), "{keys}");
    }
    assert_eq!(spec("tmpfs: '/a:uid=5'").task.container.mounts[0].tmpfs_options, ["uid=5"]);
    let templates = spec("environment: {A: '{{ user }}', B: '{{.Task.Slot}}'}");
    assert_eq!(templates.task.container.env, ["A={{\"{{\"}} user }}", "B={{.Task.Slot}}"]);
}

#[test]
fn only_access_to_the_node_causes_warnings() {
    let keys = "privileged: true, pid: host, shm_size: 1g, tmpfs: /a, container_name: c";
    let project = file(keys, "").load(COMPOSE_STACK).unwrap();
    let paths: Vec<_> = project.warnings.iter().map(|warning| warning.path.as_str()).collect();
    assert_eq!(paths, ["services.a.privileged", "services.a.pid"]);
    let options = project.stack().services[0].task.compose.clone();
    assert_eq!(
        options,
        Some(ComposeOptions { privileged: true, host_pid: true, ..ComposeOptions::default() })
    );
}

#[test]
fn keys_that_need_one_machine_suggest_compose_up() {
    for keys in [
        "network_mode: 'container:c'",
        "pid: 'service:b'",
        "ipc: 'container:c'",
        "volumes_from: ['container:c']",
    ] {
        let errors = file(keys, "").errors(COMPOSE_STACK);
        assert!(errors.contains("swarmctl compose up"), "{keys}: {errors}");
    }
}

#[test]
fn sidecar_is_the_end_of_a_chain_and_is_awaited() {
    let text = "services: {a: {image: x, network_mode: 'service:b', container_name: app}, \
                b: {image: x, network_mode: 'service:c'}, c: {image: x}}";
    let project = FakeSource::new(text).load(COMPOSE_STACK).unwrap();
    assert!(project.warnings.is_empty(), "{:?}", project.warnings);
    let [a, b, c] = &project.stack().services[..] else { panic!("three services") };
    assert_eq!([a, b].map(|guest| guest.task.sidecar()), [Some(&*c.name); 2]);
    assert_eq!([a, b, c].map(|service| service.task.is_sidecar()), [false, false, true]);
    assert_eq!(a.task.networks[0].target.to_string(), "none");
    assert_eq!((&a.depends_on[0].service, a.depends_on[0].restart), (&b.name, true));
    for (keys, expected) in [
        ("network_mode: 'service:missing'", "does not exist"),
        ("network_mode: 'service:a'", "a -> a"),
        ("network_mode: 'service:b', ports: ['80:80']", "publish them there"),
        ("network_mode: 'service:b', networks: [default]", "exclude each other"),
    ] {
        let errors = file(keys, "").errors(COMPOSE_STACK);
        assert!(errors.contains(expected), "{keys}: {errors}");
    }
}

#[test]
fn fixed_addresses_become_part_of_the_spec() {
    let keys = "networks: {default: {ipv4_address: 10.0.0.9, ipv6_address: 'fd00::9'}}";
    let project = file(keys, "").load(COMPOSE_STACK).unwrap();
    assert!(project.warnings.is_empty());
    let expected = ["10.0.0.9", "fd00::9"].map(|text| text.parse::<std::net::IpAddr>().unwrap());
    assert_eq!(project.stack().services[0].task.networks[0].addresses, expected);
}

#[test]
fn invalid_names_are_derived_and_stay_aliases() {
    let long = "a".repeat(62);
    let text = format!(
        "services: {{db.main: {{image: x}}, db-main: {{image: x, depends_on: [db.main]}}, \
         {long}1: {{image: x}}, {long}22: {{image: x}}}}\nnetworks: {{default: {{name: a.b}}}}"
    );
    let project = FakeSource::new(&text).load(COMPOSE_STACK).unwrap();
    let stack = project.stack();
    let [dotted, plain, first, second] = &stack.services[..] else { panic!("{stack:?}") };
    assert_eq!(dotted.name, "app_db-main-9ba2c4c2");
    assert_eq!(plain.name, "app_db-main");
    assert_eq!(plain.depends_on[0].service, dotted.name);
    assert_eq!(stack.networks[0].name, "a-b-108bf50c");
    assert_eq!(dotted.task.networks[0].target.to_string(), stack.networks[0].name);
    assert_eq!(dotted.task.networks[0].aliases, ["db.main.a.b", "db.main", "app-db.main-1"]);
    assert_ne!(first.name, second.name);
    assert_eq!(second.name.len(), 63);
    assert!(first.task.networks[0].aliases.contains(&format!("{long}1")));
    assert!(second.task.networks[0].aliases.is_empty());
    assert!(warnings(&project).contains(&format!("connect to {}", second.name)));
    let origin = project.origin(crate::Object::Service, &dotted.name, "", "").unwrap();
    assert_eq!(origin.path, "services.db.main");
}

#[test]
fn bridges_lose_the_settings_that_they_cannot_have() {
    let network = "networks: {default: {driver: bridge, enable_ipv6: false, driver_opts: \
        {unknown: 1, com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}, \
        ipam: {config: [{subnet: 10.1.0.0/24}, {subnet: 'fd00::/64'}]}}}";
    let source = file("ports: ['80:80']", network);
    let [local, swarm] = [Target::Containers, COMPOSE_STACK].map(|to| source.load(to).unwrap());
    let (bridge, _is_external) = local.local_networks().remove(0);
    assert_eq!((bridge.driver, bridge.options.len()), (NetworkDriver::Bridge, 1));
    let stack = swarm.stack();
    let overlay = &stack.networks[0];
    assert_eq!((overlay.driver, overlay.options.len()), (NetworkDriver::Overlay, 0));
    assert_eq!((bridge.pools.len(), overlay.pools.len()), (1, 1));
    assert_eq!((local.warnings.len(), swarm.warnings.len()), (2, 2));
    assert_eq!(stack.services[0].endpoint.ports[0].host_ip, Some([127, 0, 0, 1].into()));
}

#[test]
fn secret_that_only_a_route_uses_is_deployed() {
    let keys = "deploy: {labels: {swarm.route: 'a.example,tls=secret:app_cert'}}";
    let source = file(keys, "secrets: {cert: {content: a}, other: {content: b}}");
    let secrets = source.load(COMPOSE_STACK).unwrap().stack().secrets;
    let names: Vec<_> = secrets.iter().map(|secret| secret.spec.name.as_str()).collect();
    assert_eq!(names, ["app_cert"]);
}

#[test]
fn route_names_its_passwords_and_its_page_by_their_keys() {
    let route = "a.example,auth=secret:Staff,error-page=config:page b.example,auth=secret:shared";
    let keys = format!("deploy: {{labels: {{swarm.route: '{route}'}}}}");
    let objects = "secrets: {Staff: {content: a}, shared: {external: true}}\n\
                   configs: {page: {content: b}, other: {content: c}}";
    let stack = file(&keys, objects).load(COMPOSE_STACK).unwrap().stack();
    assert_eq!(
        stack.services[0].labels["swarm.route"],
        "a.example,auth=secret:app_staff,error-page=config:app_page b.example,auth=secret:shared"
    );
    assert_eq!((stack.secrets.len(), stack.configs.len()), (1, 1));
}

#[test]
fn empty_file_of_a_route_is_refused_instead_of_mounted() {
    for (option, section) in [("auth=secret", "secrets"), ("error-page=config", "configs")] {
        let keys = format!("deploy: {{labels: {{swarm.route: 'a.example,{option}:x'}}}}");
        let source = file(&keys, &format!("{section}: {{x: {{file: x}}}}")).with_file("x", "");
        let error = source.load(COMPOSE_STACK).unwrap_err().to_string();
        assert!(error.contains(&format!("{section}.x: it is empty")), "{error}");
    }
}

#[test]
fn labels_give_a_job_its_schedule() {
    let job = |labels: &str| format!("deploy: {{mode: replicated-job, labels: {{{labels}}}}}");
    let labels = "swarm.schedule: 0 3 * * *, swarm.schedule-timezone: Europe/Berlin, \
        swarm.schedule-overlap: replace, swarm.schedule-window: 2m";
    let expected = types::Schedule {
        expression: "0 3 * * *".to_owned(),
        timezone: "Europe/Berlin".to_owned(),
        overlap: types::schedule::Overlap::Replace,
        window: std::time::Duration::from_mins(2),
    };
    assert_eq!(spec(&job(labels)).schedule, Some(expected));
    assert_eq!(spec(&job("swarm.schedule: '', swarm.schedule-window: 2m")).schedule, None);
    for (keys, words) in [
        (job(&labels.replace("replace", "skip")), "overlap: invalid value \"skip\": use forbid"),
        (job(&labels.replace("2m", "soon")), "window: invalid value \"soon\""),
        (job(labels).replace("-job", ""), "only a job has a schedule"),
    ] {
        let errors = file(&keys, "").errors(DOCKER_STACK);
        assert!(errors.contains(words), "{keys}: {errors}");
    }
}
