//! The allocator's control loop: allocates resources for networks, services and tasks.

use std::collections::{BTreeMap, BTreeSet};

use store::subnets::SubnetAllocator;
use store::{Action, Change, Object, Plan, PlanContext, Planner, State, without_delaying_raft};
use types::network::{PublishMode, PublishedPort};
use types::{Network, NetworkId, Service, ServiceId, Task, TaskId, TaskState};

use crate::pass::{AllocationError, AllocationPass};
use crate::{handover, kept, service, task};

/// Allocates subnets, virtual IPs, ports and task addresses, and moves NEW tasks to PENDING.
#[derive(Debug, Default)]
pub struct Allocator {
    /// Networks that may need subnets. The plan drops those for which [`lacks_subnets`] is false.
    dirty_networks: BTreeSet<NetworkId>,
    /// Services whose endpoint may be outdated.
    dirty_services: BTreeSet<ServiceId>,
    /// NEW tasks, and those that may wait for the addresses of their slot.
    dirty_tasks: BTreeSet<TaskId>,
    /// Whether the ingress subnet must be compared with the subnets that nodes report as their own.
    is_ingress_dirty: bool,
}

impl Planner for Allocator {
    fn observe(&mut self, change: &Change) {
        if let Some(task) = change.object().as_task().filter(|task| task.spec.may_keep_addresses())
            && slot_facts(change.old.as_ref()) != slot_facts(change.new.as_ref())
        {
            self.dirty_services.insert(task.service_id);
        }
        match &change.new {
            Some(Object::Task(task)) if may_need_addresses(task) => {
                self.dirty_tasks.insert(task.id);
            }
            Some(Object::Service(service)) => {
                self.dirty_services.insert(service.id);
            }
            Some(Object::Network(network)) if network.subnets.is_empty() => {
                self.dirty_networks.insert(network.id);
            }
            Some(Object::Network(network)) => self.is_ingress_dirty |= network.spec.ingress,
            Some(Object::Node(node)) => {
                let old = change.old.as_ref().and_then(Object::as_node);
                let before = old.and_then(|old_node| old_node.description.as_ref());
                self.is_ingress_dirty |= before.map(|description| &description.network)
                    != node.description.as_ref().map(|description| &description.network);
            }
            Some(
                Object::Task(_)
                | Object::Cluster(_)
                | Object::Secret(_)
                | Object::Config(_)
                | Object::Stack(_)
                | Object::Certificate(_),
            )
            | None => {}
        }
    }

    fn resync(&mut self, state: &State) {
        let tasks = state.tasks().filter(|task| may_need_addresses(task));
        self.dirty_tasks = tasks.map(|task| task.id).collect();
        self.dirty_services = state.services().map(|service| service.id).collect();
        self.dirty_networks = state.networks().map(|network| network.id).collect();
        self.is_ingress_dirty = true;
    }

    /// Objects stay dirty until the state shows that their plan was applied. Therefore a failed
    /// allocation is retried after each commit, which may have released resources.
    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut pass = AllocationPass::new(context.state, context.now);
        let mut plan = Plan::default();
        pass.allocate_networks(&mut self.dirty_networks, &mut plan);
        let state = context.state;
        self.dirty_tasks.retain(|id| state.task(*id).is_some_and(|task| waits(state, task)));
        // A slot gets its addresses before its task, also if an earlier pass has found none.
        let waiting = self.dirty_tasks.iter().filter_map(|id| state.task(*id));
        self.dirty_services.extend(waiting.map(|task| task.service_id));
        plan.add_independent(pass.allocate_services(&mut self.dirty_services));
        // Many tasks take long to allocate, which must not block a thread that Raft needs.
        let tasks = &self.dirty_tasks;
        plan.add_independent(without_delaying_raft(tasks.len(), || pass.allocate_tasks(tasks)));
        plan.transactions.extend(pass.hand_over(tasks));
        plan.add_independent(pass.release_idle_slots());
        if self.is_ingress_dirty {
            self.is_ingress_dirty = pass.move_ingress(&mut plan) == IngressMove::InProgress;
        }
        plan
    }
}

fn is_new(task: &Task) -> bool {
    task.status.state == TaskState::New
}

fn may_need_addresses(task: &Task) -> bool {
    is_new(task) || (is_live(task) && task.attachments.iter().any(|own| own.addresses.is_empty()))
}

fn waits(state: &State, task: &Task) -> bool {
    is_new(task) || (is_live(task) && state.lacks_addresses(task))
}

fn is_live(task: &Task) -> bool {
    task.is_runnable() && !task.status.state.is_terminal()
}

/// The facts about a task on which the addresses of its slot depend.
fn slot_facts(object: Option<&Object>) -> Option<impl PartialEq> {
    let task = object?.as_task()?;
    Some((task.is_runnable(), &task.attachments))
}

/// Whether the ingress network is moving to another subnet.
#[derive(PartialEq, Eq)]
pub(crate) enum IngressMove {
    /// No step is needed or possible until a node or the network changes.
    Idle,
    InProgress,
}

impl AllocationPass<'_> {
    /// Allocates subnets for networks without any. Each network has its own transaction, because it
    /// may conflict with a network that was created in the meantime.
    fn allocate_networks(&mut self, dirty: &mut BTreeSet<NetworkId>, plan: &mut Plan) {
        let state = self.state;
        dirty.retain(|id| state.network(*id).is_some_and(|network| lacks_subnets(network)));
        if dirty.is_empty() {
            return;
        }
        let mut subnet_allocator = SubnetAllocator::of(state);
        for network in dirty.iter().filter_map(|id| state.network(*id)) {
            match subnet_allocator.choose(network) {
                Ok(subnets) => {
                    let network = Network { subnets, ..Network::clone(network) };
                    plan.transactions.push(vec![Action::Update(Object::from(network))]);
                }
                Err(error) => {
                    let name = &network.spec.name;
                    self.failed_networks
                        .insert(network.id, format!("network {name} has no subnet: {error}"));
                }
            }
        }
    }

    /// Allocates endpoints for services whose settings have changed. A service stays in `dirty`
    /// until it is removed or its stored endpoint is up to date.
    fn allocate_services(&mut self, dirty: &mut BTreeSet<ServiceId>) -> Vec<Action> {
        let mut actions = vec![];
        dirty.retain(|id| {
            let Some(service) = self.state.service(*id) else { return false };
            if service::is_endpoint_known_current(service, self.ingress) {
                return false;
            }
            match service::allocate_endpoint(self, service) {
                Ok(endpoint) if endpoint == service.endpoint => return false,
                Ok(endpoint) => {
                    let changes_slots = endpoint.kept_addresses != service.endpoint.kept_addresses;
                    self.changed_services.insert(*id, changes_slots);
                    actions.push(Action::ServiceEndpoint { service: *id, endpoint });
                }
                Err(error) => {
                    self.failed_services.insert(*id, error);
                }
            }
            true
        });
        actions
    }

    /// Allocates addresses for NEW tasks, or reports why they must wait.
    fn allocate_tasks(&mut self, dirty: &BTreeSet<TaskId>) -> Vec<Action> {
        let state = self.state;
        let tasks = dirty.iter().filter_map(|id| state.task(*id)).filter(|task| is_new(task));
        tasks.filter_map(|task| self.allocate_task(task)).collect()
    }

    /// One transaction for each task that can now get the addresses of its slot.
    fn hand_over(&mut self, dirty: &BTreeSet<TaskId>) -> Vec<Vec<Action>> {
        let state = self.state;
        let tasks = dirty.iter().filter_map(|id| state.task(*id)).filter(|task| !is_new(task));
        let transactions = tasks.filter_map(|task| {
            let service = state.service(task.service_id)?;
            if self.changes_slots(service) { None } else { handover::plan(self, task, service) }
        });
        transactions.collect()
    }

    /// Whether the tasks of a service must wait until this pass has stored its kept addresses.
    fn changes_slots(&self, service: &Service) -> bool {
        self.changed_services.get(&service.id) == Some(&true)
    }

    /// Frees the addresses of slots without tasks on the networks that have run out of addresses.
    fn release_idle_slots(&self) -> Vec<Action> {
        let mut actions = BTreeMap::new();
        for network in self.failed_networks.keys() {
            let services = self.state.services_on_network(*network);
            for service in services.filter(|other| !self.changed_services.contains_key(&other.id)) {
                let action = kept::release_idle(self.state, service, *network);
                actions.extend(action.map(|action| (service.id, action)));
            }
        }
        actions.into_values().collect()
    }

    /// The next action for a task; `None` if it awaits a commit, or already shows why it waits.
    fn allocate_task(&mut self, task: &Task) -> Option<Action> {
        let service = match self.state.service(task.service_id) {
            Some(service) if task.is_runnable() => service,
            // A task that will not run needs no resources, and only has to reach a final state.
            _ => return Some(task::pending_action(task, vec![], vec![], self.now)),
        };
        let allocated = match self.failed_services.get(&service.id).cloned() {
            Some(error) => Err(error),
            None if self.changes_slots(service) => Err(AllocationError::NotYet),
            None => task::allocate_attachments(self, task, service),
        };
        let now = self.now;
        match allocated {
            Ok(attachments) => {
                Some(task::pending_action(task, attachments, host_ports(service), now))
            }
            Err(AllocationError::NotYet) => None,
            Err(AllocationError::Unavailable(reason)) => task::waiting_action(task, reason, now),
        }
    }
}

/// Node-local networks, and those that only hold the configuration for others, need no subnets.
fn lacks_subnets(network: &Network) -> bool {
    network.subnets.is_empty() && network.spec.driver.is_global() && !network.spec.config_only
}

fn host_ports(service: &Service) -> Vec<PublishedPort> {
    let ports = service.spec.endpoint.ports.iter();
    ports.filter(|port| port.mode == PublishMode::Host).cloned().collect()
}

#[cfg(test)]
mod tests;
