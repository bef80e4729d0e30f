//! The data of stacks with Compose's rules that no node reports.
//!
//! The record of such a stack has a node for two kinds of sources. The volume of a path beside the
//! file has a *reserved* node until it exists, because its files wait there. The source of a
//! writable bind mount keeps its node for good, because that node has the data. The record's
//! [home](types::stack::home) has the node of the whole stack, and those of its other paths and devices.

use std::collections::BTreeSet;

use types::constraint::all_match;
use types::container_spec::Mount;
use types::dependency::DependencyCondition;
use types::stack::volumes::Derived;
use types::stack::{Rules, STACK_LABEL};
use types::volume::can_name;
use types::{NodeId, Service, Stack, Task};

use crate::mounts::{fixed_name, future_task, saved_mounts};
use crate::{Placement, Volumes, runs_on_one_node};

impl<'s> Volumes<'s> {
    /// Ignores reserved nodes, so that a deployment can select them again.
    #[must_use]
    pub fn without_reservations(self) -> Self {
        Self { ignores_reservations: true, ..self }
    }

    /// The rules of a stack's services, or else those of the data that they have left. `None` for a
    /// new stack.
    #[must_use]
    pub fn rules_of(&self, stack: &str) -> Option<Rules> {
        // A service that `service create` has added to a stack does not change the stack's rules.
        let services = self.state.services_of_stack(stack);
        if let Some(rules) = services.map(|service| service.spec.task.rules()).max() {
            return Some(rules);
        }
        let record = self.state.stack_by_name(stack).filter(|record| record.name == stack);
        let mut sources = record.into_iter().flat_map(|record| &record.sources);
        if sources.any(|(source, node)| self.may_have_data(source, *node)) {
            return Some(Rules::Compose);
        }
        let prefix = format!("{stack}_");
        let mut names = self.names().into_iter().filter(|name| name.starts_with(&prefix));
        // A volume with an owner can belong to a stack with a longer name.
        let has_left_volume = names.any(|name| {
            let mut slots = self.copies(name).into_iter().flat_map(|copy| copy.last_slots());
            slots.any(|slot| slot.service.starts_with(&prefix))
                && self.possible_owners(name).is_empty()
        });
        has_left_volume.then_some(Rules::Docker)
    }

    /// Whether an entry of [`types::Stack::sources`] still leads to a volume or to a node's path.
    #[must_use]
    pub fn may_have_data(&self, source: &str, node: Option<NodeId>) -> bool {
        if source.starts_with('/') {
            return node.is_some_and(|id| self.state.node(id).is_some());
        }
        !self.copies(source).is_empty()
            || (source.contains("{{") && self.names().iter().any(|name| can_name(source, name)))
    }

    /// The volumes that hold directories of a stack's project, also after the stack was removed.
    #[must_use]
    pub fn directory_volumes(&self, stack: &str) -> BTreeSet<String> {
        let services = self.state.services_of_stack(stack);
        let tasks = services.flat_map(|service| self.state.tasks_of_service(service.id));
        let unreported = tasks
            .filter(|task| task.holds_resources())
            .flat_map(|task| store::volume_mounts(&task.spec))
            .map(|mount| mount.source.as_str());
        let names = self.names().into_iter().chain(unreported);
        let pattern = format!("{stack}.{{{{any}}}}");
        // The pattern excludes the copies that moves and restores have left.
        let own = names.filter(|name| {
            Derived::of(name) == Some((stack, Derived::Directory)) && can_name(&pattern, name)
        });
        own.map(str::to_owned).collect()
    }

    /// The mounts of a service's stack for settings: single files, and directories that no service
    /// writes. Each backup in the stack includes them, because their services rarely have one. The
    /// unnamed volumes of migrations count too: only a task that keeps running can have a backup.
    #[must_use]
    pub fn settings_of_stack(&self, service: &Service) -> Vec<Mount> {
        let mut mounts: Vec<&'s Mount> = vec![];
        for sibling in self.compose_services_beside(service) {
            let spec = &sibling.spec.task;
            mounts.extend(spec.container.mounts.iter().filter(|mount| spec.is_project_path(mount)));
        }
        let is_data = |mount: &Mount| {
            !mount.read_only && matches!(Derived::of(&mount.source), Some((_, Derived::Directory)))
        };
        let written = mounts.iter().copied().filter(|mount| is_data(mount));
        let mut excluded: BTreeSet<_> = written.map(|mount| &mount.source).collect();
        let paths = mounts.into_iter().filter(|&mount| excluded.insert(&mount.source));
        paths.cloned().chain(self.unnamed_volumes_of_migrations(service)).collect()
    }

    /// A migration mostly has the image of its application, and thus its own copy of each `VOLUME`.
    /// The sources of the returned mounts have no placeholders.
    fn unnamed_volumes_of_migrations(&self, service: &Service) -> Vec<Mount> {
        let awaited: BTreeSet<&str> = self
            .compose_services_beside(service)
            .flat_map(|sibling| &sibling.spec.depends_on)
            .filter(|dependency| dependency.condition == DependencyCondition::Completed)
            .map(|dependency| dependency.service.as_str())
            .collect();
        let migrations = self.compose_services_beside(service).filter(|sibling| {
            sibling.spec.mode.is_job() || awaited.contains(sibling.spec.name.as_str())
        });
        let mut mounts = vec![];
        for migration in migrations {
            let task = future_task(migration, 1);
            for mount in saved_mounts(&migration.spec.task) {
                if let Some(source) = fixed_name(mount, &task)
                    && matches!(Derived::of(&source), Some((_, Derived::Unnamed)))
                {
                    mounts.push(Mount { source, ..mount.clone() });
                }
            }
        }
        mounts
    }

    /// The services with Compose's rules in the stack of one that has them, including that one.
    pub fn compose_services_beside(&self, service: &Service) -> impl Iterator<Item = &'s Service> {
        let has_rules = |service: &Service| service.spec.task.rules().keeps_sharers_together();
        let stack = service.spec.labels.get(STACK_LABEL).filter(|_| has_rules(service));
        let services = stack.into_iter().flat_map(|stack| self.state.services_of_stack(stack));
        services.map(|sibling| &**sibling).filter(move |sibling| has_rules(sibling))
    }

    /// Adds the demands of its paths to the placement that a task has by its volumes.
    pub(crate) fn with_recorded_nodes(
        &self,
        task: &Task,
        by_volumes: Option<Placement>,
    ) -> Option<Placement> {
        let by_data =
            by_volumes.into_iter().chain(self.bind_placement(task)).reduce(Placement::and);
        // Existing data outweighs a reservation. The next deployment then sends the files again.
        let reserved = self.reservation(task).filter(|reserved| {
            by_data.as_ref().is_none_or(|data| reserved.nodes.is_subset(&data.nodes))
        });
        by_data.into_iter().chain(reserved).reduce(Placement::and)
    }

    fn reservation(&self, task: &Task) -> Option<Placement> {
        let mut new_paths = task.spec.container.mounts.iter().filter(|mount| {
            !self.ignores_reservations
                && task.spec.is_project_path(mount)
                && self.copies(&mount.source).is_empty()
        });
        new_paths.find_map(|mount| {
            let node = self.state.node(self.recorded_node(task, mount)?)?;
            all_match(&task.spec.placement.constraints, node)
                .then(|| on_node(mount.source.clone(), node.id))
        })
    }

    /// The node that a deployment or a move has selected for a stack, unless its data has left it.
    #[must_use]
    pub fn node_of_stack(&self, stack: &str) -> Option<NodeId> {
        let node = self.state.node(self.state.stack_by_name(stack)?.home.node?)?;
        let services = self.state.services_of_stack(stack).map(|service| &**service);
        let mut members = Vec::from_iter(services.filter(|service| {
            runs_on_one_node(&service.spec)
                && all_match(&service.spec.task.placement.constraints, node)
        }));
        self.state.remove_spread_sets(&mut members);
        let mut data = members.iter().flat_map(|member| self.data_of(member)).peekable();
        (data.peek().is_none() || data.any(|(_, holder)| holder == node.id)).then_some(node.id)
    }

    pub(crate) fn recorded_node(&self, task: &Task, mount: &Mount) -> Option<NodeId> {
        *self.record_of(task)?.sources.get(&mount.source)?
    }

    pub(crate) fn record_of(&self, task: &Task) -> Option<&'s Stack> {
        let stack = self.state.service(task.service_id)?.spec.labels.get(STACK_LABEL)?;
        self.state.stack_by_name(stack).map(|record| &**record)
    }
}

pub(crate) fn on_node(source: String, node: NodeId) -> Placement {
    Placement { volumes: vec![source], nodes: [node].into(), ..Placement::default() }
}
