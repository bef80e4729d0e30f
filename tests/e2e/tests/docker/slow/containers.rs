//! Containers with an older CLI, with compose, and with a client in a container.

use harness::clients::Client;
use harness::docker::Docker;

use crate::docker::containers::{check_transcript, machine, use_containers};

#[test]
fn docker_cli_28_uses_containers() {
    use_containers(Client::Cli28);
}

#[test]
fn compose_runs_three_services() {
    let Some(lab) = machine(&[]) else { return };
    if let Some(docker) = Docker::with(lab.node(0), Client::Cli29, &[Client::Compose]) {
        check_transcript(&docker, include_str!("../containers/compose.txt"));
    }
}

/// Runs a script in a container with the CLI and the socket, and returns its output.
fn in_container(docker: &Docker, flags: &str, script: &str) -> anyhow::Result<String> {
    // The CLI needs the libraries of the host.
    docker.sh(&format!(
        "docker run --rm {flags} -v /run/swarm/docker.sock:/var/run/docker.sock -v $(which docker):/docker:ro \
         $(for dir in /lib /lib64; do [ ! -e $dir ] || echo -v $dir:$dir:ro; done) box sh -ec '{script}'"
    ))
}

/// Prints `inside`, the name `inner` of the removed container, and `again`.
const START_AND_REMOVE: &str =
    "/docker run -d --name inner box >/dev/null; /docker exec inner echo inside
    /docker rm -f inner; /docker run --rm box echo again";

#[test]
fn client_in_a_container_starts_others() {
    let Some(lab) = machine(&[]) else { return };
    let docker = Docker::new(lab.node(0)).unwrap();
    let output = in_container(&docker, "", START_AND_REMOVE).unwrap();
    assert_eq!(output, "inside\ninner\nagain\n");
}

#[test]
fn client_in_a_remapped_container_needs_the_users_of_the_host() {
    let Some(lab) = machine(&["--userns-remap", "300000000:65536"]) else { return };
    let docker = Docker::new(lab.node(0)).unwrap();
    let output = in_container(&docker, "--userns host", START_AND_REMOVE).unwrap();
    assert_eq!(output, "inside\ninner\nagain\n");
    // As in Docker, the root of a remapped container (user 300000000) has no rights on the host.
    let error = in_container(&docker, "", "/docker ps").unwrap_err().to_string();
    assert!(error.contains("permission denied") || error.contains("300000000"), "{error}");
}
