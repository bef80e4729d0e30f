//! The docker CLI runs containers, and reaches those of other nodes.

use harness::cgroup::{Controller, has_controllers};
use harness::clients::Client;
use harness::docker::Docker;
use harness::image::ImageRecipe;
use harness::{Lab, TIMEOUT, has_containers};

/// Starts each script: it merges the errors into the output, and defines `until_true COMMAND`,
/// which waits for the success of a command.
const PRELUDE: &str =
    "exec 2>&1; until_true() { until eval \"$1\" >/dev/null 2>&1; do sleep 0.1; done; }";

struct Case {
    script: String,
    expected: String,
}

/// Each script begins with `$ `, continues in lines with `> `, and is followed by its expected
/// output. Empty lines and those that start with `#` are skipped.
fn parse_transcript(transcript: &str) -> Vec<Case> {
    let mut cases = vec![];
    for line in transcript.lines().filter(|line| !(line.is_empty() || line.starts_with('#'))) {
        if let Some(first_line) = line.strip_prefix("$ ") {
            cases.push(Case { script: first_line.to_owned(), expected: String::new() });
            continue;
        }
        let case = cases.last_mut().expect("a transcript starts with a script");
        match line.strip_prefix("> ") {
            Some(next_line) => case.script.extend(["\n", next_line]),
            None => case.expected.extend([line, "\n"]),
        }
    }
    cases
}

/// Runs the scripts of a transcript, and asserts that each prints its expected output.
pub(crate) fn check_transcript(docker: &Docker, transcript: &str) {
    let mut failures = vec![];
    for Case { script, expected } in parse_transcript(transcript) {
        let mut command = docker.program("timeout");
        command.arg(TIMEOUT.as_secs().to_string());
        let output = command.args(["sh", "-c", &format!("{PRELUDE}\n{script}")]).output().unwrap();
        // Terminals end their lines with `\r\n`.
        let actual = String::from_utf8_lossy(&output.stdout).replace('\r', "");
        let status = output.status;
        if actual.trim_end() != expected.trim_end() {
            failures.push(format!("$ {script}\n{actual}-- {status}, instead of:\n{expected}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Creates a lab whose daemons have these arguments, if this machine can run containers.
pub(crate) fn lab_for_containers(daemon_args: &[&str]) -> Option<Lab> {
    if has_containers() { harness::lab_with(daemon_args) } else { None }
}

/// Starts one node without a swarm. Its image `box` is `busybox:1` with applets linked in `/bin`.
pub(crate) fn lab_with_box_image(daemon_args: &[&str]) -> Option<Lab> {
    let mut lab = lab_for_containers(daemon_args)?;
    lab.add_node().unwrap();
    lab.node(0).start_daemon().unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let create = "docker run --name seed busybox:1 /bin/busybox --install -s /bin
        docker commit --change 'CMD [\"sleep\", \"1000\"]' --change 'LABEL kind=box' seed box
        docker rm seed";
    Docker::new(lab.node(0))?.sh(create).unwrap();
    Some(lab)
}

/// Checks the transcripts of container commands and terminals with this version of the CLI.
pub(crate) fn check_container_commands(cli: Client) {
    let Some(lab) = lab_with_box_image(&[]) else { return };
    let plugins = [];
    let Some(docker) = Docker::with(lab.node(0), cli, &plugins) else { return };
    check_transcript(&docker, include_str!("containers/commands.txt"));
    check_transcript(&docker, include_str!("containers/terminals.txt"));
}

#[test]
fn docker_cli_uses_containers() {
    if !has_controllers(&[Controller::Cpu, Controller::Memory]) {
        return;
    }
    check_container_commands(Client::Cli29);
}

#[test]
fn docker_cli_reaches_the_tasks_of_other_nodes() {
    if !has_controllers(&[Controller::Pids]) {
        return;
    }
    let Some(mut lab) = lab_for_containers(&[]) else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let Some(manager) = Docker::new(lab.node(0)) else { return };
    let Some(worker) = Docker::new(lab.node(1)) else { return };
    // In the transcript, `WORKER` stands for the address of the worker's Docker socket.
    let transcript = include_str!("containers/tasks.txt");
    check_transcript(&manager, &transcript.replace("WORKER", &worker.host()));
}
