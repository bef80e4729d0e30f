//! Performs the action of a scenario's step on an engine, which is dockerd or swarmd.

use std::collections::BTreeMap;
use std::io;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use crate::engine::Engine;
use crate::facts::{MESSAGE, plain};
use crate::response::{self, Answer};
use crate::scenario::first_word;

/// Prints the variables, privileges, mounts, limits and addresses of a container as `NAME\tVALUE`.
const PROBE: &str = include_str!("probe.sh");
const EXIT_SUCCESS: i32 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compose {
    Docker,
    Swarmctl,
}

impl Compose {
    /// Docker's program for both commands of scenarios, `compose` and `other_compose`.
    pub(crate) const ONLY_DOCKER: [Self; 2] = [Self::Docker; 2];

    fn command(self) -> &'static str {
        match self {
            Self::Docker => "docker compose",
            Self::Swarmctl => r#""$SWARMCTL" compose"#,
        }
    }
}

pub(crate) struct Actions<'a> {
    engine: &'a Engine,
    /// The programs behind the commands `compose` and `other_compose`, in this order. With the
    /// second, a scenario can continue a project that the other program has created.
    compose_programs: [Compose; 2],
    /// The ID and start time of each object, by `KIND.NAME`, as the last `changes` step saw them.
    seen: BTreeMap<String, (String, Value)>,
}

impl<'a> Actions<'a> {
    pub(crate) fn new(engine: &'a Engine, compose_programs: [Compose; 2]) -> Self {
        Self { engine, compose_programs, seen: BTreeMap::new() }
    }

    /// Performs `METHOD PATH BODY`, `$ COMMAND`, `exec CONTAINER SCRIPT`, `probe CONTAINER`,
    /// `changes` or `file PATH CONTENT`. The parser has already expanded the named definitions.
    pub(crate) fn perform(&mut self, action: &str) -> Result<Answer> {
        let (verb, rest) = first_word(action);
        let (subject, text) = first_word(rest);
        match verb {
            "GET" | "HEAD" | "POST" | "PUT" | "DELETE" => self.call(verb, subject, text),
            "$" => self.shell(rest),
            "exec" => self.exec(subject, text, response::parse_output),
            "probe" => self.exec(subject, PROBE, |stdout, _| parse_probe(stdout)),
            "changes" => self.changes(),
            "file" => {
                let path = self.engine.dir().join(subject);
                std::fs::create_dir_all(path.parent().context("a file has a directory")?)?;
                std::fs::write(path, format!("{text}\n"))?;
                Ok(Answer::of_program(EXIT_SUCCESS, Value::Null))
            }
            _ => bail!("{verb:?} is neither an action nor a definition"),
        }
    }

    /// Calls the API. The body is `<FILE` for the content of a file, or JSON documents to merge.
    fn call(&self, method: &str, target: &str, body: &str) -> Result<Answer> {
        let body = match body.strip_prefix('<') {
            Some(file) => std::fs::read(self.engine.dir().join(file)).context(file.to_owned())?,
            None => merge_documents(body).map_or(body.into(), |json| json.to_string().into()),
        };
        let is_eof = |error: &io::Error| error.kind() == io::ErrorKind::UnexpectedEof;
        match self.engine.request(method, target, &body) {
            Err(error) if error.downcast_ref().is_some_and(is_eof) => {
                Ok(Answer::without_response())
            }
            response => Answer::of_response(target, &response?),
        }
    }

    fn shell(&self, line: &str) -> Result<Answer> {
        let [compose, other] = self.compose_programs.map(Compose::command);
        let functions =
            format!(r#"compose() {{ {compose} "$@"; }}; other_compose() {{ {other} "$@"; }}"#);
        let output = self.engine.shell(&format!("{functions}\n{line}")).output()?;
        let code = output.status.code().context("a signal has ended the shell")?;
        // Standard error only counts after a failure: otherwise it has just progress and hints.
        let no_stderr = &[];
        let mut document = response::parse_output(&output.stdout, no_stderr);
        if code != 0 && !output.stderr.is_empty() && !document.is_array() {
            let errors = String::from_utf8_lossy(&output.stderr);
            let mut lines = errors.lines().filter(|line| !line.is_empty());
            // The error is the last line, except for the hint `Run 'docker … --help'`.
            document[MESSAGE] = lines.rfind(|line| !line.starts_with("Run '")).into();
        }
        Ok(Answer::of_program(code, document))
    }

    /// Runs a script in the container `name` through the API, which costs less than the CLI. `read`
    /// turns its standard output and standard error into the document of the answer.
    fn exec(&self, name: &str, script: &str, read: fn(&[u8], &[u8]) -> Value) -> Result<Answer> {
        let command = ["/bin/sh", "-c", script];
        let request = json!({"Cmd": command, "AttachStdout": true, "AttachStderr": true});
        let created =
            self.call("POST", &format!("/containers/{name}/exec"), &request.to_string())?;
        if created.is_failure {
            return Ok(created);
        }
        let exec_path = format!("/exec/{}", plain(&created.document["Id"]));
        let start = format!("{exec_path}/start");
        let response = self.engine.request("POST", &start, b"{}")?;
        let Some([stdout, stderr]) = response::split_streams(&response.body) else {
            return Answer::of_response(&start, &response);
        };
        // A missing exit code is recorded as -1, which no program returns.
        let inspected = self.engine.get(&format!("{exec_path}/json"))?;
        let code = i32::try_from(inspected["ExitCode"].as_i64().unwrap_or(-1))?;
        Ok(Answer::of_program(code, read(&stdout, &stderr)))
    }

    /// Describes what has happened to containers, networks and volumes since the last call.
    fn changes(&mut self) -> Result<Answer> {
        let mut before = std::mem::take(&mut self.seen);
        let mut changes = Map::new();
        for object in self.engine.objects()? {
            let name = object.names.first().unwrap_or(&object.id);
            let key = format!("{}.{}", object.kind, name.trim_start_matches('/'));
            let state = match object.kind {
                "containers" => {
                    let target = format!("/containers/{}/json", object.id);
                    self.engine.get(&target)?["State"].take()
                }
                "networks" if ["bridge", "host", "none"].contains(&name.as_str()) => continue,
                "networks" | "volumes" => Value::Null,
                _ => continue,
            };
            let started_at = state["StartedAt"].clone();
            let change = match before.remove(&key) {
                None => "new",
                Some((id, _)) if id != object.id => "replaced",
                Some((_, earlier)) if earlier != started_at => "started",
                Some(_) => "kept",
            };
            let status = state["Status"].as_str().unwrap_or_default();
            changes.insert(key.clone(), format!("{change} {status}").trim().into());
            self.seen.insert(key, (object.id, started_at));
        }
        changes.extend(before.into_keys().map(|key| (key, "removed".into())));
        // Anonymous volumes have random names, which must not decide the order.
        let mut sorted: Vec<_> = changes.into_iter().collect();
        sorted.sort_by_key(|(_, change)| change.to_string());
        Ok(Answer::of_program(EXIT_SUCCESS, sorted.into_iter().collect()))
    }
}

fn parse_probe(stdout: &[u8]) -> Value {
    let text = String::from_utf8_lossy(stdout);
    let pairs = text.lines().filter_map(|line| line.split_once('\t'));
    pairs.map(|(name, value)| (name, value.trim())).collect()
}

/// Merges consecutive JSON documents, in which later fields win. `None` if the text is not JSON.
fn merge_documents(text: &str) -> Option<Value> {
    let documents: Vec<Value> =
        serde_json::Deserializer::from_str(text).into_iter().collect::<Result<_, _>>().ok()?;
    documents.into_iter().reduce(merge)
}

fn merge(earlier: Value, later: Value) -> Value {
    match (earlier, later) {
        (Value::Object(mut fields), Value::Object(later)) => {
            for (key, value) in later {
                let field = fields.entry(key).or_insert(Value::Null);
                *field = merge(field.take(), value);
            }
            Value::Object(fields)
        }
        (_, later) => later,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_documents_of_a_body_win() {
        let body = merge_documents(r#"{"a": {"b": 1, "c": [1]}} {"a": {"c": [2]}, "d": 3}"#);
        assert_eq!(body, Some(json!({"a": {"b": 1, "c": [2]}, "d": 3})));
        assert_eq!(merge_documents("{"), None);
        assert_eq!(merge_documents(""), None);
    }
}
