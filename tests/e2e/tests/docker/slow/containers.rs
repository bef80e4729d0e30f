//! Containers with an older CLI, with compose, and with a client in a container.

use harness::clients::Client;
use harness::docker::Docker;

use crate::docker::containers::{check_container_commands, check_transcript, lab_with_box_image};

#[test]
fn docker_cli_28_uses_containers() {
    check_container_commands(Client::Cli28);
}

#[test]
fn compose_runs_three_services() {
    let Some(lab) = lab_with_box_image(&[]) else { return };
    let Some(docker) = Docker::with(lab.node(0), Client::Cli29, &[Client::Compose]) else { return };
    check_transcript(&docker, include_str!("../containers/compose.txt"));
}

/// Runs a script in the busybox image `box`, with the CLI and the socket. Returns its output.
fn in_container(docker: &Docker, flags: &str, script: &str) -> anyhow::Result<String> {
    let socket = "-v /run/swarm/docker.sock:/var/run/docker.sock";
    let cli = "-v $(which docker):/docker:ro";
    // The CLI needs those directories with libraries that the host has.
    let libraries = "$(for dir in /lib /lib64; do [ ! -e $dir ] || echo -v $dir:$dir:ro; done)";
    docker.sh(&format!("docker run --rm {flags} {socket} {cli} {libraries} box sh -ec '{script}'"))
}

const START_AND_REMOVE: &str =
    "/docker run -d --name inner box >/dev/null; /docker exec inner echo inside
    /docker rm -f inner; /docker run --rm box echo again";
const START_AND_REMOVE_OUTPUT: &str = "inside\ninner\nagain\n";
/// The user on the host that is root in remapped containers.
const REMAPPED_ROOT: &str = "300000000";

#[test]
fn client_in_a_container_starts_others() {
    let Some(lab) = lab_with_box_image(&[]) else { return };
    let docker = Docker::new(lab.node(0)).unwrap();
    let output = in_container(&docker, "", START_AND_REMOVE).unwrap();
    assert_eq!(output, START_AND_REMOVE_OUTPUT);
}

#[test]
fn client_in_a_remapped_container_needs_the_host_user_namespace() {
    let Some(lab) = lab_with_box_image(&["--userns-remap", &format!("{REMAPPED_ROOT}:65536")])
    else {
        return;
    };
    let docker = Docker::new(lab.node(0)).unwrap();
    let output = in_container(&docker, "--userns host", START_AND_REMOVE).unwrap();
    assert_eq!(output, START_AND_REMOVE_OUTPUT);
    // As in Docker, the root of a remapped container has no rights on the host. Either the mode of
    // the socket refuses it, or the daemon, which then names the user.
    let error = in_container(&docker, "", "/docker ps").unwrap_err().to_string();
    assert!(error.contains("permission denied") || error.contains(REMAPPED_ROOT), "{error}");
}
