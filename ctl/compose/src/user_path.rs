//! Paths of the user's machine, in a form that is the same in every checkout of a project.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use types::stack::volumes::{Base, ProjectPath};

use crate::context::{Context, normalize};
use crate::fields::Item;

/// A file or directory of the user that services mount. It may be missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountedPath {
    /// The absolute path on the user's machine.
    pub local: PathBuf,
    pub path: ProjectPath,
    pub volume: String,
    /// Its path in the volume, unless it is the whole volume.
    pub inner_path: Option<String>,
    /// The names in the swarm of the services that mount it.
    pub services: BTreeSet<String>,
    /// Whether it is outside the directory of the project. Links are not resolved.
    pub is_outside: bool,
}

impl MountedPath {
    /// Its path in the volume as a mount names it, where the root is an empty text.
    pub fn subpath(&self) -> &str {
        self.inner_path.as_deref().unwrap_or_default()
    }
}

/// Writes a path of the user's machine as a [`ProjectPath`].
pub(crate) fn source(item: &Item, written: &str) -> String {
    if written != "~" && !written.starts_with("~/") {
        return relative(&item.context.directory, &item.resolve_path(written)).to_string();
    }
    if item.context.home().is_none() {
        item.error("the variable HOME is not set: set it, or use a path that starts with \"./\"");
    } else if ProjectPath::parse(written).is_none() {
        item.error("the path leaves the home directory: use a path that starts with \"../\"");
    }
    written.to_owned()
}

/// The way from one absolute path to another.
pub(crate) fn relative(from: &Path, to: &Path) -> ProjectPath {
    let start = normalize(from);
    let common = start.iter().zip(to).take_while(|(left, right)| left == right).count();
    let parts = to.iter().skip(common).map(|part| part.to_string_lossy().into_owned()).collect();
    ProjectPath { base: Base::Project { up: start.iter().count() - common }, parts }
}

/// Makes a source such as `${PWD}/data` relative, because it means a path of the user's machine.
/// `written` has the variables, `replaced` their values, and relative paths start at `directory`.
pub(crate) fn without_user_directory(
    context: &Context,
    directory: &Path,
    written: &str,
    replaced: &str,
) -> Option<String> {
    let after = |name: &str| {
        let mut words = written.split(|next: char| !next.is_ascii_alphanumeric() && next != '_');
        let is_used = words.any(|word| word == name);
        let value = context.variable(name).filter(|value| is_used && value.starts_with('/'))?;
        let rest = replaced.strip_prefix(&value).filter(|_| written.starts_with('$'))?;
        (rest.is_empty() || rest.starts_with(['/', ':'])).then_some(rest)
    };
    match after("PWD") {
        Some(rest) => Some(format!("{}{rest}", relative(directory, &context.input.directory))),
        None => after("HOME").map(|rest| format!("~{rest}")),
    }
}
