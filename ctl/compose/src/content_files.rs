//! Finds the files of a project's secrets and configs, and those with the variables of an `include`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use yaml::Node;

use crate::context::{Context, Variables};
use crate::dotenv::Values;
use crate::project::Project;
use crate::used_files::{FileRole, UsedFile};

/// Adds the secrets and configs to the files that have been noted while the project was read.
pub(crate) fn used_files(context: &Context, project: &Project) -> Vec<UsedFile> {
    // Even a `.env` that another file replaces has passwords, such as those for development.
    context.note_file(&project.directory.join(".env"), FileRole::Dotenv);
    // `project.secrets` lacks the unused ones, such as those of another profile.
    for (key, local) in secret_files(context, &project.tree) {
        // Only the merged files tell the role of a secret that `note_secrets` has seen.
        let noted = UsedFile { local: local.clone(), role: FileRole::Secret(key.clone()) };
        context.used_files.borrow_mut().retain(|file| *file != noted);
        let object = project.secrets.iter().find(|object| object.key == *key);
        let needs_mount = object.and_then(|object| object.spec.as_ref()?.mount_source.as_ref());
        let is_mounted = project.paths.iter().any(|mounted| mounted.local == local);
        let role = if needs_mount.is_some() && is_mounted {
            FileRole::MountedSecret(key.clone())
        } else {
            FileRole::Secret(key.clone())
        };
        context.note_file(&local, role);
    }
    for config in &project.configs {
        if let Some(content) = config.spec.as_ref().filter(|spec| spec.mount_source.is_none())
            && let Some(path) = &content.path
        {
            context.note_file(path.as_ref(), FileRole::Config(project.config_name(&config.key)));
        }
    }
    context.used_files.take()
}

/// Notes the secrets of one document. A later one can override them, but their files stay private.
pub(crate) fn note_secrets(context: &Context, document: &Node) {
    for (key, local) in secret_files(context, document) {
        context.note_file(&local, FileRole::Secret(key.clone()));
    }
}

fn secret_files<'n>(context: &Context, document: &'n Node) -> Vec<(&'n String, PathBuf)> {
    let secrets = document.get("secrets").and_then(Node::map).into_iter().flatten();
    let files = secrets.filter_map(|(key, secret)| {
        let file = secret.get("file")?;
        Some((key, context.resolve(&file.position.file.directory, file.text()?)))
    });
    files.collect()
}

/// Notes the `env_file` of an `include`, whose files have `used` some of their `variables`.
pub(crate) fn note_included_values(
    context: &Context,
    path: &Path,
    mut values: Values,
    used: &BTreeSet<String>,
    variables: &Variables,
) {
    // The environment, the including project and later files override a value.
    values.retain(|name, value| {
        used.contains(name) && *value == context.lookup_variable(name, variables)
    });
    let applied = values.into_values().flatten().filter(|value| !value.is_empty());
    context.note_file(path, FileRole::IncludedValues(applied.collect()));
}
