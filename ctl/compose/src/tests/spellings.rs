//! Other spellings of a file have the same result, or an error that names the cause. Also covers
//! the precedence of variables, and the containers that a file yields.

use types::network::PublishMode;

use super::*;

/// A file in the usual spelling, from which the variants are derived.
const CLEAN: &str = r#"services:
  web:
    image: nginx:1
    ports:
      - "22:22"
    environment:
      A: "1"
    tty: true
    shm_size: 1g
    stop_grace_period: 1m30s
    secrets:
      - {source: s, mode: 0440}
secrets:
  s: {content: x}
"#;

#[test]
fn files_as_people_save_them_have_the_same_result() {
    let expected = first_service(CLEAN);
    let byte_order_mark = std::iter::once(0xfeff);
    let utf16: Vec<u8> =
        byte_order_mark.chain(CLEAN.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let variants: [(&str, Vec<u8>); 14] = [
        ("byte order mark", format!("\u{feff}{CLEAN}").into()),
        ("CRLF", CLEAN.replace('\n', "\r\n").into()),
        ("UTF-16", utf16),
        ("comment in Latin-1", [b"# caf\xe9\n", CLEAN.as_bytes()].concat()),
        ("tab after the colon", CLEAN.replace("image: ", "image:\t").into()),
        ("port that YAML 1.1 reads as a number", CLEAN.replace("\"22:22\"", "22:22").into()),
        ("unquoted number", CLEAN.replace("\"1\"", "1").into()),
        ("quoted boolean", CLEAN.replace("true", "\"yes\"").into()),
        ("boolean of YAML 1.1", CLEAN.replace("true", "on").into()),
        ("other unit", CLEAN.replace("1g", "1024M").into()),
        (
            "keyword in upper case",
            CLEAN.replace("    tty", "    deploy: {mode: REPLICATED}\n    tty").into(),
        ),
        ("other duration", CLEAN.replace("1m30s", "90s").into()),
        ("comment and document end marker", format!("{CLEAN}  # end\n...\n").into()),
        ("empty document", format!("---\n{CLEAN}---\n").into()),
    ];
    for (name, text) in variants {
        let loaded = FakeSource::default().with_file("compose.yaml", text).load(DOCKER_STACK);
        let project = loaded.unwrap_or_else(|errors| panic!("{name}: {errors}"));
        assert_eq!(project.stack().services[0], expected, "{name}");
    }
    for (from, to, cause) in [
        ("    image", "\timage", "spaces instead of tabs"),
        ("image: ", "image:\u{a0}", "replace the non-breaking space"),
        ("services", "```yaml\nservices", "remove the lines with ```"),
        ("services", "name: Größe\nservices", "project name \"Größe\": use letters"),
        ("content: x", "content: caf\u{fffd}", "it is not valid UTF-8"),
        ("nginx:1", "Nginx:1", "services.web.image"),
    ] {
        let errors = FakeSource::new(&CLEAN.replace(from, to)).errors(DOCKER_STACK);
        assert!(errors.contains(cause), "{errors}");
    }
}

#[test]
fn env_files_as_people_save_them_have_the_same_result() {
    let source = |name: &str, bytes: &[u8]| {
        let keys = if name == ".env" { "environment: [A, B]" } else { "env_file: a.env" };
        FakeSource::new(&format!("services: {{a: {{image: x, {keys}}}}}")).with_file(name, bytes)
    };
    // A byte order mark; CRLF; CR; a byte order mark and a comment in Latin-1.
    let variants: [&[u8]; 4] = [
        b"\xef\xbb\xbfA=1\nB=2\n",
        b"A=1\r\nB=2\r\n",
        b"A=1\rB=2\r",
        b"\xef\xbb\xbf# caf\xe9\nA=1\nB=2",
    ];
    for name in [".env", "a.env"] {
        for target in [DOCKER_STACK, Target::Containers] {
            for bytes in variants {
                let project = source(name, bytes).load(target).unwrap();
                let spec = project.stack().services.remove(0);
                assert_eq!(spec.task.container.env, ["A=1", "B=2"], "{name} {bytes:?}");
            }
            let errors = source(name, b"A=1\nB=caf\xe9\n").errors(target);
            assert!(errors.contains("line 2: it is not valid UTF-8"), "{errors}");
        }
    }
}

#[test]
fn values_that_docker_compose_takes_are_read() {
    let spec = |keys: &str| {
        let text = format!("services: {{a: {{image: x, {keys}}}}}");
        let project = FakeSource::new(&text).load(Target::Containers).unwrap();
        let mut spec = project.container(&project.services[0], FIRST_REPLICA).spec;
        // Local containers ignore the restart policy of the task, so it may differ.
        std::sync::Arc::make_mut(&mut spec.task).restart_policy = Default::default();
        spec
    };
    for (keys, equivalent_keys) in [
        ("platform: ''", ""),
        ("cpus: 1, cpu_quota: -1", "cpus: 1"),
        // The unknown option `roz` is dropped.
        ("volumes: ['/a:/b:ro,roz']", "volumes: ['/a:/b:ro']"),
        ("volumes: ['./a:/b:roz']", "volumes: ['./a:/b']"),
        ("deploy: {restart_policy: {condition: unless-stopped}}", "restart: unless-stopped"),
        (
            "restart: always, deploy: {restart_policy: {condition: on-failure}}",
            "restart: on-failure",
        ),
        (
            "restart: unless-stopped, deploy: {restart_policy: {delay: 1s}}",
            "restart: unless-stopped",
        ),
    ] {
        assert_eq!(spec(keys), spec(equivalent_keys), "{keys}");
    }
}

#[test]
fn local_containers_mount_empty_files() {
    let text = "services: {a: {image: x, secrets: [s]}}\nsecrets: {s: {file: empty}}";
    let source = FakeSource::new(text).with_file("empty", "");
    let project = source.load(Target::Containers).unwrap();
    let container = project.container(&project.services[0], FIRST_REPLICA);
    assert_eq!(container.spec.task.container.mounts[0].source, "/app/empty");
    assert!(source.errors(DOCKER_STACK).contains("the content is empty"));
}

#[test]
fn objects_have_the_labels_of_docker_compose() {
    let text = "volumes: {data: }\n\
        services: {db: {image: x}, web: {image: x, depends_on: [db], volumes: ['data:/d']}}";
    let project = FakeSource::new(text).load(Target::Containers).unwrap();
    let web = &project.services[1];
    let mut container = project.container(web, FIRST_REPLICA);
    project.add_origin(web, &mut container);
    let spec = &container.spec.task.container;
    let (network, _is_external) = project.local_networks().remove(0);
    for (labels, name, expected) in [
        (&spec.labels, "project.config_files", "/app/compose.yaml"),
        (&spec.labels, "project.working_dir", "/app"),
        (&spec.labels, "depends_on", "db:service_started:false"),
        (&spec.mounts[0].volume.labels, "volume", "data"),
        (&network.labels, "network", "default"),
    ] {
        assert_eq!(labels[&format!("com.docker.compose.{name}")], expected);
    }
}

#[test]
fn keys_without_a_value_have_defaults() {
    let spec = first_service(
        "services: {Web: {image: x, environment: , ports: , deploy: , labels: }}\nvolumes:\n",
    );
    assert_eq!(spec.name, "app_Web");
    assert!(spec.task.container.env.is_empty());
}

#[test]
fn variables_of_the_user_take_precedence_over_env_files() {
    let text = "services: {a: {image: 'x:$TAG', env_file: a.env, \
        environment: [OWN, NONE, B=$COMPOSE_PROJECT_NAME]}}";
    let source = FakeSource::new(text)
        .with_file(".env", "TAG=file\nOWN=\"from file\"\n")
        .with_file("a.env", "C='quoted' # comment\nB=replaced\n")
        .with_variable("TAG", "user");
    for (target, quoted) in
        [(Target::Containers, "C=quoted"), (DOCKER_STACK, "C='quoted' # comment")]
    {
        let project = source.load(target).unwrap();
        let container = &project.stack().services[0].task.container;
        assert_eq!(container.image, "x:user");
        assert_eq!(container.env, ["B=app", quoted, "NONE", "OWN=from file"]);
    }
}

#[test]
fn local_containers_have_resolved_names_links_ports_mounts_and_secrets() {
    let text = "services: {db: {image: x, container_name: main}, \
        web: {image: x, ports: [127.0.0.1:80:80], links: [db:database], secrets: [a, b], \
        network_mode: 'service:db', volumes: [./src:/src:ro, data:/data]}}\n\
        volumes: {data: }\n\
        secrets: {a: {file: a.txt}, b: {content: hidden}}";
    let project = FakeSource::new(text).with_file("a.txt", "x").load(Target::Containers).unwrap();
    let web = &project.services[1];
    let container = project.container(web, FIRST_REPLICA + 1);
    assert_eq!(container.name, "app-web-2");
    assert_eq!(container.spec.network_mode.to_string(), "container:main");
    assert_eq!(container.spec.links, ["main:database"]);
    assert_eq!(container.spec.ports[0].mode, PublishMode::Host);
    let mounts = &container.spec.task.container.mounts;
    let sources = mounts.iter().map(|mount| (mount.source.as_str(), mount.bind.create_mountpoint));
    let expected = [("/app/src", true), ("app_data", false), ("/app/a.txt", false)];
    assert_eq!(sources.collect::<Vec<_>>(), expected);
    assert_eq!(container.files[0].path, "/run/secrets/b");
    let db = project.container(&project.services[0], FIRST_REPLICA);
    assert_eq!(db.spec.networks[0].network, "app_default");
}
