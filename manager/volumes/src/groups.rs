//! Groups: single services that share something local, and so belong on one node.
//!
//! If `app` mounts `files` and `cache`, `cron` mounts `files`, and `proxy` mounts `cache`, all three
//! form a group. Groups follow from the specs, because a node only reports a volume after the first
//! task has created it, when the other tasks already have their nodes.

use std::collections::{BTreeMap, BTreeSet};

use types::service::ServiceMode;
use types::stack::STACK_LABEL;
use types::{NodeId, Service, ServiceSpec, Task};

use crate::mounts::lasting_volumes;
use crate::{Placement, Volumes, fixed_name, is_evicted};

/// The thing that the members of a group share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bond {
    /// Local volumes.
    Volumes,
    /// A stack, in which a service looks for the other containers through `docker.sock`.
    Socket,
}

#[derive(Clone, Debug)]
pub struct Group<'s> {
    /// At least two, ordered by ID.
    pub members: Vec<&'s Service>,
    /// The volumes that several members mount. Empty for [`Bond::Socket`].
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

impl<'s> Volumes<'s> {
    /// The group of a service; `None` if this bond ties it to no other service.
    #[must_use]
    pub fn group_of(&self, service: &'s Service, bond: Bond) -> Option<Group<'s>> {
        if !is_single(&service.spec) {
            return None;
        }
        let group = match bond {
            Bond::Volumes => self.sharers(service),
            Bond::Socket => {
                self.socket_users(service).next()?;
                let stack = self.state.services_of_stack(service.spec.labels.get(STACK_LABEL)?);
                let singles = stack.filter(|member| is_single(&member.spec));
                Group { members: singles.map(AsRef::as_ref).collect(), volumes: BTreeSet::new() }
            }
        };
        (group.members.len() > 1).then_some(group)
    }

    /// The services that cause [`Bond::Socket`] in the stack of a service. One with constraints does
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
        let mut unvisited = self.local_names(first);
        let mut visited = BTreeSet::new();
        while let Some(name) = unvisited.pop() {
            if !visited.insert(name.clone()) {
                continue;
            }
            let mut users = self.possible_owners(&name);
            users.retain(|user| is_single(&user.spec) && self.local_names(user).contains(&name));
            if users.len() < 2 || self.copies(&name).iter().any(|copy| copy.is_shared()) {
                continue;
            }
            for user in users {
                if members.insert(user.id, user).is_none() {
                    unvisited.extend(self.local_names(user));
                }
            }
            volumes.insert(name);
        }
        Group { members: members.into_values().collect(), volumes }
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

    fn next_single_task(&self, service: &Service) -> Task {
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
