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
        preparation.secrets = blocking(move || {
            let contents = shared.contents.lock().clone();
            gather(&task, shared.node(), &contents, &shared.runtime)
        })
        .await?;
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
    #[error("{kind} {name:?}: {field} {value:?} is not a valid number")]
    Owner { kind: &'static str, name: String, field: &'static str, value: String },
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
    #[error("its placeholders insert more than {} MiB", INSERTED_BYTES_MAX >> 20)]
    TooLong,
    /// A referenced secret, config or variable is not available.
    #[error("{0}")]
    Missing(String),
}

/// A small template can repeat a large content until the daemon has no memory left.
const INSERTED_BYTES_MAX: usize = 8 << 20;

/// Returns a referenced content, by kind (`secret` or `config`) and target.
type Finder<'a> = &'a dyn Fn(&str, &str) -> Result<Zeroizing<String>, RenderError>;

impl From<Error> for executor::Error {
    fn from(error: Error) -> Self {
        match &error {
            // The managers have not sent the content yet.
            Error::Content(ContentError::Waiting { .. }) => Self::Temporary(error.to_string()),
            _ => Self::Fatal(error.to_string()),
        }
    }
}

/// A decrypted content that becomes a file in the container.
struct OpenedFile<'a> {
    data: Zeroizing<Vec<u8>>,
    target: &'a FileTarget,
    content_use: ContentUse<'a>,
}

/// Decrypts all secrets and configs of `task` into memory that only its container sees. Blocks.
fn gather(
    task: &Task,
    node: TaskNode<'_>,
    contents: &Contents,
    runtime: &Runtime,
) -> Result<ContainerSecrets, Error> {
    let mut env = vec![];
    let mut files = BTreeMap::new();
    for content_use in task.spec.container.contents() {
        let data = open_content(task, node, contents, &content_use)?;
        if let ReferenceTarget::Env(name) = content_use.target {
            env.push(variable(name, &content_use, data)?);
        } else if let Some((path, target)) = content_use.file() {
            // Paths are normalized, and a later content replaces an earlier one at the same path.
            files.insert(plain_path(&path), OpenedFile { data, target, content_use });
        }
    }
    // Files below `SECRETS_DIR` are mounted as one directory. All other files get numbers as names
    // in a second mount, and are mounted one by one on their targets.
    let secrets_prefix = format!("{SECRETS_DIR}/");
    // The directory would hide a volume or a bind mount below it.
    let mut targets = task.spec.container.mounts.iter().map(|mount| plain_path(&mount.target));
    let has_mount_below = targets.any(|target| target.starts_with(&secrets_prefix));
    let mut in_secrets_dir = vec![];
    let mut elsewhere = vec![];
    let mut elsewhere_targets = vec![];
    for (path, OpenedFile { data, target, content_use }) in &files {
        let uid = parse_owner(content_use, "uid", &target.uid)?;
        let gid = parse_owner(content_use, "gid", &target.gid)?;
        let mode = target.mode;
        if let Some(name) = path.strip_prefix(&secrets_prefix).filter(|_| !has_mount_below) {
            in_secrets_dir.push(ContentFile { path: name.to_owned(), uid, gid, mode, data });
        } else {
            let number = elsewhere_targets.len().to_string();
            elsewhere_targets.push((number.clone(), path.clone()));
            elsewhere.push(ContentFile { path: number, uid, gid, mode, data });
        }
    }
    let mut mounts = vec![];
    if !in_secrets_dir.is_empty() {
        let mount = runtime.content_mount(&in_secrets_dir).map_err(Error::Mount)?;
        mounts.push(SecretMount { mount, target: MountTarget::Directory(SECRETS_DIR.to_owned()) });
    }
    if !elsewhere.is_empty() {
        let mount = runtime.content_mount(&elsewhere).map_err(Error::Mount)?;
        mounts.push(SecretMount { mount, target: MountTarget::Files(elsewhere_targets) });
    }
    Ok(ContainerSecrets { env, mounts })
}

/// Returns the content, rendered if it is a template.
fn open_content(
    task: &Task,
    node: TaskNode<'_>,
    contents: &Contents,
    content_use: &ContentUse<'_>,
) -> Result<Zeroizing<Vec<u8>>, Error> {
    let opened = contents.open(task.id, content_use)?;
    if !opened.is_template {
        return Ok(opened.data);
    }
    let failed = |source| Error::Template {
        kind: content_use.id.kind(),
        name: content_use.name.to_owned(),
        source,
    };
    let text = std::str::from_utf8(&opened.data).map_err(|_| failed(RenderError::NotUtf8))?;
    let find = |kind: &str, target: &str| -> Result<Zeroizing<String>, RenderError> {
        let missing =
            || RenderError::Missing(format!("the task has no {kind} with target {target:?}"));
        let mut uses = task.spec.container.contents();
        let referenced_use = uses.find(|other| other.id.kind() == kind && is_target(other, target));
        let referenced = contents
            .open(task.id, &referenced_use.ok_or_else(missing)?)
            .map_err(|error| RenderError::Missing(error.to_string()))?;
        let inserted = std::str::from_utf8(&referenced.data).map_err(|_| RenderError::NotUtf8)?;
        Ok(Zeroizing::new(inserted.to_owned()))
    };
    let mut rendered = render(text, task, node, &find).map_err(failed)?;
    // The buffer is moved, because a copy of it would not be zeroized.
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
    let value_of = |placeholder: Placeholder<'_>| match placeholder {
        Placeholder::Field(field) => Ok(Zeroizing::new(task::value(&field, task, node)?)),
        Placeholder::Call(kind @ ("secret" | "config"), target) => find(kind, target),
        Placeholder::Call("env", name) => {
            // The last definition of a variable counts.
            let mut variables = task.spec.container.env.iter().rev();
            let value = variables.find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
            let missing = || RenderError::Missing(format!("the task has no variable {name:?}"));
            let value = task::expand(value.ok_or_else(missing)?, task, node)?;
            Ok(Zeroizing::new(value))
        }
        Placeholder::Call(function, _) => Err(task::Error::Unknown(function.to_owned()).into()),
    };
    let mut inserted_bytes = 0;
    Template::parse(text)?.fill(|placeholder| {
        let value = value_of(placeholder)?;
        inserted_bytes += value.len();
        if inserted_bytes > INSERTED_BYTES_MAX { Err(RenderError::TooLong) } else { Ok(value) }
    })
}

fn is_target(content_use: &ContentUse<'_>, target: &str) -> bool {
    match content_use.target {
        ReferenceTarget::File(file) => file.name == target,
        ReferenceTarget::Env(name) => name == target,
    }
}

/// Returns `NAME=value` for a content that is passed as an environment variable.
fn variable(
    name: &str,
    content_use: &ContentUse<'_>,
    data: Zeroizing<Vec<u8>>,
) -> Result<Zeroizing<String>, Error> {
    let refuse = |reason| Error::Variable {
        kind: content_use.id.kind(),
        name: content_use.name.to_owned(),
        variable: name.to_owned(),
        reason,
    };
    let text = std::str::from_utf8(&data).map_err(|_| refuse("it is not valid UTF-8"))?;
    if text.contains('\0') {
        return Err(refuse("it contains a NUL character"));
    }
    let length = name.len() + "=".len() + text.len();
    // The limit includes the final NUL, so `length` must stay below it.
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

fn parse_owner(
    content_use: &ContentUse<'_>,
    field: &'static str,
    value: &str,
) -> Result<u32, Error> {
    value.parse().map_err(|_| Error::Owner {
        kind: content_use.id.kind(),
        name: content_use.name.to_owned(),
        field,
        value: value.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use types::Platform;

    use super::*;

    #[test]
    fn templates_read_environment_secrets_and_configs() {
        let platform = Platform::default();
        let mut task = crate::plan::tests::task();
        let spec = std::sync::Arc::make_mut(&mut task.spec);
        spec.container.env = vec!["PORT=80{{.Task.Slot}}".to_owned()];
        let find = |kind: &str, target: &str| match target {
            "db" => Ok(Zeroizing::new(format!("<{kind}>"))),
            "large" => Ok(Zeroizing::new("x".repeat(5 << 20))),
            other => Err(RenderError::Missing(format!("no {other}"))),
        };
        let expand = |text: &str| {
            let node = TaskNode { hostname: "m1", platform: &platform };
            render(text, &task, node, &find).map(|rendered| rendered.to_string())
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
            ("{{config `large`}}{{config `large`}}", "its placeholders insert more than 8 MiB"),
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
