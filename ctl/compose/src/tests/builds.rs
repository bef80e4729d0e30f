//! Builds that need the images of other services.

use super::{DOCKER_STACK, FakeSource};

/// Concatenates the names of the services that are built before `a`. Each of `needs` is a service
/// with its `additional_contexts`. The service `plain` has an image and no build.
fn bases(needs: &[(&str, &str)]) -> Result<String, String> {
    let mut text = "services:\n  plain: {image: a}\n".to_owned();
    for (name, contexts) in needs {
        text += &format!("  {name}: {{build: {{additional_contexts: [{contexts}]}}}}\n");
    }
    let project = FakeSource::new(&text).load(DOCKER_STACK).unwrap();
    let service_a = project.services.iter().find(|service| service.name == "a");
    let bases = project.build_bases(service_a.unwrap())?;
    Ok(bases.iter().map(|base| base.name.as_str()).collect())
}

#[test]
fn each_base_is_built_once_and_before_its_users() {
    let needs = [("a", "'x=service:b', 'y=service:c'"), ("b", "'x=service:c'"), ("c", "'x=files'")];
    assert_eq!(bases(&needs).as_deref(), Ok("cb"));
}

#[test]
fn error_names_the_base_that_cannot_be_built() {
    for (contexts, problem) in [
        ("'x=service:none'", "\"none\" does not exist"),
        ("'x=service:plain'", "\"plain\" has no section build"),
        ("'x=service:a'", "\"a\" needs this image itself"),
    ] {
        let error = bases(&[("a", "'x=service:b'"), ("b", contexts)]).unwrap_err();
        assert!(error.starts_with("services.b.build") && error.contains(problem), "{error}");
    }
}
