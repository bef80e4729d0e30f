//! Replays a build of `tests/builds`, and compares it with BuildKit's result in `expected.json`.
//! That has its `exit` code, `output`, `files`, `layers`, `history`, and a `second` build's steps.
//!
//! Optional files of a case: `args` has flags of `docker build`, one word per line, and `env` the
//! variables for them. The script `setup` prepares the context. The script `again` changes it for a
//! second build, which takes its flags from `args2` if that exists.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use dockerfile::Ignore;
use serde_json::{Value, json};
use swarm_builder::{BuildRequest, Built, Error, NamedContext, StepState};

use crate::client::{CaseClient, MAIN_CONTEXT};
use crate::differences::is_intended;
use crate::{BASE_LAYERS, Node, files};

/// Files that describe the case and are not in its context. Most are optional.
const OWN_FILES: [&str; 6] = ["args", "args2", "again", "env", "setup", "expected.json"];

pub(crate) struct Case {
    name: String,
    directory: PathBuf,
    expected: Value,
}

impl Case {
    pub(crate) fn read(directory: &Path) -> Self {
        let expected = std::fs::read(directory.join("expected.json")).unwrap();
        Self {
            name: directory.file_name().unwrap().to_str().unwrap().to_owned(),
            directory: directory.to_owned(),
            expected: serde_json::from_slice(&expected).unwrap(),
        }
    }

    /// Builds the case on the test's builder, and returns how the last build differs from the
    /// recording, except for the intended differences that `differences` lists.
    pub(crate) async fn run(&self, node: &Node) -> Vec<String> {
        let temp_dir = tempfile::tempdir().unwrap();
        let context = temp_dir.path().join(&self.name);
        let copied = Command::new("cp").arg("-r").arg(&self.directory).arg(&context).status();
        assert!(copied.unwrap().success());
        for file in OWN_FILES {
            drop(std::fs::remove_file(context.join(file)));
        }
        self.run_script("setup", &context);
        let (mut client, mut built) = self.build(node, &context, "args").await;
        if self.directory.join("again").exists() {
            built.expect("the first build");
            self.run_script("again", &context);
            let args = if self.directory.join("args2").exists() { "args2" } else { "args" };
            (client, built) = self.build(node, &context, args).await;
        }
        let mut problems = Vec::new();
        let mut record = |part: &str, differences: Vec<String>| {
            if is_intended(&self.name, part) {
                if differences.is_empty() {
                    problems.push(format!("{part}: the intended difference does not occur"));
                }
            } else {
                problems.extend(differences.into_iter().map(|text| format!("{part}: {text}")));
            }
        };
        record("warnings", self.compare_warnings(&client));
        record("steps", self.compare_steps(&client));
        let expects_success = self.has_succeeded() || self.is_check();
        match (&built, expects_success) {
            (Ok(built), true) => {
                if let Some(image) = built.image {
                    record("files", self.compare_files(node, image));
                    record("config", self.compare_config(node, image));
                }
            }
            (Err(error), false) => record("error", self.compare_error(error)),
            (Ok(_), false) => record("error", vec!["the build succeeds".to_owned()]),
            (Err(error), true) => {
                let output = String::from_utf8_lossy(&client.output.lock()).into_owned();
                record("error", vec![format!("{} {output}", failure::chain(error))]);
            }
        }
        problems
    }

    fn has_succeeded(&self) -> bool {
        self.expected["exit"] == json!(0)
    }

    /// Whether the case uses `--check`, for which the printed output was recorded.
    fn is_check(&self) -> bool {
        self.expected.get("output").is_some()
    }

    fn run_script(&self, name: &str, context: &Path) {
        let script = self.directory.join(name);
        if script.exists() {
            let ran = Command::new("sh").arg("-e").arg(script).current_dir(context).status();
            assert!(ran.unwrap().success(), "{}: {name}", self.name);
        }
    }

    fn read_lines(&self, name: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.directory.join(name)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    async fn build(
        &self,
        node: &Node,
        context: &Path,
        args_file: &str,
    ) -> (CaseClient, Result<Built, Error>) {
        let env_lines = self.read_lines("env");
        let env: BTreeMap<_, _> =
            env_lines.iter().filter_map(|line| line.split_once('=')).collect();
        let mut request = BuildRequest::default();
        let mut client = CaseClient::default();
        client.contexts.insert(MAIN_CONTEXT.to_owned(), context.to_owned());
        let mut dockerfile = "Dockerfile".to_owned();
        let lines = self.read_lines(args_file);
        let mut args = lines.iter();
        while let Some(flag) = args.next() {
            match flag.as_str() {
                "--check" => request.only_checks = true,
                "--no-cache" => request.ignores_cache = true,
                flag => {
                    let value = args.next().unwrap();
                    let (name, rest) = value.split_once('=').unwrap_or((value, ""));
                    match flag {
                        "-f" => dockerfile.clone_from(value),
                        "--target" => request.target.clone_from(value),
                        "--platform" => {
                            request.platform = Some(swarm_builder::parse_platform(value).unwrap());
                        }
                        "--build-arg" if value.contains('=') => {
                            request.args.insert(name.to_owned(), rest.to_owned());
                        }
                        "--build-arg" => {
                            let from_env = env.get(name).copied().map(str::to_owned);
                            request.args.extend(from_env.map(|text| (name.to_owned(), text)));
                        }
                        "--build-context" => {
                            let named = match rest.strip_prefix("docker-image://") {
                                Some(image) => NamedContext::Image(image.to_owned()),
                                None => NamedContext::Files,
                            };
                            request.contexts.insert(name.to_owned(), named);
                            client.contexts.insert(name.to_owned(), self.directory.join(rest));
                        }
                        "--secret" => {
                            let (id, variable) = value.split_once(',').unwrap();
                            let secret = env[variable.trim_start_matches("env=")].into();
                            client.secrets.insert(id.trim_start_matches("id=").to_owned(), secret);
                        }
                        other => panic!("{}: unknown flag {other}", self.name),
                    }
                }
            }
        }
        let specific_ignore = context.join(format!("{dockerfile}.dockerignore"));
        let ignore = std::fs::read_to_string(specific_ignore)
            .or_else(|_| std::fs::read_to_string(context.join(".dockerignore")));
        request.ignore = ignore.unwrap_or_default();
        client.ignore = Ignore::parse(&request.ignore).unwrap();
        request.dockerfile = std::fs::read(context.join(dockerfile)).unwrap();
        let built = node.builder.build(request, &client).await;
        (client, built)
    }

    fn compare_warnings(&self, client: &CaseClient) -> Vec<String> {
        let warnings = self.expected["warnings"].as_array().into_iter().flatten();
        let mut expected: Vec<String> =
            warnings.map(|warning| warning["text"].as_str().unwrap().to_owned()).collect();
        if let Some(output) = self.expected["output"].as_str() {
            // A printed warning has three lines: the rule, the message, and `FILE:LINE`.
            for warning in output.split("\nWARNING: ").skip(1) {
                let lines: Vec<&str> = warning.lines().collect();
                let rule = lines[0].split(' ').next().unwrap();
                let line_number = lines[2].rsplit(':').next().unwrap();
                expected.push(format!("{rule}: {} (line {line_number})", lines[1]));
            }
        }
        let mut found = client.warnings.lock().clone();
        // A failed build of BuildKit can end before its checks.
        let is_recorded = !expected.is_empty() || self.has_succeeded();
        expected.sort_unstable();
        found.sort_unstable();
        if is_recorded && expected != found {
            vec![format!("expected {expected:#?}, found {found:#?}")]
        } else {
            Vec::new()
        }
    }

    /// Compares which steps of the second build were cached. Skips those that only BuildKit has.
    fn compare_steps(&self, client: &CaseClient) -> Vec<String> {
        let steps = self.expected["second"]["steps"].as_array().into_iter().flatten();
        let states = client.steps.lock();
        let mut problems = Vec::new();
        for step in steps {
            // The two builders differ in when a title names `stage-0`, so both forms are tried.
            let name = step["name"].as_str().unwrap().replace("[stage-0 ", "[");
            let found =
                states.get(&name).or_else(|| states.get(&name.replacen('[', "[stage-0 ", 1)));
            let is_cached = step["cached"] == json!(true);
            if found.is_some_and(|state| (*state == StepState::Cached) != is_cached) {
                problems.push(format!("{name}: expected cached = {is_cached}"));
            }
        }
        problems
    }

    fn compare_files(&self, node: &Node, image: image::ImageId) -> Vec<String> {
        let parts = node.images.parts(image).unwrap();
        // The imported base image is recognized by its command or its empty history entry.
        let has_base = self.expected["config"]["Cmd"] == json!(["sh"])
            || parts.history.first().is_some_and(|entry| entry.created_by.is_empty());
        let new_layers = if has_base { &parts.layers[BASE_LAYERS..] } else { &parts.layers[..] };
        let directory_of = |&id| node.images.layer_directories(&[id]).unwrap().remove(0);
        let directories: Vec<PathBuf> = new_layers.iter().map(directory_of).collect();
        let mut problems =
            files::compare(&files::recorded(&self.expected["files"]), &files::built(&directories));
        let expected_count = &self.expected["layers"];
        if *expected_count != json!(new_layers.len()) {
            problems.push(format!("expected {expected_count} layers, found {}", new_layers.len()));
        }
        problems
    }

    /// Compares the configuration, the history, the time and the author.
    fn compare_config(&self, node: &Node, image: image::ImageId) -> Vec<String> {
        let parts = node.images.parts(image).unwrap();
        let mut problems = Vec::new();
        let mut config = serde_json::to_value(&parts.config).unwrap();
        // The recordings omit the fields of a health check that are zero.
        if let Some(check) = config.get_mut("Healthcheck").and_then(Value::as_object_mut) {
            check.retain(|_, value| *value != json!(0));
        }
        if config != self.expected["config"] {
            problems.push(format!("expected {}, found {config}", self.expected["config"]));
        }
        let entries = self.expected["history"].as_array().into_iter().flatten();
        let expected: Vec<(&str, bool)> = entries
            .map(|entry| {
                (entry["created_by"].as_str().unwrap(), entry["empty_layer"] == json!(true))
            })
            .collect();
        let found: Vec<_> = parts
            .history
            .iter()
            // The entry of the base image has no comment, and was not recorded.
            .filter(|entry| !entry.comment.is_empty())
            .map(|entry| (entry.created_by.as_str(), entry.empty_layer))
            .collect();
        if expected != found {
            problems.push(format!("expected {expected:#?}, found {found:#?}"));
        }
        for (key, found) in [("created", parts.created.to_string()), ("author", parts.author)] {
            if let Some(expected) = self.expected[key].as_str()
                && expected != found
            {
                problems.push(format!("expected {expected}, found {found}"));
            }
        }
        problems
    }

    fn compare_error(&self, error: &Error) -> Vec<String> {
        let text = self.expected["error"].as_str().unwrap();
        let (_, message) = text.rsplit_once("failed to solve: ").unwrap();
        // BuildKit prints the Dockerfile, and marks the failed lines like `  3 | >>> RUN false`.
        let marked: Vec<usize> = text
            .lines()
            .filter(|line| line.contains("| >>>"))
            .filter_map(|line| line.split('|').next()?.trim().parse().ok())
            .collect();
        let found_lines =
            error.lines().map_or_else(Vec::new, |lines| (lines.first..=lines.last).collect());
        let found = failure::chain(error);
        // `ROOT` stands for BuildKit's temporary directory, which messages here do not have.
        let message = message.replace("ROOT", "");
        if found == message && (marked.is_empty() || found_lines == marked) {
            Vec::new()
        } else {
            vec![format!("expected {message:?} in {marked:?}, found {found:?} in {found_lines:?}")]
        }
    }
}
