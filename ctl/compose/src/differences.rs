//! Warns where Docker's rules give a stack another meaning than its files have in Docker Compose.

use itertools::Itertools as _;
use types::network::NetworkDriver;

use crate::context::Context;
use crate::project::Project;
use crate::unsupported::DEPLOY;
use crate::{files, origin};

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
    let attachments = project.services.iter().flat_map(|service| &service.networks);
    let users = attachments.counts_by(|attachment| attachment.network.as_str());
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
