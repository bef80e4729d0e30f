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

use types::container_spec::{ContainerSpec, Mount, MountKind};
use types::service::ServiceMode;
use types::stack::STACK_LABEL;
use types::volume_layout::is_data_path;
use types::{Service, ServiceSpec};

use crate::State;

/// Two servers have no majority without each other, so no order of stops helps them.
const MEMBERS_MIN: u64 = 3;

impl State {
    /// The services whose slots form a set with those of `service`, including itself, ordered by
    /// name. It is empty if the service is in no set.
    pub fn set_of<'s>(&'s self, service: &Service) -> Vec<&'s Service> {
        let stack = service.spec.labels.get(STACK_LABEL);
        let Some(stack) = stack.filter(|_| data_mounts(&service.spec).next().is_some()) else {
            return vec![];
        };
        let services = self.services_of_stack(stack).map(|other| &**other);
        let alike = Vec::from_iter(
            services
                .filter(|other| slots(other) > 0 && is_same_program(&other.spec, &service.spec)),
        );
        let mut set = alike.clone();
        set.retain(|member| has_own_volume(member, &alike));
        let count = set.iter().map(|member| slots(member)).fold(0, u64::saturating_add);
        if count < MEMBERS_MIN || set.iter().all(|member| member.id != service.id) {
            return vec![];
        }
        set.sort_unstable_by_key(|member| &member.spec.name);
        set
    }
}

/// The number of slots that can be members. Jobs and migrations end, and global services are agents
/// of their nodes.
fn slots(service: &Service) -> u64 {
    match service.spec.mode {
        ServiceMode::Replicated { replicas } if !service.is_migration() => replicas,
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

/// Whether each slot of a service writes data that neither its other slots nor the services in
/// `alike` write. The same name means different data on different nodes.
fn has_own_volume(service: &Service, alike: &[&Service]) -> bool {
    let placement = &service.spec.task.placement;
    data_mounts(&service.spec).any(|mount| {
        let is_per_node = mount.volume.driver_config.binds_to_node() == Some(true);
        let is_shared_with = |other: &&Service| {
            other.id != service.id
                && data_mounts(&other.spec).any(|theirs| theirs.source == mount.source)
                && !mount.source.contains(".Service.")
                && (!is_per_node || other.spec.task.placement.constraints == placement.constraints)
        };
        let differs_by_slot = slots(service) == 1
            || mount.source.contains(".Task.Slot")
            || (is_per_node && placement.max_replicas == 1);
        differs_by_slot && !alike.iter().any(is_shared_with)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{ServiceId, Timestamp, Version};

    use super::*;
    use crate::{Action, Transaction};

    /// Each text is `REPLICAS IMAGE VOLUME [ARGUMENT…]`. Returns the size of the first one's set.
    fn size_of_set(texts: &[&str]) -> usize {
        let services = (1..).zip(texts).map(|(number, text)| {
            let words = Vec::from_iter(text.split(' '));
            let mut service = types::testing::service(number);
            service.spec.labels.insert(STACK_LABEL.to_owned(), "s".to_owned());
            service.spec.mode = ServiceMode::Replicated { replicas: words[0].parse().unwrap() };
            let container = &mut Arc::make_mut(&mut service.spec.task).container;
            container.image = words[1].into();
            container.args = words[3..].iter().map(ToString::to_string).collect();
            let source = words[2].trim_end_matches(":ro").to_owned();
            container.mounts = vec![Mount {
                kind: if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume },
                read_only: words[2].ends_with(":ro"),
                source,
                target: "/data".to_owned(),
                ..Mount::default()
            }];
            Action::Create(service.into())
        });
        let mut state = State::default();
        let transaction = Transaction { now: Timestamp(1), actions: services.collect() };
        state.apply(Version { index: 1 }, &transaction).unwrap();
        state.set_of(state.service(ServiceId::from_number(1)).unwrap()).len()
    }

    #[test]
    fn set_has_one_image_one_program_and_a_volume_for_each_member() {
        let table: [(&[&str], usize); 14] = [
            (&["1 db a", "1 db b", "1 db c"], 3),
            (&["1 db /srv/a", "1 db /srv/b", "1 db /srv/c"], 3),
            (&["1 db a --first", "1 db b", "1 db:2 c --other"], 3),
            (&["1 db a etcd -a", "1 db b /bin/etcd -b", "1 db c etcd", "1 db d haproxy"], 3),
            (&["3 db a-{{.Task.Slot}}"], 1),
            (&["2 db a-{{.Task.Slot}}", "1 db b"], 2),
            (&["1 db a", "1 db b"], 0),
            (&["1 db a", "1 db b", "0 db c"], 0),
            (&["1 db a", "1 db b", "1 other c"], 0),
            (&["1 db a", "1 db b worker", "1 db c cron"], 0),
            (&["1 db a", "1 db a", "1 db a"], 0),
            (&["1 db a:ro", "1 db b", "1 db c", "1 db d"], 0),
            (&["3 db a"], 0),
            (&["3 db a-{{.Task.ID}}"], 0),
        ];
        for (texts, size) in table {
            assert_eq!(size_of_set(texts), size, "{texts:?}");
        }
    }
}
