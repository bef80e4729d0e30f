//! Errors name the file, the line, the keys and what to write instead; similar valid files load.

use super::*;

/// A file with one service that ends with `keys`, in line 4. After a `\n`, top-level keys follow.
fn file_with(keys: &str) -> String {
    format!("services:\n  a:\n    image: x\n    {keys}\n")
}

#[test]
fn files_that_docker_also_refuses_get_an_error_with_the_cause() {
    for (text, expected) in [
        ("services: {a: {image: x, nope: 1}}", "services.a.nope: unknown key"),
        (
            "version: \"1\"\nservices: {a: {image: x}}",
            "compose.yaml:1:1: version: invalid value \"1\": use 2.0 to",
        ),
        (
            "services: {a: {image: x, deploy: {routes: a.example}}}",
            "use the label swarm.route in deploy.labels",
        ),
        (
            "services: {a: {image: x, deploy: {update_steps: 5%}}}",
            "use the label swarm.update-steps",
        ),
        ("services: [a]", "services: it must be a map"),
        (
            "services: {a: {image: x, deploy: {replicas: \"many\"}}}",
            "services.a.deploy.replicas: invalid value \"many\": it must be a whole number",
        ),
        (
            "services: {a: {image: \"x:${T:?say which}\"}}",
            "services.a.image: variable T is required: say which",
        ),
        (
            "services: {a: {image: x, volumes: [\"data:/x\"]}}",
            "services.a.volumes.0: volume \"data\" is not defined: add it to the top-level \"volumes\"",
        ),
        (
            "services: {a: {image: x, secrets: [s]}}",
            "services.a.secrets.0: secret \"s\" is not defined",
        ),
        ("services: {a: {command: x}}", "services.a: the key \"image\" is required"),
        (
            "services: {a: {image: x}}\nvolumes: {v: {external: true, driver: local}}",
            "compose.yaml:2:31: volumes.v.driver: it has no effect on an external object",
        ),
        (
            "services: {a: {image: x,\n  image: y}}",
            "compose.yaml:2:3: key \"image\" is already defined in line 1",
        ),
        ("a: {image: x}", "a: services belong into the section \"services\""),
        ("", "compose.yaml: the file is empty"),
        ("- a", "it must be a map with keys such as \"services\""),
    ] {
        let errors = FakeSource::new(text).errors(DOCKER_STACK);
        assert!(errors.contains(expected), "{text}\n{errors}");
    }
}

#[test]
fn numbers_are_accepted_where_docker_requires_quotes() {
    for text in [
        "version: 2.4\nservices: {a: {image: x, mem_limit: 1g, cpus: 0.5}}",
        "version: 3\nservices: {a: {image: x, deploy: {resources: {limits: {memory: 1g, cpus: 0.5}}}}}",
    ] {
        let limits = first_service(text).task.resources.limits;
        assert_eq!((limits.memory_bytes, limits.nano_cpus), (1 << 30, 500_000_000), "{text}");
    }
}

#[test]
fn unsupported_keys_get_advice_unless_they_are_harmless_or_ignored() {
    for (keys, expected) in [
        ("uts: host", Some("4:5: services.a.uts: use \"hostname\"")),
        ("models: [m]", Some("run the model as a service")),
        (
            "enviroment: {A: 1}",
            Some("unknown key: did you mean \"environment\"? (--ignore enviroment skips it)"),
        ),
        ("build: ./web", None),
        ("privileged: false", None),
        ("x-note: anything", None),
    ] {
        let source = FakeSource::new(&file_with(keys));
        match expected {
            None => assert!(source.load(DOCKER_STACK).is_ok(), "{keys}"),
            Some(advice) => assert!(source.errors(DOCKER_STACK).contains(advice), "{keys}"),
        }
        let key = keys.split(':').next().unwrap();
        let input = Input { ignored: vec![key.to_owned()], ..default_input(DOCKER_STACK) };
        assert!(load(&input, &source).is_ok(), "--ignore {key}");
    }
}

#[test]
fn no_value_is_dropped_silently() {
    // An expected text that ends with ": " only checks the path of the error.
    for (target, keys, expected) in [
        (DOCKER_STACK, "ulimits: {nofile: {soft: 5}}", "\"hard\" is required"),
        (DOCKER_STACK, "gpus: [{options: {a: b}}]", "gpus.0.options: "),
        (DOCKER_STACK, "cpus: 1\n    cpu_quota: 50000", "different limits"),
        (DOCKER_STACK, "pull_policy: never", "a.pull_policy: "),
        (DOCKER_STACK, "volumes: [./data:data]", "must be absolute"),
        (DOCKER_STACK, "networks: {default: {priority: 5}}", "priority: "),
        (
            DOCKER_STACK,
            "networks: [n]\nnetworks: {n: {ipam: {options: {a: b}}}}",
            "networks.n.ipam.options: ",
        ),
        (
            Target::Containers,
            "secrets: [{source: s, x-env: A}]\nsecrets: {s: {file: s}}",
            "x-env: only services",
        ),
        (
            DOCKER_STACK,
            "secrets: [{source: s, x-env: A, mode: 0}]\nsecrets: {s: {file: s}}",
            "has no target",
        ),
        (Target::Containers, "platform: linux/s390x", "this machine runs images"),
        (
            Target::Containers,
            "secrets: [s]\nsecrets: {s: {external: true}}",
            "secrets.s: only services of a swarm",
        ),
        (
            Target::Containers,
            "secrets: [s]\nsecrets: {s: {driver: vault}}",
            "secrets.s.driver: only services of a swarm",
        ),
    ] {
        let errors = FakeSource::new(&file_with(keys)).errors(target);
        assert!(errors.contains(expected), "{keys}: {errors}");
    }
    // A platform is not dropped either: a stack turns it into constraints.
    let placement = &first_service(&file_with("platform: linux/arm64/v8")).task.placement;
    assert_eq!(placement.constraints, ["node.platform.os==linux", "node.platform.arch==arm64"]);
    // An empty list of profiles does not disable the service.
    for keys in ["profiles: []", "profiles:"] {
        assert_eq!(first_service(&file_with(keys)), first_service(&file_with("")), "{keys}");
    }
}

#[test]
fn only_local_containers_use_the_file_of_a_parent_directory() {
    let input = |target| Input { directory: "/app/src".into(), target, ..Input::default() };
    let source = FakeSource::new(&file_with(""));
    assert!(load(&input(Target::Containers), &source).is_ok());
    let errors = load(&input(DOCKER_STACK), &source).unwrap_err();
    assert_eq!(errors.to_string(), "/app/src: it has no compose.yaml: use -c FILE");
}

#[test]
fn build_keys_become_flags_and_misspelled_ones_an_error() {
    let text =
        "services: {A: {build: {context: web, dockerfile: D, args: [V=1, UNSET], pull: true}}}";
    let project = FakeSource::new(text).load(DOCKER_STACK).unwrap();
    let build = project.services[0].build.as_ref().unwrap();
    assert_eq!(project.services[0].image(), format!("{}-a", project.name));
    assert_eq!(build.context, "/app/web");
    assert_eq!(build.flags, ["--build-arg=V=1", "--pull", "--file=/app/web/D"]);
    let errors = FakeSource::new(&file_with("build: {taget: a}")).errors(Target::Containers);
    assert!(errors.contains("did you mean \"target\"?"), "{errors}");
}

#[test]
fn all_errors_are_reported_at_once() {
    let text = "services:
  a:
    image: X Y
    ports: ['99999:80', '80:80/icmp']
    user: [1]
  b:
    depends_on: [c]
    image: x
    stop_grace_period: 10
    shm_size: ${SIZE:?}
";
    let Errors(errors) = FakeSource::new(text).load(Target::Containers).unwrap_err();
    let positions: Vec<(u32, &str)> =
        errors.iter().map(|problem| (problem.position.line(), problem.path.as_str())).collect();
    let expected = [
        (3, "services.a.image"),
        (4, "services.a.ports.0"),
        (4, "services.a.ports.1"),
        (5, "services.a.user"),
        (7, "services.b.depends_on.0"),
        (9, "services.b.stop_grace_period"),
        (10, "services.b.shm_size"),
    ];
    assert_eq!(positions, expected, "{errors:?}");
}

#[test]
fn dependencies_that_cannot_be_fulfilled_are_rejected() {
    for (services, expected) in [
        ("a: {image: x, depends_on: [b]}, b: {image: x, depends_on: [a]}", "a -> b -> a"),
        ("a: {image: x, depends_on: [b]}, b: {image: x, profiles: [p]}", "use --profile"),
        (
            "a: {image: x, depends_on: {b: {condition: service_healthy}}}, \
             b: {image: x, healthcheck: {disable: true}}",
            "service \"b\" has no health check",
        ),
    ] {
        let errors =
            FakeSource::new(&format!("services: {{{services}}}")).errors(Target::Containers);
        assert!(errors.contains(expected), "{errors}");
    }
    // A missing service is accepted if the dependency is optional.
    let text =
        "services: {a: {image: x, depends_on: {b: {condition: service_started, required: false}}}}";
    assert!(FakeSource::new(text).load(DOCKER_STACK).is_ok());
}

#[test]
fn errors_of_managers_are_located_in_the_files() {
    use crate::Object::{Secret, Service};
    let text = "name: shop
services:
  web:
    image: x
    ports:
      - 80:80
      - 8081:81
    secrets: [key]
secrets:
  key: {external: true}
";
    let project = FakeSource::new(text).load(DOCKER_STACK).unwrap();
    // `field` and `value` come from an error of the managers, and are empty if it names none.
    let secret_field = "TaskTemplate.ContainerSpec.Secrets[0]";
    for (field, value, expected) in [
        ("EndpointSpec.Ports", "8081", "compose.yaml:7:9: services.web.ports.1"),
        (secret_field, "key", "compose.yaml:8:15: services.web.secrets.0"),
        ("Placement", "", "compose.yaml:3:3: services.web"),
    ] {
        let origin = project.origin(Service, "shop_web", field, value).unwrap();
        assert_eq!(origin.to_string(), expected);
    }
    let secret_origin = project.origin(Secret, "key", "", "").unwrap();
    assert_eq!(secret_origin.to_string(), "compose.yaml:10:3: secrets.key");
    assert_eq!(project.origin(Service, "other", "", ""), None);
}
