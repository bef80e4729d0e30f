//! Keeps Docker Compose away from the volumes of services.
//!
//! In the directory of the stack `shop`, Compose derives the same name `shop_data` as the stack.

use http::header::USER_AGENT;
use types::container_spec::MountKind;
use types::local::{LocalSpec, PROJECT_LABEL};

use crate::Error;
use crate::request::Request;

/// Compose calls itself `compose/VERSION`, and its first version `docker-compose/VERSION`.
fn is_from_compose(request: &Request) -> bool {
    let agent = request.headers.get(USER_AGENT).and_then(|value| value.to_str().ok());
    agent.is_some_and(|agent| agent.trim_start_matches("docker-").starts_with("compose/"))
}

/// Refuses a container of a project that would write to the volume of a service as if to its own.
pub(crate) fn check_container(request: &Request, spec: &LocalSpec) -> Result<(), Error> {
    let container = &spec.task.container;
    let Some(project) = container.labels.get(PROJECT_LABEL) else { return Ok(()) };
    for mount in container.mounts.iter().filter(|mount| mount.kind == MountKind::Volume) {
        let name = &mount.source;
        if !mount.read_only
            && request.api.machine.volumes.is_of_project(name, project)
            && let Some(holder) = request.api.machine.volumes.holder(name)
        {
            return Err(Error::conflict(format!(
                "volume {name} belongs to {holder}: use `docker stack deploy` to update a stack, \
                 or give the project another name with --project-name"
            )));
        }
    }
    Ok(())
}

/// The same for a container that is older than the service. A user may still start it by its name.
pub(crate) fn check_start(request: &Request, spec: &LocalSpec) -> Result<(), Error> {
    if is_from_compose(request) { check_container(request, spec) } else { Ok(()) }
}

/// Refuses the request with which `compose down --volumes` would remove the volume of a service.
pub(crate) fn check_removal(request: &Request, name: &str) -> Result<(), Error> {
    match request.api.machine.volumes.holder(name).filter(|_| is_from_compose(request)) {
        Some(holder) => {
            Err(Error::conflict(format!("remove {name}: volume is in use - [{holder}]")))
        }
        None => Ok(()),
    }
}
