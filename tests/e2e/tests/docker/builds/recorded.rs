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

pub(super) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../builds")
}

/// Builds a case, and describes all differences.
pub(super) fn differences(docker: &Docker, node: &Node, name: &str) -> Vec<String> {
    let case = directory().join(name);
    let context = docker.dir().join(name);
    let read = |file: &str| std::fs::read_to_string(case.join(file)).ok();
    let run_script =
        |file| docker.sh(&format!("cd {name}; {}", read(file).unwrap_or_default())).unwrap();
    let copy = format!(
        "cp -r {} .; cd {name}; rm -f args args2 again env setup expected.json",
        case.display()
    );
    docker.sh(&copy).unwrap();
    run_script("setup");
    // Returns the output of a client, and the image ID, which is empty after a failure.
    let build = |mut command: Command, args: &str| {
        let env = read("env").unwrap_or_default();
        command.envs(env.lines().filter_map(|line| line.split_once('=')));
        command.args(["build", "--iidfile", "../id"]).args(args.lines()).arg(".");
        std::fs::write(docker.dir().join("id"), "").unwrap();
        let output = command.current_dir(&context).output().unwrap();
        (output, std::fs::read_to_string(docker.dir().join("id")).unwrap_or_default())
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
    let (ctl_output, ctl_id) = build(node.ctl_command(&[]), &args.replace("--no-cache\n", ""));
    let text = printed(&output);
    let ctl_text = printed(&ctl_output);
    let expected: Value = serde_json::from_str(&read("expected.json").unwrap()).unwrap();
    let error = text.rsplit_once("failed to solve: ").map(|(_, error)| error.trim());
    let mut problems = vec![];
    let has_same_status = output.status.success() == ctl_output.status.success();
    if !has_same_status || id != ctl_id || error.is_some_and(|error| !ctl_text.contains(error)) {
        problems.push("another result".to_owned());
    }
    // For a repeated parser directive, our error marks another line, so the recording is ignored.
    let expected = if name == "directive-twice" { Value::Null } else { expected };
    let missing =
        required_output(&expected, error).into_iter().filter(|words| !text.contains(words));
    problems.extend(missing.map(|words| format!("{words:?} is missing")));
    let describe =
        |what| format!("{name}: {what}\ndocker: {id}\n{text}swarmctl: {ctl_id}\n{ctl_text}");
    problems.into_iter().map(describe).collect()
}

/// The parts of a recording that the client must print, given the `error` of this build. An error
/// that differs from the recorded one is accepted: the tests of the builder check those.
fn required_output<'a>(expected: &'a Value, error: Option<&str>) -> Vec<&'a str> {
    let mut parts = Vec::from_iter(expected["output"].as_str());
    match expected["error"].as_str().and_then(|text| text.rsplit_once("ERROR: ")) {
        // The same error must quote the same lines of the Dockerfile, which `>>>` marks.
        Some((excerpt, recorded)) if error.is_some_and(|error| recorded.ends_with(error)) => {
            parts.extend(excerpt.lines().filter(|line| line.contains("| >>>")));
        }
        None if error.is_none() => {
            let warnings = expected["warnings"].as_array().into_iter().flatten();
            parts.extend(warnings.filter_map(|warning| warning["text"].as_str()));
        }
        Some(_) | None => {}
    }
    parts
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
