//! Groups: single services that share something local, and so belong on one node.
//!
//! If `app` mounts `files` and `cache`, `cron` mounts `files`, and `proxy` mounts `cache`, all three
//! form a group. Groups follow from the specs, because a node only reports a volume after the first
//! task has created it, when the other tasks already have their nodes.
//!
//! Under Compose's rules, a shared bind mount, `docker.sock` and a shared network namespace also
//! form a group, and replicas that share files belong to it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use types::container_spec::Mount;
use types::one_off::owning_stack;
use types::service::ServiceMode;
use types::stack::STACK_LABEL;
use types::{NodeId, Service, ServiceSpec, Task, TaskSpec};

use crate::mounts::lasting_volumes;
use crate::{Placement, Volumes, fixed_name, is_data_bind, is_evicted, written_binds};

/// The thing that the members of a group share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bond {
    /// Something local, for whose node the members wait.
    Volumes,
    /// A stack whose services prefer one node: it has Compose's rules, or a service looks for the
    /// other containers through `docker.sock`. The sets that are spread do not belong to it.
    Stack,
}

#[derive(Clone, Debug)]
pub struct Group<'s> {
    /// Ordered by ID. A service is only alone in a group if it has several tasks.
    pub members: Vec<&'s Service>,
    /// The volumes that several members mount. Empty for [`Bond::Stack`].
    pub volumes: BTreeSet<String>,
}

/// Whether a service has one replica, or is a job with one task in each run.
#[must_use]
pub fn is_single(spec: &ServiceSpec) -> bool {
    matches!(
        spec.mode,
        ServiceMode::Replicated { replicas: 1 }
            | ServiceMode::ReplicatedJob { total_completions: 1, .. }
    )
}

/// Whether all tasks of a service belong on one node. Under Compose's rules, replicas share their
/// files as on one machine. Their placement can ask to spread them, except on the volume of a path.
#[must_use]
pub fn runs_on_one_node(spec: &ServiceSpec) -> bool {
    let task = &spec.task;
    if is_single(spec) || !task.rules().keeps_sharers_together() || spec.mode.is_global() {
        return is_single(spec);
    }
    if task.sidecar().is_some() || task.is_sidecar() {
        return true;
    }
    let spreads = asks_to_spread(task);
    let local = lasting_volumes(task).filter(|mount| mount.volume.driver_config.is_local());
    let mut shared = local.chain(written_binds(task)).filter(|mount| !mount.source.contains("{{"));
    shared.any(|mount| !spreads || task.is_project_path(mount))
}

/// Whether the placement of a service distributes its replicas over the nodes.
#[must_use]
pub fn asks_to_spread(task: &TaskSpec) -> bool {
    task.placement.max_replicas > 0 || !task.placement.preferences.is_empty()
}

/// Whether one of two bind mounts sees what is written through the other.
fn shares_files(left: &Mount, right: &Mount) -> bool {
    let [one, other] = [left, right].map(|mount| Path::new(&mount.source));
    is_data_bind(left)
        && is_data_bind(right)
        && !(left.read_only && right.read_only)
        && (one.starts_with(other) || other.starts_with(one))
}

impl<'s> Volumes<'s> {
    /// The group of a service; `None` if this bond ties it to no other service.
    #[must_use]
    pub fn group_of(&self, service: &'s Service, bond: Bond) -> Option<Group<'s>> {
        if !runs_on_one_node(&service.spec) {
            return None;
        }
        let group = match bond {
            Bond::Volumes => self.sharers(service),
            Bond::Stack => {
                if !service.spec.task.rules().prefers_one_node() {
                    self.socket_users(service).next()?;
                }
                let stack = self.state.services_of_stack(service.spec.labels.get(STACK_LABEL)?);
                let singles = stack.filter(|member| runs_on_one_node(&member.spec));
                let mut members: Vec<&Service> = singles.map(AsRef::as_ref).collect();
                self.state.remove_spread_sets(&mut members);
                members.iter().find(|member| member.id == service.id)?;
                Group { members, volumes: BTreeSet::new() }
            }
        };
        (group.members.len() > 1 || !is_single(&service.spec)).then_some(group)
    }

    /// The services that look for the containers of a service's stack. One with constraints does
    /// not: it usually runs on a manager, and asks for services instead of containers.
    pub fn socket_users(&self, service: &'s Service) -> impl Iterator<Item = &'s Service> {
        let stack = service.spec.labels.get(STACK_LABEL).into_iter();
        let users = stack.flat_map(|stack| self.state.services_with_socket(stack));
        users
            .map(|user| &**user)
            .filter(|user| is_single(&user.spec) && user.spec.task.placement.constraints.is_empty())
    }

    fn sharers(&self, first: &'s Service) -> Group<'s> {
        let mut members = BTreeMap::from([(first.id, first)]);
        let mut volumes = BTreeSet::new();
        let mut unvisited = vec![first];
        let mut visited = BTreeSet::new();
        let mut visited_stacks = BTreeSet::new();
        while let Some(member) = unvisited.pop() {
            let mut found = self.bind_sharers(member);
            found.extend(self.network_sharers(member));
            if self.needs_socket_node(member)
                && visited_stacks.insert(member.spec.labels.get(STACK_LABEL))
            {
                let siblings = self.compose_services_beside(member);
                found.extend(siblings.filter(|sibling| self.needs_socket_node(sibling)));
            }
            for name in self.local_names(member) {
                if !visited.insert(name.clone()) {
                    continue;
                }
                let mut users = self.possible_owners(&name);
                users.retain(|user| {
                    runs_on_one_node(&user.spec) && self.local_names(user).contains(&name)
                });
                if users.len() > 1 && !self.copies(&name).iter().any(|copy| copy.is_shared()) {
                    found.extend(users);
                    volumes.insert(name);
                }
            }
            found.retain(|&user| members.insert(user.id, user).is_none());
            unvisited.extend(found);
        }
        Group { members: members.into_values().collect(), volumes }
    }

    /// Whether `docker.sock` binds a service to the others of its stack, and is no mere preference.
    fn needs_socket_node(&self, service: &'s Service) -> bool {
        let spec = &service.spec;
        spec.task.rules().keeps_sharers_together()
            && runs_on_one_node(spec)
            && spec.task.placement.constraints.is_empty()
            && self.socket_users(service).next().is_some()
    }

    fn bind_sharers(&self, service: &Service) -> Vec<&'s Service> {
        let own = &service.spec.task.container.mounts;
        if !own.iter().any(is_data_bind) {
            return vec![];
        }
        let sharers = self.compose_services_beside(service).filter(|other| {
            let mut mounts = other.spec.task.container.mounts.iter();
            mounts.any(|theirs| own.iter().any(|ours| shares_files(ours, theirs)))
                && runs_on_one_node(&other.spec)
        });
        sharers.collect()
    }

    /// The service `name`, unless it is outside of the stack of `guest`, which wants its network.
    #[must_use]
    pub fn sidecar(&self, guest: &Service, name: &str) -> Option<&'s Service> {
        let sidecar = self.state.service_by_name(name)?;
        (owning_stack(&sidecar.spec.labels) == owning_stack(&guest.spec.labels))
            .then_some(&**sidecar)
    }

    /// The services that run in the network namespace of `sidecar`, without one-off jobs.
    pub fn guests(&self, sidecar: &'s Service) -> impl Iterator<Item = &'s Service> {
        let siblings = self.compose_services_beside(sidecar);
        siblings.filter(move |other| other.spec.task.sidecar() == Some(&*sidecar.spec.name))
    }

    /// A one-off job follows its sidecar, but has no say about the node.
    fn network_sharers(&self, service: &'s Service) -> Vec<&'s Service> {
        let task = &service.spec.task;
        match task.sidecar() {
            Some(name) if !task.is_one_off() => Vec::from_iter(self.sidecar(service, name)),
            None if task.is_sidecar() => self.guests(service).collect(),
            Some(_) | None => vec![],
        }
    }

    /// The members of a service's group that move with it under Compose's rules, including itself.
    #[must_use]
    pub fn companions(&self, service: &'s Service) -> Vec<&'s Service> {
        if !service.spec.task.rules().keeps_sharers_together() || !runs_on_one_node(&service.spec) {
            return vec![];
        }
        self.sharers(service).members
    }

    /// The copies with data that the volumes of a service have in its first slot, with their names.
    #[must_use]
    pub fn data_of(&self, service: &Service) -> Vec<(String, NodeId)> {
        let mut found = vec![];
        for name in self.local_names(service) {
            let copies = self.copies(&name).into_iter().filter(|copy| copy.has_local_data());
            found.extend(copies.map(|copy| (name.clone(), copy.node)));
        }
        found
    }

    /// The volumes of a single service that may be local. Those of a plugin count until a node
    /// reports them as shared.
    fn local_names(&self, service: &Service) -> Vec<String> {
        if lasting_volumes(&service.spec.task).next().is_none() {
            return vec![];
        }
        let task = self.next_single_task(service);
        lasting_volumes(&task.spec).filter_map(|mount| fixed_name(mount, &task)).collect()
    }

    pub(crate) fn next_single_task(&self, service: &Service) -> Task {
        let slots = self.slots(service);
        // A service that was just scaled down still has the slots that it is about to lose.
        let oldest = (slots.len() > 1).then(|| self.slots_by_age(service).first().copied());
        self.next_task(service, oldest.flatten().or(slots.first().copied()).unwrap_or(1))
    }

    /// The nodes that have the volumes of a single service, or the node that is about to create
    /// them. `planned` is the node of an assignment that is not stored yet.
    #[must_use]
    pub fn placement_of_member(
        &self,
        service: &Service,
        planned: Option<NodeId>,
    ) -> Option<Placement> {
        let next = self.next_single_task(service);
        let has_same_volume = |task: &Task| {
            lasting_volumes(&task.spec)
                .any(|used| lasting_volumes(&next.spec).any(|mount| mount.source == used.source))
        };
        let assigned = self.state.tasks_in_slot(service.id, next.slot).find(|task| {
            task.is_runnable()
                && task.holds_resources()
                && has_same_volume(task)
                && !is_evicted(self.state, task)
        });
        match planned.or(assigned.and_then(|task| task.node_id)) {
            Some(node) => Some(Placement {
                volumes: self.local_names(service),
                nodes: [node].into(),
                ..Placement::default()
            }),
            None => self.placement(&next),
        }
    }
}
