//! The docker CLI runs containers, and reaches those of other nodes.

use harness::clients::Client;
use harness::docker::Docker;
use harness::image::ImageRecipe;
use harness::{Lab, TIMEOUT, has_containers};

/// Runs the scripts of a transcript. Each begins with `$ `, continues in lines with `> `, and is
/// followed by its expected output. In a script, `until_true COMMAND` waits for its success.
pub(crate) fn check_transcript(docker: &Docker, transcript: &str) {
    let prelude =
        "exec 2>&1; until_true() { until eval \"$1\" >/dev/null 2>&1; do sleep 0.1; done; }";
    let lines = transcript.lines().filter(|line| !(line.is_empty() || line.starts_with('#')));
    // Each script with its expected output.
    let mut cases: Vec<(String, String)> = vec![];
    for line in lines {
        match (line.split_at_checked(2), cases.last_mut()) {
            (Some(("$ ", first)), _) => cases.push((first.to_owned(), String::new())),
            (Some(("> ", next)), Some((script, _))) => *script += &format!("\n{next}"),
            (_, Some((_, expected))) => *expected += &format!("{line}\n"),
            (_, None) => panic!("output before the first script: {line}"),
        }
    }
    let mut failures = vec![];
    for (script, expected) in cases {
        let mut command = docker.program("timeout");
        command.arg(TIMEOUT.as_secs().to_string());
        let output = command.args(["sh", "-c", &format!("{prelude}\n{script}")]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).replace('\r', "");
        if text.trim_end() != expected.trim_end() {
            failures
                .push(format!("$ {script}\n{text}-- {}, instead of:\n{expected}", output.status));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A node without a swarm, with the image `box`, which has all programs of `busybox:1`.
pub(crate) fn machine(daemon_args: &[&str]) -> Option<Lab> {
    let mut lab = has_containers().then(|| harness::lab_with(daemon_args))??;
    lab.add_node().unwrap();
    lab.node(0).start_daemon().unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let create = "docker run --name box busybox:1 /bin/busybox --install -s /bin
        docker commit --change 'CMD [\"sleep\", \"1000\"]' --change 'LABEL kind=box' box box
        docker rm box";
    Docker::new(lab.node(0))?.sh(create).unwrap();
    Some(lab)
}

/// Checks the transcripts of container commands and terminals with this version of the CLI.
pub(crate) fn use_containers(cli: Client) {
    let Some(lab) = machine(&[]) else { return };
    if let Some(docker) = Docker::with(lab.node(0), cli, &[]) {
        check_transcript(&docker, include_str!("containers/commands.txt"));
        check_transcript(&docker, include_str!("containers/terminals.txt"));
    }
}

#[test]
fn docker_cli_uses_containers() {
    use_containers(Client::Cli29);
}

#[test]
fn docker_cli_reaches_the_tasks_of_other_nodes() {
    let Some(mut lab) = has_containers().then(harness::lab).flatten() else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let (Some(manager), Some(worker)) = (Docker::new(lab.node(0)), Docker::new(lab.node(1))) else {
        return;
    };
    let transcript = include_str!("containers/tasks.txt");
    check_transcript(&manager, &transcript.replace("WORKER", &worker.host()));
}
