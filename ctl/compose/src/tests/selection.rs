//! The files, profiles and names that directories and variables select.

use super::*;

/// The images of all services, which show the files that were read. `files` are the values of `-f`.
fn images(source: &FakeSource, target: Target, files: &[&str]) -> String {
    let project = source.load_files(target, files).unwrap();
    let images: Vec<&str> = project.services.iter().map(crate::Service::image).collect();
    images.join(" ")
}

/// `dotenv` is the content of `.env`. The image in `sub/x.yaml` shows the values of `V` and `W`.
fn application(dotenv: &str) -> FakeSource {
    FakeSource::new("services: {a: {image: base}, b: {image: backup, profiles: [nightly]}}")
        .with_file("production.yaml", "services: {a: {image: production}}")
        .with_file("sub/x.yaml", "services: {a: {image: $V-$W}}")
        .with_file("sub/.env", "V=sub\nW=sub\n")
        .with_file(".env", dotenv)
}

#[test]
fn dotenv_selects_files_and_profiles_unless_they_are_overridden() {
    let both_set = "COMPOSE_FILE=compose.yaml:production.yaml\nCOMPOSE_PROFILES=a, nightly\n";
    let custom_separator = "COMPOSE_PATH_SEPARATOR=;\nCOMPOSE_FILE=compose.yaml;production.yaml";
    for (dotenv, expected) in [
        (both_set, "production backup"),
        // A file from Windows, with a byte order mark and CR LF.
        ("\u{feff}COMPOSE_FILE=production.yaml\r\n", "production"),
        (custom_separator, "production"),
        // `V` comes from the `.env` that selects the file, and `W` from the one next to the file.
        ("COMPOSE_FILE=sub/x.yaml\nV=top", "top-sub"),
        ("COMPOSE_FILE=\n", "base"),
    ] {
        assert_eq!(images(&application(dotenv), Target::Containers, &[]), expected, "{dotenv}");
    }
    // A stack ignores `COMPOSE_FILE` and `COMPOSE_PROFILES`. `-f` and the environment win.
    let source = application(both_set);
    assert_eq!(images(&source, DOCKER_STACK, &[]), "base");
    assert_eq!(images(&source, Target::Containers, &["compose.yaml"]), "base backup");
    let source =
        source.with_variable("COMPOSE_FILE", "compose.yaml").with_variable("COMPOSE_PROFILES", "");
    assert_eq!(images(&source, Target::Containers, &[]), "base");
    let errors = application("COMPOSE_FILE=gone.yaml").errors(Target::Containers);
    assert!(errors.contains("gone.yaml"), "{errors}");
}

#[test]
fn override_file_has_any_of_four_names() {
    let mut source = FakeSource::new("services: {a: {image: base}}");
    // Each one takes precedence over those before it.
    for name in [
        "docker-compose.override.yaml",
        "docker-compose.override.yml",
        "compose.override.yaml",
        "compose.override.yml",
    ] {
        source = source.with_file(name, format!("services: {{a: {{image: {name}}}}}"));
        assert_eq!(images(&source, Target::Containers, &[]), name);
    }
}

#[test]
fn user_selects_env_files_and_the_project_directory() {
    let source =
        application("V=top\nW=top").with_file("1.env", "V=1\nW=1").with_file("2.env", "W=2");
    for (env_files, directory, image, project_name) in [
        (vec![], None, "sub-sub", "sub"),
        (vec!["1.env", "2.env"], None, "1-2", "sub"),
        // This path is normalized to `/app`, which gives the project its name.
        (vec![], Some("sub/.."), "top-top", "app"),
    ] {
        let input = Input {
            files: vec!["sub/x.yaml".to_owned()],
            project_directory: directory.map(PathBuf::from),
            env_files: env_files.into_iter().map(str::to_owned).collect(),
            ..default_input(Target::Containers)
        };
        let project = load(&input, &source).unwrap();
        assert_eq!((project.services[0].image(), &*project.name), (image, project_name));
    }
}

#[test]
fn skips_contents_tolerates_missing_env_files_and_secrets() {
    let text =
        "services: {a: {image: x, env_file: gone, secrets: [s]}}\nsecrets: {s: {file: gone}}";
    let source = FakeSource::new(text);
    // Commands that create no containers, such as `compose down`, set this option.
    let input = Input { skips_contents: true, ..default_input(Target::Containers) };
    assert!(load(&input, &source).is_ok());
    let Errors(errors) = source.load(Target::Containers).unwrap_err();
    assert_eq!(errors.len(), 2, "without the option, both missing files are errors");
}
