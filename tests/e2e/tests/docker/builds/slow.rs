//! All cases of `tests/builds`, and builds that need Compose or OpenSSH.

use harness::clients::Client;

use super::{recorded, run_in_image, start, write_dockerfile};

#[test]
fn recorded_builds_have_the_same_result() {
    let Some((lab, docker)) = start(&[Client::Buildx]) else { return };
    let entries = std::fs::read_dir(recorded::cases_directory()).unwrap().map(Result::unwrap);
    let cases = entries.filter(|entry| entry.path().is_dir());
    let names: Vec<_> = cases.map(|entry| entry.file_name().into_string().unwrap()).collect();
    assert!(names.len() > 100, "there are over 100 cases, but only these were found: {names:?}");
    let differences: Vec<_> =
        names.iter().flat_map(|name| recorded::differences(&docker, lab.node(0), name)).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn compose_builds_several_services_at_once() {
    // Compose requires a buildx that knows its own version, and only Debian's does.
    let Some((lab, docker)) = start(&[Client::DebianBuildx, Client::Compose]) else { return };
    write_dockerfile(&docker, "FROM busybox\nARG NAME\nCOPY f /\nRUN echo $NAME >> /f");
    let service = |name| format!("  {name}:\n    build: {{context: app, args: [NAME={name}]}}\n");
    let file = ["name: shop\nservices:\n".to_owned(), service("web"), service("db")].concat();
    std::fs::write(docker.dir().join("compose.yaml"), file).unwrap();
    docker.sh("echo text > app/f; docker compose build").unwrap();
    for name in ["web", "db"] {
        let content = run_in_image(lab.node(0), &format!("shop-{name}"), "cat /f");
        assert_eq!(content, format!("text\n{name}\n"));
    }
}

#[test]
fn steps_reach_the_ssh_agent_of_the_client() {
    let Some((_lab, docker)) = start(&[Client::Buildx]) else { return };
    if !harness::has_program("ssh-add") {
        return harness::missing("SSH agents need OpenSSH");
    }
    // The image has no `ssh-add`, so the step runs a copy of the host's from the context, through
    // the dynamic loader `ld-*`, which is copied with the libraries.
    let step =
        "--mount=type=ssh,required --mount=target=/c /c/ld-* --library-path /c /c/ssh-add -l";
    write_dockerfile(&docker, &format!("FROM busybox\nRUN {step}"));
    docker.sh("ssh-keygen -qt ed25519 -N '' -f key").unwrap();
    docker.sh("add=$(command -v ssh-add); cp $add $(ldd $add | grep -o '/[^ ]*') app").unwrap();
    let fingerprint = docker.sh("ssh-keygen -lf key | cut -d' ' -f2").unwrap();
    let hint_in_error = "--ssh default";
    crate::docker::images::refuses(&docker, "docker build app", hint_in_error);
    let output = docker.sh("docker build --ssh default=key app 2>&1").unwrap();
    assert!(output.contains(fingerprint.trim()), "{output}");
}
