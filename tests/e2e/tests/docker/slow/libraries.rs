//! Programs that use Ansible, docker-py, Testcontainers, dockerode and bollard.

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::clients::{self, Client};
use harness::docker::Docker;
use harness::{HostOptions, missing, run};

/// The directory with the programs that use the libraries, relative to this crate.
const PROGRAMS_DIR: &str = "tests/docker/slow/programs";

fn crate_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Runs a program against a new swarm. The program checks the answers itself, and prints `done`.
fn run_in_swarm(program: &Path, prepare: impl FnOnce(&mut Command)) {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let Some(docker) = Docker::new(lab.node(0)) else { return };
    let mut command = docker.program(program);
    prepare(&mut command);
    assert_eq!(run(&mut command).unwrap(), "done\n");
}

/// The path of the real interpreter. `python3` can be a wrapper that needs the user's environment.
fn python() -> PathBuf {
    let path = run(Command::new("python3").args(["-c", "import sys; print(sys.executable)"]));
    path.unwrap().trim().into()
}

/// Runs a Python script with these libraries. If one is missing, `install` reports a skipped test.
fn run_script(name: &str, libraries: &[Client]) {
    let installed: Option<Vec<_>> = libraries.iter().map(|library| library.install()).collect();
    let Some(paths) = installed else { return };
    run_in_swarm(&python(), |command| {
        command.env("PYTHONPATH", std::env::join_paths(paths).unwrap());
        command.arg(crate_path(PROGRAMS_DIR).join(name));
    });
}

#[test]
fn docker_py_manages_services() {
    run_script("docker_py.py", &[Client::DockerPy]);
}

/// The script creates a container from the inspection of another, as Watchtower and Portainer do.
#[test]
fn replaced_container_has_an_equal_inspection() {
    run_script("replace.py", &[Client::DockerPy]);
}

#[test]
fn second_run_of_ansible_changes_nothing() {
    run_script("play_twice.py", &[Client::Ansible, Client::DockerPy]);
}

#[test]
fn testcontainers_connects_containers_and_copies_files() {
    run_script("two_containers.py", &[Client::DockerPy, Client::Testcontainers]);
}

#[test]
fn dockerode_manages_services() {
    let Some(library) = Client::Dockerode.install() else { return };
    run_in_swarm(Path::new("node"), |command| {
        let script = crate_path(PROGRAMS_DIR).join("dockerode.js");
        command.env("NODE_PATH", library).arg(script);
    });
}

#[test]
fn bollard_decodes_services() {
    let cargo = |words: &str| {
        let mut command = Command::new(env!("CARGO"));
        command.current_dir(crate_path("bollard")).args(words.split(' '));
        command
    };
    if let Err(error) = run(&mut cargo("fetch --locked")) {
        return missing(&format!("cannot download bollard: {error:#}"));
    }
    // The client is a crate outside of the workspace, which is built next to the other clients.
    let install_dir = clients::directory().unwrap().join("bollard");
    let mut install = cargo("install --locked --debug --force --path . --root");
    run(install.arg(&install_dir).arg("--target-dir").arg(&install_dir)).unwrap();
    run_in_swarm(&install_dir.join("bin/bollard-client"), |_| ());
}
