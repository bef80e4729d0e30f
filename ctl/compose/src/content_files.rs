//! Finds the files of a project's secrets and configs.

use crate::context::Context;
use crate::node::Node;
use crate::project::Project;
use crate::used_files::{FileRole, UsedFile};

/// Adds the secrets and configs to the files that have been noted while the project was read.
pub(crate) fn used_files(context: &Context, project: &Project) -> Vec<UsedFile> {
    // Even a `.env` that another file replaces has passwords, such as those for development.
    context.note_file(&project.directory.join(".env"), FileRole::Dotenv);
    // `project.secrets` lacks the unused ones, such as those of another profile.
    for (key, secret) in project.tree.get("secrets").and_then(Node::map).into_iter().flatten() {
        let Some(file) = secret.get("file") else { continue };
        let Some(written) = file.text() else { continue };
        let local = context.resolve(&file.position.file.directory, written);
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
