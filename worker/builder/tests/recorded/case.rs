//! Replays a build of `tests/builds`, and compares it with BuildKit's result in `expected.json`.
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

use crate::client::CaseClient;
use crate::differences::is_intended;
use crate::{BASE_LAYERS, Node, files};

/// Files that describe the case and are not in its context.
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

    /// Runs the builds of the case, and returns how the last one differs from the recording.
    pub(crate) async fn run(&self, node: &Node) -> Vec<String> {
        let context = tempfile::tempdir().unwrap();
        let context = context.path().join(&self.name);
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
        let mut check = |part: &str, found: Vec<String>| {
            if is_intended(&self.name, part) {
                if found.is_empty() {
                    problems.push(format!("{part}: the intended difference does not occur"));
                }
            } else {
                problems.extend(found.into_iter().map(|problem| format!("{part}: {problem}")));
            }
        };
        check("warnings", self.compare_warnings(&client));
        check("steps", self.compare_steps(&client));
        let expects_success = self.expected["exit"] == json!(0) || self.is_check();
        match (&built, expects_success) {
            (Ok(built), true) => {
                if let Some(image) = built.image {
                    check("files", self.compare_files(node, image));
                    check("config", self.compare_config(node, image));
                }
            }
            (Err(error), false) => check("error", self.compare_error(error)),
            (Ok(_), false) => check("error", vec!["the build succeeds".to_owned()]),
            (Err(error), true) => {
                let output = String::from_utf8_lossy(&client.output.lock()).into_owned();
                check("error", vec![format!("{} {output}", failure::chain(error))]);
            }
        }
        problems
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
        let env: BTreeMap<String, String> = self
            .read_lines("env")
            .iter()
            .filter_map(|line| line.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned())))
            .collect();
        let mut request = BuildRequest::default();
        let mut client = CaseClient::default();
        client.contexts.insert(String::new(), context.to_owned());
        let mut file = "Dockerfile".to_owned();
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
                        "-f" => file.clone_from(value),
                        "--target" => request.target.clone_from(value),
                        "--platform" => {
                            request.platform = Some(swarm_builder::parse_platform(value).unwrap());
                        }
                        "--build-arg" => {
                            let setting = if value.contains('=') {
                                Some(rest.to_owned())
                            } else {
                                env.get(name).cloned()
                            };
                            request.args.extend(setting.map(|text| (name.to_owned(), text)));
                        }
                        "--build-context" => {
                            let context = match rest.strip_prefix("docker-image://") {
                                Some(image) => NamedContext::Image(image.to_owned()),
                                None => NamedContext::Files,
                            };
                            request.contexts.insert(name.to_owned(), context);
                            client.contexts.insert(name.to_owned(), self.directory.join(rest));
                        }
                        "--secret" => {
                            let (id, variable) = value.split_once(',').unwrap();
                            let variable = variable.trim_start_matches("env=");
                            let value = env[variable].clone().into_bytes();
                            client.secrets.insert(id.trim_start_matches("id=").to_owned(), value);
                        }
                        other => panic!("{}: unknown flag {other}", self.name),
                    }
                }
            }
        }
        let specific_ignore = context.join(format!("{file}.dockerignore"));
        let ignore = std::fs::read_to_string(specific_ignore)
            .or_else(|_| std::fs::read_to_string(context.join(".dockerignore")));
        request.ignore = ignore.unwrap_or_default();
        client.ignore = Ignore::parse(&request.ignore).unwrap();
        request.dockerfile = std::fs::read(context.join(file)).unwrap();
        let built = node.builder.build(request, &client).await;
        (client, built)
    }

    fn compare_warnings(&self, client: &CaseClient) -> Vec<String> {
        let warnings = self.expected["warnings"].as_array().into_iter().flatten();
        let mut expected: Vec<String> =
            warnings.map(|warning| warning["text"].as_str().unwrap().to_owned()).collect();
        if let Some(output) = self.expected["output"].as_str() {
            // A printed warning has three lines: the rule, the message, and `FILE:LINE`.
            let parts: Vec<&str> = output.split("\nWARNING: ").skip(1).collect();
            expected.extend(parts.iter().map(|part| {
                let lines: Vec<&str> = part.lines().collect();
                let rule = lines[0].split(' ').next().unwrap();
                let line = lines[2].rsplit(':').next().unwrap();
                format!("{rule}: {} (line {line})", lines[1])
            }));
        }
        let mut found = client.warnings.lock().clone();
        // A failed build of BuildKit can end before its checks.
        let is_recorded = !expected.is_empty() || self.expected["exit"] == json!(0);
        expected.sort_unstable();
        found.sort_unstable();
        if is_recorded && expected != found {
            vec![format!("expected {expected:#?}, found {found:#?}")]
        } else {
            Vec::new()
        }
    }

    /// Compares which steps of the second build were cached.
    fn compare_steps(&self, client: &CaseClient) -> Vec<String> {
        let steps = self.expected["second"]["steps"].as_array().into_iter().flatten();
        let found = client.steps.lock();
        let mut problems = Vec::new();
        for step in steps {
            // BuildKit sometimes calls a single stage `stage-0`, which this builder omits.
            let name = step["name"].as_str().unwrap().replace("[stage-0 ", "[");
            let found = found.get(&name).or_else(|| found.get(&name.replacen('[', "[stage-0 ", 1)));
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
        let new = &parts.layers[if has_base { BASE_LAYERS } else { 0 }..];
        let directories: Vec<PathBuf> =
            new.iter().map(|&id| node.images.layer_directories(&[id]).unwrap().remove(0)).collect();
        let mut problems =
            files::compare(&files::recorded(&self.expected["files"]), &files::built(&directories));
        let expected_count = &self.expected["layers"];
        if *expected_count != json!(new.len()) {
            problems.push(format!("expected {expected_count} layers, found {}", new.len()));
        }
        problems
    }

    fn compare_config(&self, node: &Node, image: image::ImageId) -> Vec<String> {
        let parts = node.images.parts(image).unwrap();
        let mut problems = Vec::new();
        let mut found = serde_json::to_value(&parts.config).unwrap();
        // The recordings omit the fields of a health check that are zero.
        if let Some(check) = found.get_mut("Healthcheck").and_then(Value::as_object_mut) {
            check.retain(|_, value| *value != json!(0));
        }
        if found != self.expected["config"] {
            problems.push(format!("expected {}, found {found}", self.expected["config"]));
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
        let lines =
            error.lines().map_or_else(Vec::new, |lines| (lines.first..=lines.last).collect());
        let found = failure::chain(error);
        // `ROOT` stands for BuildKit's temporary directory, which messages here do not have.
        let message = message.replace("ROOT", "");
        if found == message && (marked.is_empty() || lines == marked) {
            Vec::new()
        } else {
            vec![format!("expected {message:?} in {marked:?}, found {found:?} in {lines:?}")]
        }
    }
}
