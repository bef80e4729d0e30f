//! Moves the ingress network to another subnet if it overlaps the own network of a node.
//!
//! The network first gets a further subnet. Then services and running tasks get addresses there,
//! which their nodes apply without a restart of the container. The old subnet is removed when
//! nothing has an address in it.
//!
//! ```text
//! subnets [old]        a machine uses addresses of old: add a free subnet in front
//! subnets [new, old]   give each service and task in old an address in new
//! subnets [new, old]   old has no addresses in use: remove it
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use store::subnets::SubnetAllocator;
use store::{Action, AddressOwner, Object, Plan};
use types::docker_names::VXLAN_IDS_OPTION;
use types::network::{Subnet, VirtualIp};
use types::{Network, ServiceId, Task, TaskId, address_conflict};

use crate::allocator::IngressMove;
use crate::pass::AllocationPass;

impl AllocationPass<'_> {
    pub(crate) fn move_ingress(&mut self, plan: &mut Plan) -> IngressMove {
        let Some(ingress) = self.ingress else { return IngressMove::Idle };
        let has_conflict = |subnet: &&Subnet| {
            let nodes = self.state.nodes().map(Arc::as_ref);
            // Moves take their new subnets from 240.0.0.0/4. Such a subnet stays: otherwise a
            // malicious node could keep the network moving by reporting conflicts.
            !address_conflict::is_class_e(&subnet.subnet)
                && address_conflict::conflict(&[subnet.subnet], nodes).is_some()
        };
        // The subnets with one VXLAN ID (VNI) form a segment. They move together, because each task
        // has one address in each of them.
        let conflicting_vnis: BTreeSet<u32> =
            ingress.subnets.iter().filter(has_conflict).map(|subnet| subnet.vni).collect();
        if conflicting_vnis.is_empty() {
            return IngressMove::Idle;
        }
        // New addresses come from the first subnet, so the replacement goes in front.
        if ingress.subnets.first().is_some_and(|first| conflicting_vnis.contains(&first.vni)) {
            let Some(mut subnets) = self.replacement_subnets(ingress) else {
                return IngressMove::Idle;
            };
            subnets.extend(&ingress.subnets);
            plan.transactions.push(vec![with_subnets(ingress, subnets)]);
            return IngressMove::InProgress;
        }
        let owners = self.owners(ingress, &conflicting_vnis);
        if owners.is_empty() {
            let mut subnets = ingress.subnets.clone();
            subnets.retain(|subnet| !conflicting_vnis.contains(&subnet.vni));
            plan.transactions.push(vec![with_subnets(ingress, subnets)]);
            return IngressMove::InProgress;
        }
        for owner in owners {
            let action = match owner {
                AddressOwner::Service(id) => self.move_service(ingress, id),
                AddressOwner::Task(id) => self.move_task(ingress, id),
            };
            // Each owner gets its own transaction, because the update of a task is rejected if its
            // status has changed in the meantime.
            plan.transactions.extend(action.map(|action| vec![action]));
        }
        IngressMove::InProgress
    }

    /// Chooses subnets for the network, ignoring those of its spec. `None` if no subnet is free.
    fn replacement_subnets(&self, ingress: &Network) -> Option<Vec<Subnet>> {
        let mut unconfigured = ingress.clone();
        unconfigured.subnets.clear();
        unconfigured.spec.pools.clear();
        unconfigured.spec.options.remove(VXLAN_IDS_OPTION);
        SubnetAllocator::of(self.state).choose(&unconfigured).ok()
    }

    /// Services and tasks with an address in a subnet with one of these VNIs.
    fn owners(&self, network: &Network, vnis: &BTreeSet<u32>) -> BTreeSet<AddressOwner> {
        let selected = network.subnets.iter().filter(|subnet| vnis.contains(&subnet.vni));
        let ranges: Vec<_> = selected.map(|entry| entry.subnet).collect();
        self.allocations
            .addresses(network.id)
            .filter(|(address, _)| ranges.iter().any(|range| range.contains(address)))
            .map(|(_, owner)| owner)
            .collect()
    }

    /// Allocates addresses in the first segment; `None` if it is full.
    fn take_in_first_segment(
        &mut self,
        network: &Network,
        owner: AddressOwner,
    ) -> Option<Vec<ipnet::IpNet>> {
        let vni = network.subnets.first()?.vni;
        let segment = network.subnets.iter().filter(|subnet| subnet.vni == vni);
        self.take_in_segment(network, segment, owner)
    }

    fn move_service(&mut self, ingress: &Network, id: ServiceId) -> Option<Action> {
        let service = self.state.service(id)?;
        let addresses = self.take_in_first_segment(ingress, AddressOwner::Service(id))?;
        let mut endpoint = service.endpoint.clone();
        endpoint.virtual_ips.retain(|vip| vip.network != ingress.id);
        endpoint.virtual_ips.extend(
            addresses.into_iter().map(|address| VirtualIp { network: ingress.id, address }),
        );
        Some(Action::ServiceEndpoint { service: id, endpoint })
    }

    fn move_task(&mut self, ingress: &Network, id: TaskId) -> Option<Action> {
        let task = self.state.task(id)?;
        let addresses = self.take_in_first_segment(ingress, AddressOwner::Task(id))?;
        let mut task = Task::clone(task);
        for attachment in &mut task.attachments {
            if attachment.network == ingress.id {
                attachment.addresses.clone_from(&addresses);
            }
        }
        Some(Action::Update(Object::from(task)))
    }
}

fn with_subnets(network: &Network, subnets: Vec<Subnet>) -> Action {
    Action::Update(Object::from(Network { subnets, ..network.clone() }))
}

#[cfg(test)]
mod tests {
    use types::network::PublishMode;
    use types::task_state::TaskState;
    use types::{Node, NodeId, TaskStatus};

    use super::*;
    use crate::fixture::{World, ingress, port, service_on};

    fn node(number: u128, machine_subnet: &str) -> Node {
        let mut node = types::testing::node(number);
        let description = node.description.as_mut().unwrap();
        description.network.machine_subnets = vec![machine_subnet.parse().unwrap()];
        node
    }

    fn assign(world: &mut World, task: u128, node: u128) {
        world.apply(vec![Action::TaskAssign {
            task: TaskId::from_number(task),
            node: NodeId::from_number(node),
            status: TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() },
        }]);
    }

    #[test]
    fn services_and_tasks_move_to_another_subnet() {
        // Network 9 is the ingress network. Tasks 1 and 2 of service 1 run on nodes 1 and 2.
        let mut world = World::new();
        world.create(ingress(9));
        world.create(service_on(1, &[], &[port(80, 80, PublishMode::Ingress)]));
        world.create(node(1, "192.0.2.0/24"));
        world.create(node(2, "192.0.2.0/24"));
        for number in [1, 2] {
            world.create_task(number, 1);
            world.settle();
            assign(&mut world, number, number);
        }
        world.settle();
        let before = world.subnets(9);
        assert_eq!(before, ["10.255.0.0/24 10.255.0.1 4096"], "subnet, gateway and VNI");
        assert_eq!(world.addresses_or_reason(2), "10.255.0.4");

        // Node 3 conflicts with the ingress subnet.
        world.create(node(3, "10.255.0.128/25"));
        // Each of the first two steps of a move must take at most one plan.
        for _ in 0..2 {
            for transaction in world.plan().transactions {
                world.apply(transaction);
            }
        }
        let new = "241.0.0.0/16 241.0.0.1 4097".to_owned();
        assert_eq!(world.subnets(9)[0], new);
        assert_eq!(world.addresses_or_reason(1), "241.0.0.2");
        assert_eq!(world.addresses_or_reason(2), "241.0.0.3");
        assert_eq!(world.virtual_ips(1), ["241.0.0.4/16"]);

        // The old subnet is removed with its last address, also after a change of the leader.
        world.change_leader();
        world.create_task(3, 1);
        world.settle();
        assert_eq!(world.addresses_or_reason(3), "241.0.0.5");
        assert_eq!(world.subnets(9), std::slice::from_ref(&new));

        world.create(node(4, "241.0.0.0/16"));
        world.settle();
        assert_eq!(world.subnets(9), [new], "a subnet in 240.0.0.0/4 stays despite a conflict");
    }
}
