//! Errors name the file, the line, the keys and what to write instead.

use super::*;

/// A file with one service, whose keys are in the fourth line.
fn file_with(keys: &str) -> String {
    format!("services:\n  a:\n    image: x\n    {keys}\n")
}

#[test]
fn refusals_of_docker_name_their_cause() {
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
        let errors = Machine::new(text).errors(Dialect::Stack);
        assert!(errors.contains(expected), "{text}\n{errors}");
    }
}

#[test]
fn files_that_docker_refuses_are_accepted() {
    for text in [
        "version: 2.4\nservices: {a: {image: x, mem_limit: 1g, cpus: 0.5}}",
        "version: 3\nservices: {a: {image: x, deploy: {resources: {limits: {memory: 1g, cpus: 0.5}}}}}",
    ] {
        let limits = service(text).task.resources.limits;
        assert_eq!((limits.memory_bytes, limits.nano_cpus), (1 << 30, 500_000_000), "{text}");
    }
}

#[test]
fn keys_without_effect_say_what_to_use_instead() {
    const NO_ERROR: &str = "ok";
    for (keys, expected) in [
        ("uts: host", "4:5: services.a.uts: use \"hostname\""),
        ("models: [m]", "run the model as a service"),
        (
            "enviroment: {A: 1}",
            "unknown key: did you mean \"environment\"? (--ignore enviroment skips it)",
        ),
        ("build: ./web", NO_ERROR),
        ("privileged: false", NO_ERROR),
        ("x-note: anything", NO_ERROR),
    ] {
        let machine = Machine::new(&file_with(keys));
        match machine.load(Dialect::Stack) {
            Ok(_) => assert_eq!(expected, NO_ERROR, "{keys}"),
            Err(errors) => assert!(errors.to_string().contains(expected), "{keys}: {errors}"),
        }
        let key = keys.split(':').next().unwrap();
        let input =
            Input { directory: "/app".into(), ignored: vec![key.to_owned()], ..Input::default() };
        assert!(load(&input, &machine).is_ok(), "--ignore {key}");
    }
}

#[test]
fn no_value_is_dropped_silently() {
    use Dialect::{Compose, Stack};
    for (dialect, keys, expected) in [
        (Stack, "ulimits: {nofile: {soft: 5}}", "\"hard\" is required"),
        (Stack, "gpus: [{options: {a: b}}]", "gpus.0.options: "),
        (Stack, "cpus: 1\n    cpu_quota: 50000", "different limits"),
        (Stack, "pull_policy: never", "a.pull_policy: "),
        (Stack, "volumes: [./data:data]", "must be absolute"),
        (Stack, "networks: {default: {priority: 5}}", "priority: "),
        (
            Stack,
            "networks: [n]\nnetworks: {n: {ipam: {options: {a: b}}}}",
            "networks.n.ipam.options: ",
        ),
        (Compose, "platform: linux/s390x", "this machine runs images"),
        (
            Compose,
            "secrets: [s]\nsecrets: {s: {external: true}}",
            "secrets.s: only services of a swarm",
        ),
        (
            Compose,
            "secrets: [s]\nsecrets: {s: {driver: vault}}",
            "secrets.s.driver: only services of a swarm",
        ),
    ] {
        let errors = Machine::new(&file_with(keys)).errors(dialect);
        assert!(errors.contains(expected), "{keys}: {errors}");
    }
    // A platform is not dropped either: a stack turns it into constraints.
    let placement = &service(&file_with("platform: linux/arm64/v8")).task.placement;
    assert_eq!(placement.constraints, ["node.platform.os==linux", "node.platform.arch==arm64"]);
    // An empty list of profiles does not disable the service.
    for keys in ["profiles: []", "profiles:"] {
        assert_eq!(service(&file_with(keys)), service(&file_with("")), "{keys}");
    }
}

#[test]
fn only_local_containers_use_the_file_of_a_parent_directory() {
    let input = |dialect| Input { directory: "/app/src".into(), dialect, ..Input::default() };
    let machine = Machine::new(&file_with(""));
    assert!(load(&input(Dialect::Compose), &machine).is_ok());
    let errors = load(&input(Dialect::Stack), &machine).unwrap_err();
    assert_eq!(errors.to_string(), "/app/src: it has no compose.yaml: use -c FILE");
}

#[test]
fn builds_have_the_flags_of_the_command() {
    let text =
        "services: {A: {build: {context: web, dockerfile: D, args: [V=1, UNSET], pull: true}}}";
    let project = Machine::new(text).load(Dialect::Stack).unwrap();
    let service = &project.services[0];
    let build = service.build.as_ref().unwrap();
    assert_eq!(service.image(), format!("{}-a", project.name));
    assert_eq!(build.context, "/app/web");
    assert_eq!(build.flags, ["--build-arg=V=1", "--pull", "--file=/app/web/D"]);
    let errors = Machine::new(&file_with("build: {taget: a}")).errors(Dialect::Compose);
    assert!(errors.contains("did you mean \"target\"?"), "{errors}");
}

#[test]
fn all_errors_are_reported_at_once() {
    let text = "services:\n  a:\n    image: X Y\n    ports: ['99999:80', '80:80/icmp']\n    user: [1]\n  b:\n    \
        depends_on: [c]\n    image: x\n    stop_grace_period: 10\n    shm_size: ${SIZE:?}\n";
    let errors = Machine::new(text).load(Dialect::Compose).unwrap_err();
    let positions: Vec<(u32, &str)> =
        errors.0.iter().map(|problem| (problem.position.line(), problem.path.as_str())).collect();
    let expected = [
        (3, "services.a.image"),
        (4, "services.a.ports.0"),
        (4, "services.a.ports.1"),
        (5, "services.a.user"),
        (7, "services.b.depends_on.0"),
        (9, "services.b.stop_grace_period"),
        (10, "services.b.shm_size"),
    ];
    assert_eq!(positions, expected, "{errors}");
}

#[test]
fn dependencies_that_cannot_be_fulfilled_are_rejected() {
    for (services, expected) in [
        ("a: {image: x, depends_on: [b]}, b: {image: x, depends_on: [a]}", "a -> b -> a"),
        ("a: {image: x, depends_on: [b]}, b: {image: x, profiles: [p]}", "use --profile"),
        (
            "a: {image: x, depends_on: {b: {condition: service_healthy}}}, b: {image: x, healthcheck: {disable: true}}",
            "service \"b\" has no health check",
        ),
    ] {
        let errors = Machine::new(&format!("services: {{{services}}}")).errors(Dialect::Compose);
        assert!(errors.contains(expected), "{errors}");
    }
    // A missing service is accepted if the dependency is optional.
    let text =
        "services: {a: {image: x, depends_on: {b: {condition: service_started, required: false}}}}";
    assert!(Machine::new(text).load(Dialect::Stack).is_ok());
}

#[test]
fn objects_of_a_stack_lead_back_to_the_files() {
    use crate::Object::{Secret, Service};
    let text = "name: shop\nservices:\n  web:\n    image: x\n    ports:\n      - 80:80\n      - 8081:81\n    \
        secrets: [key]\nsecrets:\n  key: {external: true}\n";
    let project = Machine::new(text).load(Dialect::Stack).unwrap();
    // `field` and `value` come from an error of the managers, and are empty if it names none.
    for (kind, name, field, value, expected) in [
        (
            Service,
            "shop_web",
            "EndpointSpec.Ports",
            "8081",
            "compose.yaml:7:9: services.web.ports.1",
        ),
        (
            Service,
            "shop_web",
            "TaskTemplate.ContainerSpec.Secrets[0]",
            "key",
            "compose.yaml:8:15: services.web.secrets.0",
        ),
        (Service, "shop_web", "Placement", "", "compose.yaml:3:3: services.web"),
        (Secret, "key", "", "", "compose.yaml:10:3: secrets.key"),
    ] {
        let origin = project.origin(kind, name, field, value).unwrap();
        assert_eq!(origin.to_string(), expected);
    }
    assert_eq!(project.origin(Service, "other", "", ""), None);
}
