//! The key `x-swarm`.

use types::service::labels::{BACKUP, ROUTE};

use super::{COMPOSE_STACK, FakeSource};
use crate::Target;

fn source(services: &str, settings: &str) -> FakeSource {
    let main = format!(
        "x-i: &i {{image: i, restart: always}}\nservices: {{{services}}}\nvolumes: {{v: , w: }}"
    );
    FakeSource::new(&main).with_file("compose.override.yaml", format!("x-swarm: {settings}"))
}

#[test]
fn route_replaces_the_published_port_that_it_selects() {
    let one = "a: {<<: *i, ports: ['8000:3000', '53:53/udp']}, b: *i";
    let several =
        "a: {<<: *i, ports: ['80:80', '443:443', '53:53']}, b: {<<: *i, ports: ['9:5432']}";
    for (services, route, expected) in [
        (one, "x.org", "x.org,port=3000 [53] |  []"),
        (one, "'${HOST}'", "x.org,port=3000 [53] |  []"),
        (one, "''", " [53, 8000] |  []"),
        (one, "[x.org, 'y.org,tls=off']", "x.org,port=3000 y.org,port=3000,tls=off [53] |  []"),
        (one, "'x.org y.org,redirect=x.org'", "x.org,port=3000 y.org,redirect=x.org [53] |  []"),
        (one, "'x.org,service=b,port=81'", " [53, 8000] | x.org,port=81 []"),
        (several, "'x.org,port=80'", "x.org [53] |  [9]"),
        (several, "'x.org,service=b'", " [53, 80, 443] | x.org,port=5432 []"),
    ] {
        let files = source(services, &format!("{{route: {route}}}")).with_variable("HOST", "x.org");
        let specs = files.load(COMPOSE_STACK).unwrap().stack().services;
        let described = specs.iter().map(|spec| {
            let ports = Vec::from_iter(spec.endpoint.ports.iter().map(|port| port.published_port));
            format!("{} {ports:?}", spec.labels.get(ROUTE).map_or("", String::as_str))
        });
        assert_eq!(Vec::from_iter(described).join(" | "), expected, "{route}");
    }
}

#[test]
fn invalid_settings_name_their_position_and_the_choices() {
    let services = "a: {<<: *i, ports: ['8000:80', '22:22']}, b: *i";
    for (settings, expected) in [
        ("{route: x.org}", "such as service=a,port=22 or service=a,port=80"),
        ("{route: 'x.org,port=8000'}", "such as service=a,port=22 or service=a,port=80"),
        ("{route: 'x.org,service=b'}", "add service=NAME and port=NUMBER"),
        ("{route: 'x.org,service=c'}", "no service \"c\": use one of a, b"),
        ("{route: 'x.org,redirect=y.org'}", "must follow another route"),
        ("{backup: hourly}", "x-swarm.backup: invalid value \"hourly\""),
        ("{bakup: every=1h}", "did you mean \"backup\""),
    ] {
        let files = source(services, settings);
        let errors = files.errors(COMPOSE_STACK);
        assert!(
            errors.contains("compose.override.yaml:1") && errors.contains(expected),
            "{errors}"
        );
        files.load(Target::Containers).expect("local containers ignore the key");
    }
}

#[test]
fn key_without_settings_is_an_ordinary_extension() {
    for value in
        ["text", "[route]", "&d {replicas: 2, resources: '${UNSET:?}', restart_policy: {}}"]
    {
        let specs = source("a: *i", value).load(COMPOSE_STACK).unwrap().stack().services;
        assert!(!specs[0].has_routes(), "{value}");
    }
}

#[test]
fn schedule_goes_to_enough_services_for_all_written_data() {
    let own = |value: &str| format!("deploy: {{labels: {{swarm.backup: '{value}'}}}}");
    let awaits = "depends_on: {a: {condition: service_completed_successfully}}";
    for (first, second, expected) in [
        ("volumes: [v:/v]", "volumes: [w:/w]", "every=1h every=1h"),
        ("volumes: [v:/v]", "volumes: [v:/v]", "every=1h -"),
        ("volumes: [v:/v]", "volumes: [v:/v, ./data:/d]", "- every=1h"),
        ("volumes: [v:/v, w:/w], restart: 'no'", "volumes: [v:/v]", "every=1h every=1h"),
        ("volumes: [v:/v], restart: 'no'", "volumes: [v:/v]", "- every=1h"),
        ("volumes: ['v:/v:ro']", "volumes: [/srv/data:/d]", "- every=1h"),
        ("volumes: ['/films:/f:ro']", "volumes: [/var/run/docker.sock:/s]", "- -"),
        ("volumes: [v:/v], deploy: {mode: global}", "volumes: [w:/w]", "- every=1h"),
        ("volumes: [v:/v]", &*format!("volumes: [v:/v], {awaits}"), "- every=1h"),
        ("volumes: [v:/v]", &*format!("volumes: [v:/v], {}", own("every=5m")), "- every=5m"),
        ("volumes: [v:/v]", &*format!("volumes: [w:/w], {}", own("")), "every=1h "),
    ] {
        let services = format!("a: {{<<: *i, {first}}}, b: {{<<: *i, {second}}}");
        let specs =
            source(&services, "{backup: every=1h}").load(COMPOSE_STACK).unwrap().stack().services;
        let labels = specs.iter().map(|spec| spec.labels.get(BACKUP).map_or("-", String::as_str));
        assert_eq!(Vec::from_iter(labels).join(" "), expected, "{services}");
    }
}

#[test]
fn path_that_no_backup_can_have_is_named() {
    for (mount, expected) in [
        ("/:/host", Some("omit / of service \"a\": it is the root")),
        ("/var/lib/swarmd:/state", Some("the swarm's own state")),
        ("/:/host:ro", None),
        ("/var/run/docker.sock:/socket", None),
    ] {
        let files = source(&format!("a: {{<<: *i, volumes: ['{mount}']}}"), "{backup: every=1h}");
        let warnings = crate::Errors(files.load(COMPOSE_STACK).unwrap().warnings).to_string();
        assert_eq!(warnings.contains(expected.unwrap_or("omit")), expected.is_some(), "{warnings}");
    }
}

fn load_staging(files: &FakeSource) -> crate::Project {
    let environment = Some("staging".to_owned());
    crate::load(&crate::Input { environment, ..super::default_input(COMPOSE_STACK) }, files)
        .unwrap()
}

#[test]
fn route_of_an_environment_replaces_the_inherited_one() {
    let setting = |host: &str| format!("x-swarm: {{route: ['{host},service=a,port=80']}}\n");
    let label =
        |host: &str| format!("services: {{a: {{deploy: {{labels: [swarm.route={host}]}}}}}}\n");
    for inherited in [setting("x.org"), label("x.org")] {
        for own in [setting("${HOST}"), label("$HOST")] {
            let files = FakeSource::new("services: {a: {image: i}}")
                .with_file("compose.override.yaml", &inherited)
                .with_file("compose.staging.yaml", &own)
                .with_file(".env", "HOST=x.org")
                .with_file(".env.staging", "HOST=y.org");
            let stack = load_staging(&files).stack();
            assert_eq!(stack.name, "app-staging");
            assert_eq!(stack.services[0].labels[ROUTE], "y.org", "{inherited}{own}");
        }
    }
}

#[test]
fn lines_of_the_error_separate_an_environment_from_production() {
    let main = "
services:
  a: {image: i, ports: ['81:80', '90:90'], volumes: ['v:/v', 'w:/w:ro', '/srv/a:/a', '/srv/b:/b:ro']}
  b: {image: i, volumes: ['n:/n', './own:/own'], deploy: {labels: {swarm.route: 'y.org/b,port=81'}}}
volumes:
  v: {name: data}
  w: {external: true}
  n: {driver_opts: {type: nfs, o: addr=nas, device: ':/shop'}}
x-swarm: {route: 'x.org,port=80'}";
    let files = FakeSource::new(main).with_file(".env.staging", "");
    let production = files.load(COMPOSE_STACK).unwrap().stack().services;
    let error = load_staging(&files).check_separation("staging", &production).unwrap_err();
    let (problem, lines) = error.split_once('\n').unwrap();
    let shared = "route x.org, the route y.org/b, the port 90/tcp, the volume :/shop, the volume data, \
                  the volume w, the path /srv/a of production";
    assert!(problem.contains(shared), "{error}");
    let separated = load_staging(&files.with_file("compose.staging.yaml", lines));
    assert_eq!(separated.check_separation("staging", &production), Ok(()), "{lines}");
}
