//! Applies those of Compose's rules that concern several objects of a stack.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use types::container_spec::{MountKind, plain_path};
use types::stack::volumes::unnamed_volume;

use crate::context::Context;
use crate::objects::{Object, Volume};
use crate::project::Project;
use crate::references::MountsOf;
use crate::{aliases, paths};

pub(crate) fn adapt_project(context: &Context, project: &mut Project) {
    aliases::add_compose_names(context, project);
    apply_default_addresses(project);
    crate::sidecars::adapt_project(project);
    let indexes = project.service_indexes();
    // In this order, a service has inherited its mounts before it passes them on.
    let order: Vec<_> = project.start_order().iter().map(|next| indexes[&next.name]).collect();
    for heir in order {
        for entry in std::mem::take(&mut project.services[heir].mounts_of) {
            // A missing service has been reported as a dependency.
            if let Some(&owner) = indexes.get(&entry.service) {
                inherit_mounts(context, project, heir, owner, &entry);
            }
        }
    }
    paths::assign_volumes(context, project);
}

/// A bridge can keep the ports of its containers private, so they stay private without it.
fn apply_default_addresses(project: &mut Project) {
    let networks = project.networks.iter();
    let addresses: BTreeMap<&String, IpAddr> = networks
        .filter_map(|network| Some((&network.key, network.spec.as_ref()?.port_address?)))
        .collect();
    for service in &mut project.services {
        let address = service.networks.iter().find_map(|used| addresses.get(&used.network));
        for port in &mut service.spec.endpoint.ports {
            port.host_ip = port.host_ip.or(address.copied());
        }
    }
}

/// Copies the volumes and bind mounts of the service at the index `owner` to that at `heir`.
fn inherit_mounts(
    context: &Context,
    project: &mut Project,
    heir: usize,
    owner: usize,
    entry: &MountsOf,
) {
    let mut mounts = project.services[owner].spec.task.container.mounts.clone();
    mounts.retain(|mount| matches!(mount.kind, MountKind::Volume | MountKind::Bind));
    let advice = "a VOLUME of the other service's image is only shared if its \"volumes\" list it";
    if mounts.is_empty() {
        context.error_at(&entry.origin, advice);
    } else if let Err(problem) = context.budget.spend(mounts.len()) {
        context.error_at(&entry.origin, problem);
        return;
    }
    context.warning_at(&entry.origin, advice);
    let owner_name = project.service_name(&entry.service);
    let own = &mut Arc::make_mut(&mut project.services[heir].spec.task).container.mounts;
    let taken: BTreeSet<_> = own.iter().map(|mount| plain_path(&mount.target)).collect();
    mounts.retain(|mount| !taken.contains(&plain_path(&mount.target)));
    for mut mount in mounts {
        if mount.source.is_empty() {
            // The managers give the same name to the mount of the owner.
            mount.source = unnamed_volume(&project.name, &owner_name, &mount.target);
            let name = Some(mount.source.clone());
            let spec = Some(Volume::default());
            project.volumes.push(Object { key: mount.source.clone(), name, spec });
        }
        mount.read_only |= entry.is_read_only;
        own.push(mount);
    }
}
