//! Finds the stack that a directory has deployed under its earlier name.
//!
//! After `mv shop store`, the same files describe the stack `store`. It would start with empty volumes,
//! while `shop` keeps running with the data. Only the user knows whether that is meant to be a copy.

use std::collections::{BTreeMap, BTreeSet};

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use proto::control::ListServicesRequest;
use types::container_spec::MountKind;
use types::risk::{Risk, RiskKind};
use types::stack::STACK_LABEL;
use types::{ServiceSpec, StackSpec};

use super::notes::{Notes, program};
use super::stored::Stored;

/// The risk of a new stack that is only named after its directory, if another one runs its files.
pub(super) async fn find(
    connection: &Connection,
    new: &StackSpec,
    notes: &Notes,
) -> Result<Option<Risk>, Error> {
    if new.services.iter().all(|service| volumes(&new.name, service).is_empty()) {
        return Ok(None);
    }
    let list = connection.control().list_services(ListServicesRequest::default()).await?;
    let mut stacks: BTreeMap<String, Vec<ServiceSpec>> = BTreeMap::new();
    for view in list.into_views()? {
        if let Some(stack) = view.service.spec.labels.get(STACK_LABEL) {
            stacks.entry(stack.clone()).or_default().push(view.service.spec);
        }
    }
    for (old, _) in stacks.iter().filter(|(old, services)| continues(new, old, services)) {
        if !notes.is_of_other_repository(&Stored::read(connection, old).await?.notes) {
            let name = &new.name;
            let problem = format!(
                "stack {name} is named after its directory, and starts empty, although stack {old} \
                 has the same services and their data"
            );
            let remedy = format!(
                "to continue with that data, add \"name: {old}\" to the file; for a second stack, add \
                 \"name: {name}\""
            );
            return Ok(Some(Risk::new(RiskKind::LeftData, "", old, problem, &remedy)));
        }
    }
    Ok(None)
}

/// Whether `new` has all services of the stack `old`, and the same volumes in those with data.
fn continues(new: &StackSpec, old: &str, services: &[ServiceSpec]) -> bool {
    let has_successor = |service: &ServiceSpec| {
        let data = volumes(old, service);
        let name = service.name.strip_prefix(old);
        let mut namesakes =
            new.services.iter().filter(|next| next.name.strip_prefix(&new.name) == name);
        namesakes.any(|next| {
            data.is_empty()
                || (data == volumes(&new.name, next)
                    && image(old, service) == image(&new.name, next))
        })
    };
    services.iter().any(|service| !volumes(old, service).is_empty())
        && services.iter().all(has_successor)
}

/// The names and targets of the volumes that a service writes, without the name of their stack.
fn volumes<'s>(stack: &str, service: &'s ServiceSpec) -> BTreeSet<(&'s str, &'s str)> {
    let mounts = service.task.container.mounts.iter();
    let written = mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.read_only);
    written.filter_map(|mount| Some((mount.source.strip_prefix(stack)?, &*mount.target))).collect()
}

/// The name of a built image begins with that of its stack.
fn image<'s>(stack: &str, service: &'s ServiceSpec) -> Option<&'s str> {
    program(&service.task.container.image).map(|name| name.strip_prefix(stack).unwrap_or(name))
}
