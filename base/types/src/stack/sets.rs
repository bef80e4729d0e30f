//! Sets: the servers of a program that replicates itself, such as etcd or Galera.
//!
//! A *set* is three or more slots of a stack with one image and one program, each with a volume of
//! its own. These *members* can be services with one replica each, or the replicas of one service.
//! Sets follow from the specs alone, and no rule knows a particular program:
//!
//! ```text
//! etcd1, etcd2, etcd3   image db, command `etcd --name …`, a volume each   a set
//! pg1, pg2, pg3         image db, no command, a volume each                another set
//! proxy                 image db, command `haproxy`                        in no set
//! ```

use std::collections::HashMap;

use super::volumes::FROM_IMAGE_LABEL;
use crate::ServiceSpec;
use crate::container_spec::{ContainerSpec, Mount, MountKind};
use crate::service::ServiceMode;
use crate::volume_layout::is_data_path;

/// Two servers have no majority without each other, so no order of stops helps them.
const MEMBERS_MIN: u64 = 3;

/// Those services of a `stack` whose slots form a set with those of `service`, including itself,
/// ordered by name. It is empty if the service is in no set.
pub fn set_of<'s>(
    service: &ServiceSpec,
    stack: impl Iterator<Item = &'s ServiceSpec>,
) -> Vec<&'s ServiceSpec> {
    if data_mounts(service).next().is_none() {
        return vec![];
    }
    let mut set =
        Vec::from_iter(stack.filter(|other| slots(other) > 0 && is_same_program(other, service)));
    let mut writers: HashMap<&str, Vec<&ServiceSpec>> = HashMap::new();
    for &spec in &set {
        data_mounts(spec).for_each(|mount| writers.entry(&mount.source).or_default().push(spec));
    }
    set.retain(|member| has_own_volume(member, &writers));
    let count = set.iter().map(|member| slots(member)).fold(0, u64::saturating_add);
    if count < MEMBERS_MIN || set.iter().all(|member| member.name != service.name) {
        return vec![];
    }
    set.sort_unstable_by_key(|member| &member.name);
    set
}

/// The number of slots that can be members. Jobs end, and global services are agents of their nodes.
fn slots(service: &ServiceSpec) -> u64 {
    match service.mode {
        ServiceMode::Replicated { replicas } => replicas,
        _ => 0,
    }
}

/// Tags do not count, because members keep their set while they are upgraded one by one. Services
/// that build the same files get different names for the same image.
fn is_same_program(left: &ServiceSpec, right: &ServiceSpec) -> bool {
    let [left, right] = [left, right].map(|spec| &spec.task.container);
    let references = [left, right].map(|container| container.image.reference());
    let is_same_image = match references {
        [Some(one), Some(other)] => {
            one.is_same_repository(other)
                || (one.digest().is_some() && one.digest() == other.digest())
        }
        _ => left.image == right.image,
    };
    is_same_image && program(left) == program(right)
}

/// The file name of the program; `None` for that of the image, which may get options.
fn program(container: &ContainerSpec) -> Option<&str> {
    let first = container.command.first().or(container.args.first())?;
    first.rsplit('/').next().filter(|_| !first.starts_with('-'))
}

/// The writable mounts whose data outlasts a task.
fn data_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task.container.mounts.iter().filter(|mount| {
        let source = &mount.source;
        let is_lasting = if mount.kind == MountKind::Volume {
            !source.is_empty() && !source.contains(".Task.ID") && !source.contains(".Task.Name")
        } else {
            mount.kind == MountKind::Bind && is_data_path(source)
        };
        is_lasting && !mount.read_only
    })
}

/// Whether each slot of a service writes data that neither its other slots nor the other
/// `writers` of its source write. The same name means different data on different nodes.
fn has_own_volume(service: &ServiceSpec, writers: &HashMap<&str, Vec<&ServiceSpec>>) -> bool {
    let placement = &service.task.placement;
    data_mounts(service).any(|mount| {
        let is_per_node = mount.volume.driver_config.binds_to_node() == Some(true);
        let is_shared_with = |other: &&ServiceSpec| {
            other.name != service.name
                && !mount.source.contains(".Service.")
                && (!is_per_node || other.task.placement.constraints == placement.constraints)
        };
        // Each replica of a web server gets a volume for the `VOLUME` of its image, and is no member.
        let is_declared = !mount.volume.labels.contains_key(FROM_IMAGE_LABEL);
        let differs_by_slot = slots(service) == 1
            || (is_declared && mount.source.contains(".Task.Slot"))
            || (is_declared && is_per_node && placement.max_replicas == 1);
        differs_by_slot && !writers[mount.source.as_str()].iter().any(is_shared_with)
    })
}
