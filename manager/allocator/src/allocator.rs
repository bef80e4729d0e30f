//! The allocator's control loop: allocates resources for networks, services and tasks.

use std::collections::{BTreeMap, BTreeSet};

use store::subnets::SubnetAllocator;
use store::{
    Action, Allocations, Change, Object, Plan, PlanContext, Planner, State, without_delaying_raft,
};
use types::network::{NetworkTarget, PublishMode, Subnet};
use types::{Network, NetworkId, Service, ServiceId, Task, TaskId, TaskState, Timestamp};

use crate::{service, task};

/// Allocates subnets, virtual IPs, ports and task addresses, and moves NEW tasks to PENDING.
#[derive(Debug, Default)]
pub struct Allocator {
    /// Networks without subnets.
    networks: BTreeSet<NetworkId>,
    /// Services whose endpoint may be outdated.
    services: BTreeSet<ServiceId>,
    /// NEW tasks.
    tasks: BTreeSet<TaskId>,
    /// Whether the ingress subnet must be checked for conflicts with the networks of the machines.
    is_ingress_dirty: bool,
}

impl Planner for Allocator {
    fn observe(&mut self, change: &Change) {
        match &change.new {
            Some(Object::Task(task)) if is_new(task) => {
                self.tasks.insert(task.id);
            }
            Some(Object::Service(service)) => {
                self.services.insert(service.id);
            }
            Some(Object::Network(network)) if network.subnets.is_empty() => {
                self.networks.insert(network.id);
            }
            Some(Object::Network(network)) => self.is_ingress_dirty |= network.spec.ingress,
            Some(Object::Node(node)) => {
                let old = match &change.old {
                    Some(Object::Node(old)) => old.description.as_ref(),
                    _ => None,
                };
                let new = node.description.as_ref();
                self.is_ingress_dirty |= old.map(|description| &description.network)
                    != new.map(|description| &description.network);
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
        let tasks = state.tasks().filter(|task| is_new(task));
        self.tasks = tasks.map(|task| task.id).collect();
        self.services = state.services().map(|service| service.id).collect();
        self.networks = state.networks().map(|network| network.id).collect();
        self.is_ingress_dirty = true;
    }

    /// Objects stay marked until the state shows that their plan was applied. Therefore a failed
    /// allocation is retried after each commit, which may have released resources.
    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut pass = AllocationPass::new(context.state, context.now);
        let mut plan = Plan::default();
        pass.allocate_networks(&mut self.networks, &mut plan);
        let services = pass.allocate_services(&mut self.services);
        let tasks =
            without_delaying_raft(self.tasks.len(), || pass.allocate_tasks(&mut self.tasks));
        plan.add_independent(services);
        plan.add_independent(tasks);
        if self.is_ingress_dirty {
            let is_settled = pass.move_ingress(&mut plan);
            self.is_ingress_dirty = !is_settled;
        }
        plan
    }
}

fn is_new(task: &Task) -> bool {
    task.status.state == TaskState::New
}

/// A single planning pass: the committed state, and the allocations of this pass.
pub(crate) struct AllocationPass<'a> {
    pub(crate) state: &'a State,
    now: Timestamp,
    pub(crate) allocations: Allocations,
    pub(crate) ingress: Option<&'a Network>,
    /// Networks and services for which the allocation failed, with the reason.
    exhausted_networks: BTreeMap<NetworkId, String>,
    failed_services: BTreeMap<ServiceId, AllocationError>,
}

/// The reason why an allocation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AllocationError {
    /// The allocation depends on another one of this pass, which must be committed first.
    NotYet,
    /// A resource is exhausted or does not exist. Contains a message for users.
    Unavailable(String),
}

impl<'a> AllocationPass<'a> {
    fn new(state: &'a State, now: Timestamp) -> Self {
        Self {
            state,
            now,
            allocations: state.allocations().clone(),
            ingress: state.ingress().map(|network| &**network),
            exhausted_networks: BTreeMap::new(),
            failed_services: BTreeMap::new(),
        }
    }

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
                    self.exhausted_networks
                        .insert(network.id, format!("network {name} has no subnet: {error}"));
                }
            }
        }
    }

    /// Allocates endpoints for services whose settings have changed.
    fn allocate_services(&mut self, dirty: &mut BTreeSet<ServiceId>) -> Vec<Action> {
        let mut actions = vec![];
        dirty.retain(|id| {
            let Some(service) = self.state.service(*id) else { return false };
            if service::has_endpoint(service, self.ingress) {
                return false;
            }
            match service::endpoint(self, service) {
                // `has_endpoint` also expects virtual IPs on node-local networks, which get none.
                Ok(endpoint) if endpoint == service.endpoint => return false,
                Ok(endpoint) => actions.push(Action::ServiceEndpoint { service: *id, endpoint }),
                Err(error) => {
                    self.failed_services.insert(*id, error);
                }
            }
            true
        });
        actions
    }

    /// Allocates addresses for NEW tasks, or reports why they must wait.
    fn allocate_tasks(&mut self, dirty: &mut BTreeSet<TaskId>) -> Vec<Action> {
        let state = self.state;
        dirty.retain(|id| state.task(*id).is_some_and(|task| is_new(task)));
        let tasks = dirty.iter().filter_map(|id| state.task(*id));
        tasks.filter_map(|task| self.allocate_task(task)).collect()
    }

    fn allocate_task(&mut self, task: &Task) -> Option<Action> {
        let service = match self.state.service(task.service_id) {
            Some(service) if task.is_runnable() => service,
            // A task that will not run needs no resources, and only has to reach a final state.
            _ => return Some(task::allocated(task, vec![], vec![], self.now)),
        };
        let error = match self.failed_services.get(&service.id).cloned() {
            Some(error) => error,
            None => match task::attachments(self, task, service) {
                Ok(attachments) => {
                    let ports = host_ports(service);
                    return Some(task::allocated(task, attachments, ports, self.now));
                }
                Err(error) => error,
            },
        };
        match error {
            AllocationError::NotYet => None,
            AllocationError::Unavailable(reason) => task::waiting(task, reason, self.now),
        }
    }

    /// The ingress network, if the service publishes ports or has routes.
    pub(crate) fn ingress_of(
        &self,
        service: &Service,
    ) -> Result<Option<&'a Network>, AllocationError> {
        match self.ingress {
            _ if !service.spec.needs_ingress() => Ok(None),
            Some(network) => Ok(Some(network)),
            None => Err(AllocationError::Unavailable("no ingress network exists".to_owned())),
        }
    }

    /// Allocates addresses of a network, one per address family. All of them are from the same
    /// segment, which consists of the subnets with the same VXLAN ID (VNI).
    pub(crate) fn allocate(
        &mut self,
        network: &Network,
        owner: store::AddressOwner,
    ) -> Result<Vec<ipnet::IpNet>, AllocationError> {
        if let Some(reason) = self.exhausted_networks.get(&network.id) {
            return Err(AllocationError::Unavailable(reason.clone()));
        }
        if network.subnets.is_empty() {
            return Err(AllocationError::NotYet);
        }
        let mut tried = BTreeSet::new();
        let vnis = network.subnets.iter().map(|subnet| subnet.vni);
        for vni in vnis.filter(|vni| tried.insert(*vni)) {
            let segment = network.subnets.iter().filter(|subnet| subnet.vni == vni);
            if let Some(addresses) = self.take_in_segment(network, segment, owner) {
                return Ok(addresses);
            }
        }
        let reason = self
            .allocations
            .exhaustion(network)
            .unwrap_or_else(|| format!("network {} has no free address", network.spec.name));
        self.exhausted_networks.insert(network.id, reason.clone());
        Err(AllocationError::Unavailable(reason))
    }

    /// Allocates one address in each subnet of the segment, or none at all.
    pub(crate) fn take_in_segment<'s>(
        &mut self,
        network: &Network,
        segment: impl Iterator<Item = &'s Subnet>,
        owner: store::AddressOwner,
    ) -> Option<Vec<ipnet::IpNet>> {
        let mut addresses: Vec<ipnet::IpNet> = vec![];
        for subnet in segment {
            let Some(address) = self.allocations.take(network, subnet, owner) else {
                for taken in addresses {
                    self.allocations.release(network.id, taken.addr());
                }
                return None;
            };
            let net = ipnet::IpNet::new(address, subnet.subnet.prefix_len());
            addresses.push(net.expect("the prefix is of an address of the same family"));
        }
        Some(addresses)
    }

    /// Finds the network of a service spec. Returns `None` for predefined networks, which are not
    /// stored.
    pub(crate) fn network(
        &self,
        target: &NetworkTarget,
    ) -> Result<Option<&'a Network>, AllocationError> {
        let network = match target {
            NetworkTarget::Host | NetworkTarget::None | NetworkTarget::Bridge => return Ok(None),
            NetworkTarget::Id(id) => self.state.network(*id),
            NetworkTarget::Unresolved(_) => None,
        };
        match network {
            Some(network) => Ok(Some(network)),
            None => Err(AllocationError::Unavailable(format!("network {target} does not exist"))),
        }
    }
}

fn lacks_subnets(network: &Network) -> bool {
    network.subnets.is_empty() && network.spec.driver.is_global() && !network.spec.config_only
}

fn host_ports(service: &Service) -> Vec<types::network::PublishedPort> {
    let ports = service.spec.endpoint.ports.iter();
    ports.filter(|port| port.mode == PublishMode::Host).cloned().collect()
}

#[cfg(test)]
mod tests;
