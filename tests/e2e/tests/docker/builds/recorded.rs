//! Runs a build of `tests/builds` with `docker build`.
//!
//! The tests of the builder compare its results with the recordings. So it is enough that
//! `docker build` has the result of `swarmctl build`: the same image, which requires the same
//! content in all steps, or the same error. What only Docker's client prints is compared with the
//! recording. A case has flags in `args`, variables in `env`, and a script `setup` for its context.
//! The script `again` changes the context for a second build, with the flags in `args2`.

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
    let script =
        |file| docker.sh(&format!("cd {name}; {}", read(file).unwrap_or_default())).unwrap();
    let copy = format!(
        "cp -r {} .; cd {name}; rm -f args args2 again env setup expected.json",
        case.display()
    );
    docker.sh(&copy).unwrap();
    script("setup");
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
        assert!(build(docker.command(&[]), &args).0.status.success(), "{name}");
        script("again");
        args = read("args2").unwrap_or(args);
    }
    let (output, id) = build(docker.command(&[]), &args);
    // `swarmctl` must reuse the cached steps of Docker's build to get the same image ID.
    let (ctl_output, ctl_id) = build(node.ctl_command(&[]), &args.replace("--no-cache\n", ""));
    let text = printed(&output);
    let ctl_text = printed(&ctl_output);
    let expected: Value = serde_json::from_str(&read("expected.json").unwrap()).unwrap();
    let error = text.rsplit_once("failed to solve: ").map_or("", |(_, error)| error.trim());
    let mut problems = vec![];
    let has_same_status = output.status.success() == ctl_output.status.success();
    if !has_same_status || id != ctl_id || !ctl_text.contains(error) {
        problems.push("another result".to_owned());
    }
    // For a repeated parser directive, the builder marks another line than the recording does.
    let expected = if name == "directive-twice" { Value::Null } else { expected };
    let missing =
        required_output(&expected, error).into_iter().filter(|words| !text.contains(words));
    problems.extend(missing.map(|words| format!("{words:?} is missing")));
    let describe =
        |what| format!("{name}: {what}\ndocker: {id}\n{text}swarmctl: {ctl_id}\n{ctl_text}");
    problems.into_iter().map(describe).collect()
}

/// The parts of a recording that the client must print. The tests of the builder list the errors
/// that differ on purpose.
fn required_output<'a>(expected: &'a Value, error: &str) -> Vec<&'a str> {
    let mut parts = Vec::from_iter(expected["output"].as_str());
    match expected["error"].as_str().and_then(|text| text.rsplit_once("ERROR: ")) {
        // The same error must quote the same lines of the Dockerfile, which `>>>` marks.
        Some((excerpt, recorded)) if !error.is_empty() && recorded.ends_with(error) => {
            parts.extend(excerpt.lines().filter(|line| line.contains("| >>>")));
        }
        None if error.is_empty() => {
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
