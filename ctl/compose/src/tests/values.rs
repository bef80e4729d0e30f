//! A value arrives as it is written, or the files are refused.

use super::*;
use crate::Deployed;

fn service(keys: &str) -> FakeSource {
    FakeSource::new(&format!("services: {{a: {{image: x, {keys}}}, b: {{image: x}}}}"))
}

#[test]
fn environment_file_that_would_lose_a_dollar_is_refused() {
    let lossy = "A=\"two\nlines\"\n# comment\nP=ab$cdef$ghi\nQ=\"${cdef}\"\n";
    let correct = "A=1\nB=$A\nC='$cdef'\nD=${cdef:-}\nE=\"\\$cdef\"\nF=$$cdef\nG=a$1$\n";
    let plain = "services: {a: {image: x}}";
    let with_file = "services: {a: {image: x, env_file: x.env}, b: {image: x, env_file: x.env}}";
    let including = "include: [{path: sub.yaml, env_file: x.env}]";
    for (compose, file, env_files) in [
        (plain, ".env", vec![]),
        (plain, "x.env", vec!["x.env".to_owned()]),
        (with_file, "x.env", vec![]),
        (including, "x.env", vec![]),
    ] {
        let source = |text: &str| {
            FakeSource::new(compose).with_file("sub.yaml", plain).with_file(file, text)
        };
        for target in [Target::Containers, COMPOSE_STACK] {
            let input = Input { env_files: env_files.clone(), ..default_input(target) };
            let text = load(&input, &source(lossy)).unwrap_err().to_string();
            assert_eq!(text.lines().count(), 2, "{compose}: {text}");
            for part in [&format!("{file}:4:1: P: "), &format!("{file}:5:1: Q: "), "single quotes"]
            {
                assert!(text.contains(part), "{compose}: {text}");
            }
            assert!(!text.contains("cdef"), "{text}");
            assert_eq!(load(&input, &source(correct)).unwrap().warnings, [], "{compose}");
            // A command such as `compose down` still works.
            load(&Input { skips_contents: true, ..input }, &source(lossy)).unwrap();
        }
    }
    // Docker's rules interpolate `.env`, but keep each `$` of an `env_file`.
    for (compose, file, is_lost) in [(plain, ".env", true), (with_file, "x.env", false)] {
        let loaded = FakeSource::new(compose).with_file(file, "P=a$b").load(DOCKER_STACK);
        assert_eq!(loaded.is_err(), is_lost, "{file}");
    }
}

#[test]
fn keys_that_would_lose_their_meaning_are_refused() {
    for (target, keys, expected) in [
        (COMPOSE_STACK, "environment: {P: ab$cdef}", "write $$"),
        (Target::Containers, "labels: {users: 'a:$2y$05$cdef'}", "write $$"),
        (COMPOSE_STACK, "command: migrate && serve", "sh -c"),
        (DOCKER_STACK, "network_mode: 'service:b'", "bypass the other service"),
        (DOCKER_STACK, "network_mode: 'container:c'", "--ignore network_mode"),
    ] {
        let text = service(keys).errors(target);
        assert!(text.contains(expected) && !text.contains("cdef"), "{keys}: {text}");
    }
    service("environment: {A: 'a${B}', C: $D, E: 'a$$b'}").load(COMPOSE_STACK).unwrap();
}

#[test]
fn variable_that_had_a_value_in_the_last_deployment_must_be_set() {
    let after = |variables, source: &FakeSource| {
        let deployed = Deployed { variables, ..Deployed::default() };
        load(&Input { deployed, ..default_input(COMPOSE_STACK) }, source)
    };
    for (keys, is_refused) in [
        ("environment: {P: '${P}'}", true),
        ("environment: [P]", true),
        ("command: [a, $P]", true),
        ("environment: {P: '${P:-}'}", false),
        ("environment: {P: '${P}'}, profiles: [tools]", false),
    ] {
        let first = service(keys).with_file(".env", "P=hunter2").load(COMPOSE_STACK).unwrap();
        match after(first.variables.clone(), &service(keys)) {
            Err(errors) => assert!(is_refused && errors.to_string().contains("${P:-}"), "{errors}"),
            Ok(second) => {
                assert!(!is_refused, "{keys}");
                assert_eq!(second.variables == first.variables, keys.contains("profiles"));
            }
        }
        let emptied = after(first.variables, &service(keys).with_variable("P", "")).unwrap();
        after(emptied.variables, &service(keys)).unwrap();
    }
}
