//! The files, profiles and names that directories and variables select.

use super::*;

/// The images of all services, which show the files that were read. `files` are the values of `-f`.
fn images(machine: &Machine, dialect: Dialect, files: &[&str]) -> String {
    let project = machine.load_files(dialect, files).unwrap();
    let images: Vec<&str> = project.services.iter().map(crate::Service::image).collect();
    images.join(" ")
}

/// `env` is the content of `.env`. The image in `sub/x.yaml` shows the values of `V` and `W`.
fn application(env: &str) -> Machine {
    Machine::new("services: {a: {image: base}, b: {image: backup, profiles: [nightly]}}")
        .file("production.yaml", "services: {a: {image: production}}")
        .file("sub/x.yaml", "services: {a: {image: $V-$W}}")
        .file("sub/.env", "V=sub\nW=sub\n")
        .file(".env", env)
}

#[test]
fn env_file_selects_files_and_profiles() {
    let both_set = "COMPOSE_FILE=compose.yaml:production.yaml\nCOMPOSE_PROFILES=a, nightly\n";
    let custom_separator = "COMPOSE_PATH_SEPARATOR=;\nCOMPOSE_FILE=compose.yaml;production.yaml";
    for (env, expected) in [
        (both_set, "production backup"),
        ("\u{feff}COMPOSE_FILE=production.yaml\r\n", "production"),
        (custom_separator, "production"),
        // `V` comes from the `.env` that selects the file, and `W` from the one next to the file.
        ("COMPOSE_FILE=sub/x.yaml\nV=top", "top-sub"),
        ("COMPOSE_FILE=\n", "base"),
    ] {
        assert_eq!(images(&application(env), Dialect::Compose, &[]), expected, "{env}");
    }
    // A stack ignores both variables. Explicit files and the environment take precedence.
    let machine = application(both_set);
    assert_eq!(images(&machine, Dialect::Stack, &[]), "base");
    assert_eq!(images(&machine, Dialect::Compose, &["compose.yaml"]), "base backup");
    let machine = machine.variable("COMPOSE_FILE", "compose.yaml").variable("COMPOSE_PROFILES", "");
    assert_eq!(images(&machine, Dialect::Compose, &[]), "base");
    let errors = application("COMPOSE_FILE=gone.yaml").errors(Dialect::Compose);
    assert!(errors.contains("gone.yaml"), "{errors}");
}

#[test]
fn override_file_has_any_of_four_names() {
    let mut machine = Machine::new("services: {a: {image: base}}");
    // Each one takes precedence over those before it.
    for name in [
        "docker-compose.override.yaml",
        "docker-compose.override.yml",
        "compose.override.yaml",
        "compose.override.yml",
    ] {
        machine = machine.file(name, format!("services: {{a: {{image: {name}}}}}"));
        assert_eq!(images(&machine, Dialect::Compose, &[]), name);
    }
}

#[test]
fn user_selects_env_files_and_the_project_directory() {
    let machine = application("V=top\nW=top").file("1.env", "V=1\nW=1").file("2.env", "W=2");
    for (env_files, directory, image, project_name) in [
        (vec![], None, "sub-sub", "sub"),
        (vec!["1.env", "2.env"], None, "1-2", "sub"),
        (vec![], Some("sub/.."), "top-top", "app"),
    ] {
        let input = Input {
            files: vec!["sub/x.yaml".to_owned()],
            directory: "/app".into(),
            project_directory: directory.map(PathBuf::from),
            env_files: env_files.into_iter().map(str::to_owned).collect(),
            dialect: Dialect::Compose,
            ..Input::default()
        };
        let project = load(&input, &machine).unwrap();
        assert_eq!((project.services[0].image(), &*project.name), (image, project_name));
    }
}

#[test]
fn only_new_containers_need_contents() {
    let text =
        "services: {a: {image: x, env_file: gone, secrets: [s]}}\nsecrets: {s: {file: gone}}";
    let machine = Machine::new(text);
    let input = Input {
        directory: "/app".into(),
        dialect: Dialect::Compose,
        skips_contents: true,
        ..Input::default()
    };
    assert!(load(&input, &machine).is_ok());
    // Otherwise, the missing environment file and the missing secret are both errors.
    assert_eq!(machine.load(Dialect::Compose).unwrap_err().0.len(), 2);
}
