//! The secrets and configs of a container, which are both called contents.

use std::collections::BTreeMap;
use std::sync::Arc;

use background::blocking;
use executor::{ContentError, Contents};
use runtime::secrets::{ContainerSecrets, MountTarget, SecretMount};
use runtime::{ContentFile, Runtime};
use template::task::{self, TaskNode};
use template::{Placeholder, Template, TemplateError};
use types::Task;
use types::container_spec::plain_path;
use types::secret::{ContentUse, FileTarget, ReferenceTarget, SECRETS_DIR};
use zeroize::Zeroizing;

use super::{Preparation, Resource};

/// Longest environment variable in bytes, including the NUL: the kernel's `MAX_ARG_STRLEN`.
const VARIABLE_BYTES_MAX: usize = 128 << 10;

pub(super) struct Secrets;

#[boxed::future]
impl Resource for Secrets {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), executor::Error> {
        let shared = Arc::clone(&preparation.shared);
        let task = Arc::clone(&preparation.task);
        let gathered = blocking(move || {
            let contents = shared.contents.lock().clone();
            gather(&task, shared.node(), &contents, &shared.runtime)
        });
        preparation.secrets = gathered.await?;
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error("expanding {kind} {name:?} failed: {source}")]
    Template { kind: &'static str, name: String, source: RenderError },
    #[error("cannot use {kind} {name:?} as variable {variable}: {reason}")]
    Variable { kind: &'static str, name: String, variable: String, reason: &'static str },
    #[error("{kind} {name:?}: {part} {value:?} is not a valid number")]
    Owner { kind: &'static str, name: String, part: &'static str, value: String },
    #[error("failed to store secrets and configs in memory: {0}")]
    Mount(runtime::RuntimeError),
}

/// Errors in a template.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum RenderError {
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error(transparent)]
    Placeholder(#[from] task::Error),
    /// The template, or a secret or config in it, is not UTF-8.
    #[error("it is not valid UTF-8")]
    NotUtf8,
    /// A referenced secret, config or variable is not available.
    #[error("{0}")]
    Missing(String),
}

/// Returns a referenced content, by kind (`secret` or `config`) and target.
type Finder<'a> = &'a dyn Fn(&str, &str) -> Result<Zeroizing<String>, RenderError>;

impl From<Error> for executor::Error {
    fn from(error: Error) -> Self {
        match &error {
            Error::Content(ContentError::Waiting { .. }) => Self::Temporary(error.to_string()),
            _ => Self::Fatal(error.to_string()),
        }
    }
}

/// Decrypts all secrets and configs of `task` into memory that only its container sees. Blocks.
fn gather(
    task: &Task,
    node: TaskNode<'_>,
    contents: &Contents,
    runtime: &Runtime,
) -> Result<ContainerSecrets, Error> {
    let mut env = vec![];
    let mut files: BTreeMap<String, (Zeroizing<Vec<u8>>, &FileTarget, ContentUse<'_>)> =
        BTreeMap::new();
    for used in task.spec.container.contents() {
        let data = open_content(task, node, contents, &used)?;
        match (used.target, used.file()) {
            (ReferenceTarget::Env(name), _) => env.push(variable(name, &used, data)?),
            (ReferenceTarget::File(_), Some((path, file))) => {
                files.insert(plain_path(&path), (data, file, used));
            }
            (ReferenceTarget::File(_), None) => {}
        }
    }
    // Files below `SECRETS_DIR` are mounted as one directory. All other files get numbers as names
    // in a second mount, and are mounted one by one on their targets.
    let secrets_prefix = format!("{SECRETS_DIR}/");
    let mut in_secrets_dir = vec![];
    let mut elsewhere = vec![];
    let mut elsewhere_targets = vec![];
    for (path, (data, target, used)) in &files {
        let (list, path) = match path.strip_prefix(&secrets_prefix) {
            Some(rest) => (&mut in_secrets_dir, rest.to_owned()),
            None => {
                let number = elsewhere_targets.len().to_string();
                elsewhere_targets.push((number.clone(), path.clone()));
                (&mut elsewhere, number)
            }
        };
        list.push(ContentFile {
            path,
            uid: parse_owner(used, "uid", &target.uid)?,
            gid: parse_owner(used, "gid", &target.gid)?,
            mode: target.mode,
            data,
        });
    }
    let mut mounts = vec![];
    if !in_secrets_dir.is_empty() {
        let mount = runtime.content_mount(&in_secrets_dir).map_err(Error::Mount)?;
        let target = MountTarget::Directory(SECRETS_DIR.to_owned());
        mounts.push(SecretMount { mount, target });
    }
    if !elsewhere.is_empty() {
        let mount = runtime.content_mount(&elsewhere).map_err(Error::Mount)?;
        let target = MountTarget::Files(elsewhere_targets);
        mounts.push(SecretMount { mount, target });
    }
    Ok(ContainerSecrets { env, mounts })
}

/// Returns the content, rendered if it is a template.
fn open_content(
    task: &Task,
    node: TaskNode<'_>,
    contents: &Contents,
    used: &ContentUse<'_>,
) -> Result<Zeroizing<Vec<u8>>, Error> {
    let opened = contents.open(task.id, used)?;
    if !opened.is_template {
        return Ok(opened.data);
    }
    let failed =
        |source| Error::Template { kind: used.id.kind(), name: used.name.to_owned(), source };
    let text = std::str::from_utf8(&opened.data).map_err(|_| failed(RenderError::NotUtf8))?;
    let find_content = |kind: &str, target: &str| -> Result<Zeroizing<String>, RenderError> {
        let mut uses = task.spec.container.contents();
        let referenced = uses.find(|used| used.id.kind() == kind && is_target(used, target));
        let opened = contents
            .open(task.id, &referenced.ok_or_else(|| unknown(kind, target))?)
            .map_err(|error| RenderError::Missing(error.to_string()))?;
        let text = std::str::from_utf8(&opened.data).map_err(|_| RenderError::NotUtf8)?;
        Ok(Zeroizing::new(text.to_owned()))
    };
    let mut rendered = render(text, task, node, &find_content).map_err(failed)?;
    Ok(Zeroizing::new(std::mem::take(&mut *rendered).into_bytes()))
}

/// Renders a template. It can use fields such as `.Service.Name`, and `secret "TARGET"`,
/// `config "TARGET"` and `env "NAME"` of the same task.
fn render(
    text: &str,
    task: &Task,
    node: TaskNode<'_>,
    find: Finder<'_>,
) -> Result<Zeroizing<String>, RenderError> {
    Template::parse(text)?.fill(|placeholder| match placeholder {
        Placeholder::Field(field) => Ok(Zeroizing::new(task::value(&field, task, node)?)),
        Placeholder::Call(kind @ ("secret" | "config"), target) => find(kind, target),
        Placeholder::Call("env", name) => {
            let mut variables = task.spec.container.env.iter().rev();
            let value = variables.find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
            let missing = || RenderError::Missing(format!("the task has no variable {name:?}"));
            let value = task::expand(value.ok_or_else(missing)?, task, node)?;
            Ok(Zeroizing::new(value))
        }
        Placeholder::Call(function, _) => Err(task::Error::Unknown(function.to_owned()).into()),
    })
}

fn unknown(kind: &str, target: &str) -> RenderError {
    RenderError::Missing(format!("the task has no {kind} with target {target:?}"))
}

fn is_target(used: &ContentUse<'_>, target: &str) -> bool {
    match used.target {
        ReferenceTarget::File(file) => file.name == target,
        ReferenceTarget::Env(name) => name == target,
    }
}

/// Returns `NAME=value` for a content that is passed as an environment variable.
fn variable(
    name: &str,
    used: &ContentUse<'_>,
    data: Zeroizing<Vec<u8>>,
) -> Result<Zeroizing<String>, Error> {
    let refuse = |reason| Error::Variable {
        kind: used.id.kind(),
        name: used.name.to_owned(),
        variable: name.to_owned(),
        reason,
    };
    let text = std::str::from_utf8(&data).map_err(|_| refuse("it is not valid UTF-8"))?;
    if text.contains('\0') {
        return Err(refuse("it contains a NUL character"));
    }
    let length = name.len() + 1 + text.len();
    if length >= VARIABLE_BYTES_MAX {
        return Err(refuse("it is longer than 131071 bytes"));
    }
    // Allocated with the final size, so that no partial copy remains in memory.
    let mut pair = Zeroizing::new(String::with_capacity(length));
    pair.push_str(name);
    pair.push('=');
    pair.push_str(text);
    Ok(pair)
}

fn parse_owner(used: &ContentUse<'_>, part: &'static str, value: &str) -> Result<u32, Error> {
    value.parse().map_err(|_| Error::Owner {
        kind: used.id.kind(),
        name: used.name.to_owned(),
        part,
        value: value.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use types::Platform;

    use super::*;

    fn node(platform: &Platform) -> TaskNode<'_> {
        TaskNode { hostname: "m1", platform }
    }

    #[test]
    fn templates_read_environment_secrets_and_configs() {
        let platform = Platform::default();
        let mut task = crate::plan::tests::task();
        let spec = std::sync::Arc::make_mut(&mut task.spec);
        spec.container.env = vec!["PORT=80{{.Task.Slot}}".to_owned()];
        let find = |kind: &str, target: &str| match target {
            "db" => Ok(Zeroizing::new(format!("<{kind}>"))),
            other => Err(RenderError::Missing(format!("no {other}"))),
        };
        let expand = |text: &str| {
            let whole = render(text, &task, node(&platform), &find)?;
            Ok::<_, RenderError>(whole.to_string())
        };
        for (text, expected) in [
            ("plain", "plain"),
            ("a{{secret \"db\"}}b{{ config `db` }}", "a<secret>b<config>"),
            // The task is in slot 4 of the service `web`.
            ("{{.Service.Name}}:{{env \"PORT\"}}", "web:804"),
        ] {
            assert_eq!(expand(text).unwrap(), expected, "{text}");
        }
        for (text, expected) in [
            ("hunter2 {{", "template: \"{{\" is not closed by \"}}\" (at character 9)"),
            ("{{secret \"x\"}}", "no x"),
            ("{{env \"X\"}}", "the task has no variable \"X\""),
            ("{{upper \"x\"}}", "unknown placeholder {{upper}}"),
            (
                "{{secret db}}",
                "template: only fields and functions with one quoted text are supported here (at character 3)",
            ),
        ] {
            assert_eq!(expand(text).unwrap_err().to_string(), expected, "{text}");
        }
    }
}
