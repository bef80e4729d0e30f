//! Gives each member of a set its own copy of the paths that no service writes.
//!
//! The services that mount a volume run on its node, and all single files of a stack are in one
//! volume. Without copies, `./patroni.yml:/etc/patroni.yml:ro` would keep a whole set on one node. A
//! deployed service keeps the volume that it has, so that no upgrade of the client restarts it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::ServiceSpec;
use types::stack::sets::set_of;
use types::stack::volumes::{files_volume, hash, member_volume};

use crate::context::Context;
use crate::project::Project;
use crate::user_path::MountedPath;

pub(super) fn copy_settings(context: &Context, project: &mut Project) {
    if project.paths.is_empty() {
        return;
    }
    let specs = specs(project);
    let deployed = &context.input.deployed;
    let mut copies = BTreeMap::new();
    let mut members = BTreeSet::new();
    for spec in specs.iter().filter(|spec| spec.mode.replicas() == Some(1)) {
        let name = &spec.name;
        if !members.contains(name) {
            members.extend(set_of(spec, specs.iter()).into_iter().map(|member| &member.name));
        }
        let earlier = deployed.services.iter().find(|earlier| earlier.name == *name);
        let has_mounted = |volume: &str| earlier.is_some_and(|earlier| mounts(earlier, volume));
        let own = project.paths.iter().filter(|path| path.services.contains(name));
        for volume in BTreeSet::from_iter(own.map(|path| &path.volume)) {
            let copy = member_volume(&project.name, name, volume);
            let is_tied = || {
                members.contains(name)
                    && !has_mounted(volume)
                    && specs.iter().any(|other| other.name != *name && mounts(other, volume))
            };
            // The volume of a directory can have data that the project lacks, unless it is only the
            // original of other copies.
            let may_have_data = || {
                let has_copy = |other: &ServiceSpec| {
                    deployed.volumes.contains(&member_volume(&project.name, &other.name, volume))
                };
                deployed.volumes.contains(volume) && !specs.iter().any(has_copy)
            };
            if (has_mounted(&copy) || (is_tied() && !may_have_data()))
                && !is_written(&project.name, &specs, spec, volume)
            {
                copies.insert((name.clone(), volume.clone()), copy);
            }
        }
    }
    let paths = std::mem::take(&mut project.paths);
    project.paths = paths.iter().flat_map(|path| split(path, &copies)).collect();
}

/// The specs of all services. Those that build the same files will get the same image.
fn specs(project: &Project) -> Vec<ServiceSpec> {
    let built = BTreeMap::from_iter(project.services.iter().filter_map(|service| {
        let build = service.build.as_ref()?;
        let inputs = format!("{:?}", (&build.context, &build.flags, &build.dockerfile));
        Some((service.image(), hash(&inputs)))
    }));
    let specs = project.services.iter().map(|service| {
        let mut spec = project.service_spec(service);
        if let Some(inputs) = built.get(service.image()) {
            Arc::make_mut(&mut spec.task).container.image = inputs.as_str().into();
        }
        spec
    });
    specs.collect()
}

fn mounts(spec: &ServiceSpec, volume: &str) -> bool {
    spec.task.container.mounts.iter().any(|mount| mount.source == volume)
}

/// Whether any service can write what `reader` sees of a volume.
fn is_written(stack: &str, specs: &[ServiceSpec], reader: &ServiceSpec, volume: &str) -> bool {
    let has_single_files = volume == files_volume(stack);
    let all = specs.iter().flat_map(|spec| &spec.task.container.mounts);
    all.filter(|mount| mount.source == volume && !mount.read_only).any(|written| {
        let mut seen = reader.task.container.mounts.iter().filter(|mount| mount.source == volume);
        !has_single_files || seen.any(|mount| mount.volume.subpath == written.volume.subpath)
    })
}

/// One entry for each volume that has the path. `copies` is by service and original volume.
fn split(path: &MountedPath, copies: &BTreeMap<(String, String), String>) -> Vec<MountedPath> {
    let mut by_volume = BTreeMap::<&String, BTreeSet<String>>::new();
    for service in &path.services {
        let copy = copies.get(&(service.clone(), path.volume.clone()));
        by_volume.entry(copy.unwrap_or(&path.volume)).or_default().insert(service.clone());
    }
    let entries = by_volume.into_iter();
    entries
        .map(|(volume, services)| MountedPath { volume: volume.clone(), services, ..path.clone() })
        .collect()
}
