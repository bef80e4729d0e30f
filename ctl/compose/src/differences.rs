//! Warns where Docker's rules give a stack another meaning than its files have in Docker Compose.

use std::collections::BTreeMap;

use types::ServiceSpec;
use types::constraint::Constraint;
use types::container_spec::MountKind;
use types::network::NetworkDriver;

use crate::context::Context;
use crate::deploy::is_single;
use crate::fields::Fields;
use crate::project::Project;
use crate::{files, mounts, origin};

/// The command that follows Docker Compose, also for a stack that exists.
pub(crate) const DEPLOY: &str = "\"swarmctl deploy --rules compose\"";

pub(crate) fn warn_of_project(context: &Context, project: &Project) {
    let input = context.input;
    let advice = |flag: &str| format!("the stack does not read it: use {flag}, or {DEPLOY}");
    if input.files.is_empty()
        && let Some(name) = files::override_name(context, &project.directory)
    {
        context.file_warning(name, advice("-c for each file"));
    }
    for (variable, flag, given) in [
        ("COMPOSE_FILE", "-c", &input.files),
        ("COMPOSE_PROFILES", "--profile", &input.profiles),
        ("COMPOSE_ENV_FILES", "--env-file", &input.env_files),
    ] {
        if given.is_empty() && context.variable(variable).is_some_and(|value| !value.is_empty()) {
            context.file_warning(&format!("variable {variable}"), advice(flag));
        }
    }
    warn_of_bridges(context, project);
}

fn warn_of_bridges(context: &Context, project: &Project) {
    let mut users: BTreeMap<&str, usize> = BTreeMap::new();
    for attachment in project.services.iter().flat_map(|service| &service.networks) {
        *users.entry(&attachment.network).or_default() += 1;
    }
    for network in &project.networks {
        let driver = network.spec.as_ref().and_then(|defined| defined.driver);
        let is_shared = users.get(network.key.as_str()).is_some_and(|count| *count > 1);
        if driver == Some(NetworkDriver::Bridge) && is_shared {
            let origin = origin::locate(&project.tree, &["networks", &network.key, "driver"], None);
            let message = format!(
                "services on a bridge do not reach each other by name: use overlay, or {DEPLOY}"
            );
            context.warning_at(&origin, message);
        }
    }
}

/// Warns of the mounts whose data a service can lose.
pub(crate) fn warn_of_mounts(fields: &mut Fields, spec: &ServiceSpec) {
    let is_tied = spec.task.placement.constraints.iter().any(selects_node);
    // The mounts have the order of the items, unless an item is invalid, which ends the command.
    for (item, mount) in fields.list("volumes").iter().zip(&spec.task.container.mounts) {
        match mount.kind {
            MountKind::Volume if mount.source.is_empty() && is_single(spec) => {
                item.warning(format_args!(
                    "each update deletes the data of a volume without a name: name the volume, \
                     or use {DEPLOY}"
                ));
            }
            MountKind::Bind if !is_tied && !mounts::has_absolute_source(item.node) => {
                item.warning(format_args!(
                    "this bind mount has other data on each node, and no files are sent: add a \
                     constraint that selects a node, or use {DEPLOY}"
                ));
            }
            MountKind::Volume | MountKind::Bind | MountKind::Tmpfs | MountKind::Image => {}
        }
    }
}

/// Whether a constraint selects a node by its identity or by a label that the user has given to it.
fn selects_node(constraint: &Constraint) -> bool {
    let Some((key, _)) = constraint.split_once("==") else { return false };
    let key = key.trim().to_lowercase();
    matches!(key.as_str(), "node.id" | "node.hostname" | "node.ip") || key.contains(".labels.")
}
