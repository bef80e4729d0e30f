//! Other spellings of a file have the same result, or an error that names the cause.

use types::network::PublishMode;

use super::*;

const CLEAN: &str = "services:\n  web:\n    image: nginx:1\n    ports:\n      - \"22:22\"\n    environment:\n      \
    A: \"1\"\n    tty: true\n    shm_size: 1g\n    stop_grace_period: 1m30s\n    secrets:\n      - {source: s, mode: 0440}\n\
    secrets:\n  s: {content: x}\n";

#[test]
fn files_as_people_save_them_have_the_same_result() {
    let expected = service(CLEAN);
    let utf16: Vec<u8> = std::iter::once(0xfeff)
        .chain(CLEAN.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    let variants: [(&str, Vec<u8>); 13] = [
        ("byte order mark", format!("\u{feff}{CLEAN}").into()),
        ("CRLF", CLEAN.replace('\n', "\r\n").into()),
        ("UTF-16", utf16),
        (
            "tab after the indentation",
            CLEAN.replace("image: ", "image:\t").into(),
        ),
        (
            "port that YAML 1.1 reads as a number",
            CLEAN.replace("\"22:22\"", "22:22").into(),
        ),
        ("unquoted number", CLEAN.replace("\"1\"", "1").into()),
        ("quoted boolean", CLEAN.replace("true", "\"yes\"").into()),
        ("boolean of YAML 1.1", CLEAN.replace("true", "on").into()),
        ("other unit", CLEAN.replace("1g", "1024M").into()),
        (
            "keyword in upper case",
            CLEAN
                .replace("    tty", "    deploy: {mode: REPLICATED}\n    tty")
                .into(),
        ),
        ("other duration", CLEAN.replace("1m30s", "90s").into()),
        (
            "comment and end at the end",
            format!("{CLEAN}  # end\n...\n").into(),
        ),
        ("empty document", format!("---\n{CLEAN}---\n").into()),
    ];
    for (name, text) in variants {
        let project = Machine::default()
            .file("compose.yaml", text)
            .load(Dialect::Stack);
        let project = project.unwrap_or_else(|errors| panic!("{name}: {errors}"));
        assert_eq!(project.stack().services[0], expected, "{name}");
    }
    for (from, to, cause) in [
        ("0440", "440", "write 0440"),
        ("    image", "\timage", "spaces instead of tabs"),
        ("image: ", "image:\u{a0}", "replace the non-breaking space"),
        ("services", "```yaml\nservices", "remove the lines with ```"),
        (
            "services",
            "name: Größe\nservices",
            "project name \"Größe\": use letters",
        ),
        ("nginx:1", "Nginx:1", "services.web.image"),
    ] {
        let errors = Machine::new(&CLEAN.replace(from, to)).errors(Dialect::Stack);
        assert!(errors.contains(cause), "{errors}");
    }
}

#[test]
fn keys_without_a_value_have_defaults() {
    let spec = service(
        "services:\n  Web:\n    image: x\n    environment:\n    ports:\n    deploy:\n    labels:\nvolumes:\n",
    );
    assert_eq!(spec.name, "app_Web");
    assert!(spec.task.container.env.is_empty());
}

#[test]
fn variables_of_the_user_take_precedence_over_env_files() {
    let text = "services:\n  a:\n    image: x:$TAG\n    environment: [OWN, NONE, B=$COMPOSE_PROJECT_NAME]\n    env_file: a.env\n";
    let machine = Machine::new(text)
        .file(".env", "TAG=file\nOWN=\"from file\"\n")
        .file("a.env", "C='quoted' # comment\nB=replaced\n")
        .variable("TAG", "user");
    for (dialect, quoted) in [
        (Dialect::Compose, "C=quoted"),
        (Dialect::Stack, "C='quoted' # comment"),
    ] {
        let project = machine.load(dialect).unwrap();
        let container = &project.stack().services[0].task.container;
        assert_eq!(container.image, "x:user");
        assert_eq!(container.env, ["B=app", quoted, "NONE", "OWN=from file"]);
    }
}

#[test]
fn local_containers_publish_ports_on_their_host() {
    let text = "services:\n  db: {image: x, container_name: main}\n  web:\n    image: x\n    ports: [127.0.0.1:80:80]\n    \
        links: [db:database]\n    network_mode: service:db\n    volumes: [./src:/src:ro, data:/data]\n    secrets: [a, b]\n\
        volumes: {data: }\nsecrets:\n  a: {file: a.txt}\n  b: {content: hidden}\n";
    let project = Machine::new(text)
        .file("a.txt", "x")
        .load(Dialect::Compose)
        .unwrap();
    let web = &project.services[1];
    let container = project.container(web, 2);
    assert_eq!(container.name, "app-web-2");
    assert_eq!(container.spec.network_mode.to_string(), "container:main");
    assert_eq!(container.spec.links, ["main:database"]);
    assert_eq!(container.spec.ports[0].mode, PublishMode::Host);
    let mounts = &container.spec.task.container.mounts;
    let sources = mounts
        .iter()
        .map(|mount| (mount.source.as_str(), mount.bind.create_mountpoint));
    let expected = [
        ("/app/src", true),
        ("app_data", false),
        ("/app/a.txt", false),
    ];
    assert_eq!(sources.collect::<Vec<_>>(), expected);
    assert_eq!(container.files[0].path, "/run/secrets/b");
    assert!(project.container(&project.services[0], 1).spec.networks[0].network == "app_default");
}
