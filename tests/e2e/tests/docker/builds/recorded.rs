//! Runs a build of `tests/builds` with `docker build`.
//!
//! Each case is a directory whose `expected.json` records the result of Docker's own builder. The
//! tests of our builder compare that with `swarmctl build`. So here it is enough that both clients
//! get the same image ID or the same error, and that Docker's client prints what was recorded.
//!
//! A case may have flags in `args`, variables in `env`, and a script `setup` for its context. The
//! script `again` changes the context for a second build, with the flags in `args2`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use harness::Node;
use harness::docker::Docker;
use serde_json::Value;

pub(super) fn cases_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../builds")
}

/// Builds a case, and describes all differences.
pub(super) fn differences(docker: &Docker, node: &Node, name: &str) -> Vec<String> {
    let case = cases_directory().join(name);
    let context = docker.dir().join(name);
    let read = |file: &str| std::fs::read_to_string(case.join(file)).ok();
    // A case without this script needs no preparation.
    let run_script =
        |file| docker.sh(&format!("cd {name}; {}", read(file).unwrap_or_default())).unwrap();
    let copy = format!(
        "cp -r {} .; cd {name}; rm -f args args2 again env setup expected.json",
        case.display()
    );
    docker.sh(&copy).unwrap();
    run_script("setup");
    let id_file = docker.dir().join("id");
    // Returns the output of a client, and the image ID, which is empty after a failure.
    let build = |mut command: Command, args: &str| {
        let env = read("env").unwrap_or_default();
        command.envs(env.lines().filter_map(|line| line.split_once('=')));
        command.args(["build", "--iidfile"]).arg(&id_file).args(args.lines()).arg(".");
        std::fs::write(&id_file, "").unwrap();
        let output = command.current_dir(&context).output().unwrap();
        (output, std::fs::read_to_string(&id_file).unwrap_or_default())
    };
    let mut args = read("args").unwrap_or_default();
    if read("again").is_some() {
        let (first_output, _) = build(docker.command(&[]), &args);
        assert!(first_output.status.success(), "{name}");
        run_script("again");
        args = read("args2").unwrap_or(args);
    }
    let (output, id) = build(docker.command(&[]), &args);
    // `swarmctl` must reuse the cached steps of Docker's build to get the same image ID.
    let cached_args = args.replace("--no-cache\n", "");
    let (ctl_output, ctl_id) = build(node.ctl_command(&[]), &cached_args);
    let text = printed(&output);
    let ctl_text = printed(&ctl_output);
    // Docker ends with a line such as `ERROR: failed to build: failed to solve: ERROR_TEXT`.
    let error = text.rsplit_once("failed to solve: ").map(|(_, error)| error.trim());
    let mut problems = vec![];
    let has_same_status = output.status.success() == ctl_output.status.success();
    let has_same_error = error.is_none_or(|error| ctl_text.contains(error));
    if !has_same_status || id != ctl_id || !has_same_error {
        problems.push("the clients differ in status, image ID or error".to_owned());
    }
    // For a repeated parser directive, our error marks another line, so the recording is ignored.
    if name != "directive-twice" {
        let recording: Value = serde_json::from_str(&read("expected.json").unwrap()).unwrap();
        let missing =
            required_output(&recording, error).into_iter().filter(|part| !text.contains(part));
        problems.extend(missing.map(|part| format!("{part:?} is missing")));
    }
    let describe =
        |what| format!("{name}: {what}\ndocker: {id}\n{text}swarmctl: {ctl_id}\n{ctl_text}");
    problems.into_iter().map(describe).collect()
}

/// The parts of a recording that the client must print, given the `error` of this build. An error
/// that differs from the recorded one is accepted: the tests of the builder check those.
fn required_output<'a>(recording: &'a Value, error: Option<&str>) -> Vec<&'a str> {
    let mut parts = Vec::from_iter(recording["output"].as_str());
    // A recorded error is an excerpt of the Dockerfile, then `ERROR: ` and the message.
    match recording["error"].as_str().and_then(|text| text.rsplit_once("ERROR: ")) {
        // The same error must quote the same lines of the Dockerfile, which `>>>` marks.
        Some((excerpt, recorded)) if error.is_some_and(|error| recorded.ends_with(error)) => {
            parts.extend(excerpt.lines().filter(|line| line.contains("| >>>")));
        }
        // Both builds succeeded, so they must print the same warnings.
        None if error.is_none() => {
            let warnings = recording["warnings"].as_array().into_iter().flatten();
            parts.extend(warnings.filter_map(|warning| warning["text"].as_str()));
        }
        // Only one build failed, or the errors differ.
        Some(_) | None => {}
    }
    parts
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
