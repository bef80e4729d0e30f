//! Load balancing and published ports, on the node and in each container.
//!
//! When a task ends, the rules that lead to it are removed, and then its conntrack entries, which
//! resets its connections. A packet that is still on its way can create an entry again, so the
//! search repeats until it finds nothing:
//!
//! ```text
//! new inputs lack 10.0.1.5   the address enters `to_reset`, on the node and in the containers
//! update                     replaces the rules, and deletes two connections
//! one second later           finds no connection: the address leaves `to_reset`
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nft::mesh::{NodeBridges, NodeNat, ReturnPath};
use nft::{Balancer, Difference, Services};
use types::{NetworkId, TaskId};

use super::journal::Journal;
use crate::ended::{EndedEndpoints, Endpoint};
use crate::filter::{BalancerInputs, node_bridges};
use crate::firewall::gate::{Gate, GateState};
use crate::host_policy::MachineFacts;
use crate::inputs::NetworkInputs;
use crate::local::LocalSubnets;
use crate::records::{Record, Records};
use crate::relayed_ports::RelayedPorts;
use crate::reserved_ports::ReservedPorts;
use crate::return_path::{self, ReplyRoute};
use crate::sandbox::{Interface, InterfaceKind, Sandbox};
use crate::state::LINK_PREFIX;
use crate::{Error, host};

/// Pause after updating the rules of all containers, as a multiple of the time that the update
/// took. Each container that starts changes the rules of all others, so without a pause, new
/// containers would wait for constant updates.
const PAUSE_FACTOR: u32 = 3;

/// Maximum of this pause: no container may use a stopping task for long.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Delay before a failed update is repeated, and before the connections to ended tasks are searched
/// again, because a packet that was still on its way can recreate a deleted conntrack entry.
const REPEAT_DELAY: Duration = Duration::from_secs(1);

/// Load balancing rules of this node and its containers.
#[derive(Debug, Default)]
pub(super) struct LoadBalancing {
    /// The latest network inputs, and the load balancing inputs derived from them.
    balance: Option<(Arc<NetworkInputs>, Arc<BalancerInputs>)>,
    /// The addresses of existing tasks, and of those that have ended recently.
    endpoints: EndedEndpoints,
    /// Addresses of containers with host-mode ports.
    publishers: BTreeMap<TaskId, Vec<IpAddr>>,
    /// Addresses of ended tasks to which the node may still forward connections.
    to_reset: BTreeSet<IpAddr>,
    /// The NAT rules of the node; `None` before the first update. The handle is kept even without
    /// rules, because closing its socket waits until the kernel has freed them.
    node_nat: Option<NodeNat>,
    /// Whether the node is known to have no rules.
    has_no_rules: bool,
    containers: BTreeMap<TaskId, ContainerRules>,
    /// End of the pause after the last update of the containers.
    paused_until: Option<Instant>,
    /// Time at which an unfinished update of the node is repeated.
    repeat_node_at: Option<Instant>,
    /// Time at which an unfinished update of the containers is repeated.
    repeat_containers_at: Option<Instant>,
    /// Whether replies of published ports use the netfilter egress hook if the kernel has it.
    uses_egress_hook: bool,
    /// Sockets that are bound to the published ports, so that no program takes one.
    pub(super) reserved: ReservedPorts,
    /// Ports that are forwarded in user space instead of by NAT.
    relayed: RelayedPorts,
    pub(super) gate: Gate,
}

/// Rules in a container. Holds its namespace until the container is released.
#[derive(Debug)]
struct ContainerRules {
    balancer: Balancer,
    attempted: Arc<BalancerInputs>,
    /// Whether `attempted` is in force, and no connection remains to be reset.
    is_finished: bool,
    return_path: Option<ReturnPath>,
    networks: BTreeSet<NetworkId>,
    /// Ended tasks on these networks with which the container may still have connections.
    to_reset: BTreeSet<Endpoint>,
}

impl LoadBalancing {
    /// Starts with the saved containers. If one of them has ended while no daemon ran, the first
    /// update resets the connections to its host-mode ports.
    pub(super) fn new(records: &Records, uses_egress_hook: bool, gate: Gate) -> Self {
        let sandboxes = records.all().values().map(|record| &record.sandbox);
        let publishers = host_port_addresses(sandboxes).collect();
        Self { publishers, uses_egress_hook, gate, ..Self::default() }
    }

    /// Returns the load balancing inputs. For new `inputs`, also adds ended tasks to `to_reset`.
    fn balancer_inputs(&mut self, inputs: &Arc<NetworkInputs>) -> Arc<BalancerInputs> {
        match &self.balance {
            Some((source, balance)) if Arc::ptr_eq(source, inputs) => Arc::clone(balance),
            Some(_) | None => {
                let ended = self.endpoints.update(inputs);
                self.note_ended(&ended);
                let mut balance = BalancerInputs::of(inputs);
                balance.refuse_ended_tasks(self.endpoints.refused());
                let balance = Arc::new(balance);
                self.balance = Some((Arc::clone(inputs), Arc::clone(&balance)));
                balance
            }
        }
    }

    /// Adds ended tasks to those whose connections must be reset. A task that has started at one of
    /// these addresses since keeps its connections.
    fn note_ended(&mut self, ended: &BTreeSet<Endpoint>) {
        let endpoints = &self.endpoints;
        for container in self.containers.values_mut() {
            let is_on_own_network = |(network, _): &&Endpoint| container.networks.contains(network);
            container.to_reset.retain(|endpoint| !endpoints.exists(endpoint));
            container.to_reset.extend(ended.iter().filter(is_on_own_network));
        }
        self.to_reset.retain(|address| !endpoints.has_address(*address));
        self.to_reset.extend(ended.iter().map(|(_, address)| *address));
    }

    /// Time of the next update; `None` if all rules are up to date.
    pub(super) fn update_at(&self) -> Option<Instant> {
        let (_, balance) = self.balance.as_ref()?;
        let is_outdated =
            self.containers.values().any(|rules| !Arc::ptr_eq(&rules.attempted, balance));
        let outdated_at = is_outdated.then(|| self.paused_until.unwrap_or_else(Instant::now));
        let times =
            [outdated_at, self.repeat_containers_at, self.repeat_node_at, self.relayed.update_at()];
        times.into_iter().flatten().min()
    }

    /// Whether [`Self::update_node`] must be repeated.
    pub(super) fn is_node_unfinished(&self) -> bool {
        self.repeat_node_at.is_some() || self.relayed.update_at().is_some()
    }

    /// Updates the rules of the node. [`Self::update_containers`] updates those of containers.
    pub(super) fn update_node(
        &mut self,
        inputs: &Arc<NetworkInputs>,
        running: &[Arc<Record>],
        subnets: &LocalSubnets,
        facts: &MachineFacts,
        journal: &mut Journal,
    ) {
        let sandboxes: Vec<&Sandbox> = running.iter().map(|record| &record.sandbox).collect();
        let running_tasks: BTreeSet<_> = sandboxes.iter().map(|sandbox| sandbox.task).collect();
        let is_running = |task: &TaskId| running_tasks.contains(task);
        self.containers.retain(|task, _| is_running(task));
        let balance = self.balancer_inputs(inputs);
        let ended = self.publishers.extract_if(.., |task, _| !is_running(task));
        self.to_reset.extend(ended.flat_map(|(_, addresses)| addresses));
        self.publishers.extend(host_port_addresses(sandboxes.iter().copied()));
        if let Err(error) = enable_forwarding_if_needed(inputs, &sandboxes, facts) {
            journal.filter_failed(format!("IP forwarding: {error}"));
        }
        let bridges = node_bridges(inputs, &sandboxes, subnets);
        let published =
            self.publish_ports(inputs, bridges, balance.for_node(&sandboxes), running, journal);
        let is_finished = match published {
            Ok(()) => self.reset_connections(journal),
            // No connection is deleted: with the old rules, its next packet would restore it.
            Err(error) => {
                journal.filter_failed(format!("published ports: {}", failure::chain(&error)));
                false
            }
        };
        self.repeat_node_at = (!is_finished).then(|| Instant::now() + REPEAT_DELAY);
    }

    /// Whether the rules of the node include ports of single containers.
    pub(super) fn has_host_ports(&self) -> bool {
        !self.publishers.is_empty()
    }

    /// Releases the namespaces of all containers, which have ended.
    pub(super) fn forget_containers(&mut self) {
        self.containers.clear();
    }

    /// Updates outdated rules in containers.
    pub(super) fn update_containers(&mut self, records: &Records, journal: &mut Journal) {
        let Some((_, balance)) = self.balance.clone() else { return };
        let start = Instant::now();
        let endpoints = &self.endpoints;
        for (task, container) in &mut self.containers {
            if Arc::ptr_eq(&container.attempted, &balance) && container.is_finished {
                continue;
            }
            container.attempted = Arc::clone(&balance);
            // A container without a record was released, and its rules are about to be dropped.
            let Some(record) = records.all().get(task) else { continue };
            let ended = container.to_reset.iter().map(|(_, address)| *address);
            let services = balance.for_container(&record.sandbox);
            if container.is_finished
                && container.to_reset.is_empty()
                && *container.balancer.services() == services
            {
                continue;
            }
            let replaced = container.balancer.replace_and_reset(services, ended.collect());
            container.is_finished = match replaced {
                Ok(outcome) => {
                    let has_found = outcome.flows_forgotten > 0;
                    // If a connection was found, the search repeats, unless a new task has the
                    // address: its connections must stay.
                    let may_remain = |endpoint: &Endpoint| has_found && !endpoints.exists(endpoint);
                    container.to_reset.retain(may_remain);
                    container.to_reset.is_empty()
                }
                Err(error) => {
                    let error = failure::chain(&error);
                    journal.filter_failed(format!("virtual addresses of task {task}: {error}"));
                    false
                }
            };
        }
        let end = Instant::now();
        let pause = (end - start).saturating_mul(PAUSE_FACTOR).min(PAUSE_MAX);
        self.paused_until = Some(end + pause);
        let is_finished = self.containers.values().all(|container| container.is_finished);
        self.repeat_containers_at = (!is_finished).then(|| end + REPEAT_DELAY);
    }

    /// Resets the node's connections to ended tasks after all rules to them were removed. Returns
    /// whether none can remain.
    fn reset_connections(&mut self, journal: &mut Journal) -> bool {
        let deleted = match &mut self.node_nat {
            Some(nat) if !self.to_reset.is_empty() => nat.forget_backends(&self.to_reset),
            Some(_) | None => Ok(0),
        };
        let has_found = match deleted {
            Ok(count) => count > 0,
            Err(error) => {
                let error = failure::chain(&error);
                journal.filter_failed(format!("connections to tasks that have ended: {error}"));
                return false;
            }
        };
        // The search repeats, unless a new task has the address: its connections must stay.
        let is_used = |address: &IpAddr| {
            self.endpoints.has_address(*address)
                || self.publishers.values().any(|addresses| addresses.contains(address))
        };
        self.to_reset.retain(|address| has_found && !is_used(address));
        self.to_reset.is_empty()
    }

    /// Reserves the ports, starts their relays, and writes the node's NAT rules for the rest.
    fn publish_ports(
        &mut self,
        inputs: &NetworkInputs,
        mut bridges: NodeBridges,
        mut ports: Services,
        running: &[Arc<Record>],
        journal: &mut Journal,
    ) -> Result<(), nft::Error> {
        // Published ports at 127.0.0.1 need `route_localnet`, which a recreated bridge has lost.
        for bridge in bridges.translated_bridges() {
            if let Err(error) = host::admit_loopback(bridge) {
                let problem = format!("published ports at 127.0.0.1: {bridge}: {error}");
                journal.filter_failed(problem);
            }
        }
        let conflicts = self.reserved.hold(ports.keys());
        for (port, program) in conflicts {
            journal.log_once(
                format!("{program} uses {port}"),
                "a published port hides a program of this node from clients",
            );
        }
        let report = |problem: String| journal.filter_failed(problem);
        let relayed_ports = self.relayed.update(running, &self.reserved, report);
        for port in relayed_ports {
            ports.remove(&port);
        }
        let seed = seed(inputs.node.as_str());
        let is_unused = bridges == NodeBridges::default() && ports.is_empty();
        let removed = if is_unused { self.gate.remove() } else { Ok(()) };
        if let Err(error) = removed.and(self.gate.update(inputs, ports.keys().copied().collect())) {
            let message = "published ports cannot obey a firewall on this kernel, so they stay \
                           closed behind one, unless swarmd has --ports-bypass-firewall";
            journal.log_once(failure::chain(&error), message);
        }
        if is_unused {
            return self.clear_node(seed);
        }
        let is_gated = self.gate.state() != GateState::Bypassed;
        bridges.ungated_prefix = is_gated.then(|| LINK_PREFIX.to_owned());
        self.has_no_rules = false;
        let is_current = |nat: &NodeNat| {
            *nat.bridges() == bridges && *nat.ports() == ports && !nat.is_unfinished()
        };
        if self.node_nat.as_ref().is_some_and(is_current) {
            return Ok(());
        }
        self.open_node_nat(seed)?.replace(bridges, ports).map(drop)
    }

    fn open_node_nat(&mut self, seed: u64) -> Result<&mut NodeNat, nft::Error> {
        Ok(match &mut self.node_nat {
            Some(nat) => nat,
            missing => missing.insert(NodeNat::open_here(seed)?),
        })
    }

    /// Removes all rules of the node, including those of an earlier daemon.
    fn clear_node(&mut self, seed: u64) -> Result<(), nft::Error> {
        if self.has_no_rules {
            return Ok(());
        }
        self.open_node_nat(seed)?.clear()?;
        self.has_no_rules = true;
        Ok(())
    }

    /// Creates the rules of a container that is being attached. Returns the route that its replies
    /// to clients of the routing mesh must take.
    pub(super) fn attach(
        &mut self,
        inputs: &Arc<NetworkInputs>,
        record: &Record,
        namespace: &OwnedFd,
    ) -> Result<ReplyRoute, Error> {
        let balance = self.balancer_inputs(inputs);
        let sandbox = &record.sandbox;
        let mut balancer = Balancer::open(namespace.as_fd(), seed(sandbox.task.as_str()))
            .map_err(Error::filter)?;
        balancer.replace(balance.for_container(sandbox)).map_err(Error::filter)?;
        let (return_path, route) = return_path::install(namespace, sandbox, self.uses_egress_hook)?;
        let previous = self.containers.remove(&sandbox.task);
        let to_reset = previous.map_or_else(BTreeSet::new, |previous| previous.to_reset);
        let is_finished = to_reset.is_empty();
        if !is_finished {
            self.repeat_containers_at.get_or_insert_with(Instant::now);
        }
        let rules = ContainerRules {
            balancer,
            attempted: balance,
            is_finished,
            return_path,
            networks: crate::filter::networks_with_peers(sandbox).collect(),
            to_reset,
        };
        self.containers.insert(sandbox.task, rules);
        Ok(route)
    }

    /// Restores rules that others have changed. `note` gets the name and differences of each set.
    pub(super) fn repair(&mut self, note: &mut dyn FnMut(String, Result<Difference, nft::Error>)) {
        if !self.has_no_rules
            && let Some(node) = &mut self.node_nat
        {
            note("packet filter of the node".to_owned(), node.repair());
        }
        if let Some(repaired) = self.gate.repair() {
            note("gate of published ports".to_owned(), repaired);
        }
        for (task, container) in &mut self.containers {
            let subject = format!("packet filter of task {task}");
            note(subject.clone(), container.balancer.repair());
            if let Some(return_path) = &mut container.return_path {
                note(subject, return_path.repair());
            }
        }
    }
}

/// Addresses of the containers with host-mode ports.
fn host_port_addresses<'a>(
    sandboxes: impl Iterator<Item = &'a Sandbox>,
) -> impl Iterator<Item = (TaskId, Vec<IpAddr>)> {
    let publishing = sandboxes.filter(|sandbox| !sandbox.host_ports.is_empty());
    publishing.map(|sandbox| (sandbox.task, sandbox.outer_addresses()))
}

/// Enables IP forwarding if published ports or outbound connections require it.
fn enable_forwarding_if_needed(
    inputs: &NetworkInputs,
    sandboxes: &[&Sandbox],
    facts: &MachineFacts,
) -> std::io::Result<()> {
    let interfaces = || sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces);
    let has_external_access = |interface: &Interface| {
        !interface.gateways.is_empty() && matches!(interface.base, InterfaceKind::Bridge { .. })
    };
    let ingress = inputs.ingress();
    if ingress.is_none() && !interfaces().any(has_external_access) {
        return Ok(());
    }
    let has_ipv6 = ingress.is_some_and(|network| network.spec.ipv6)
        || interfaces()
            .any(|interface| has_external_access(interface) && interface.ipv6().is_some());
    host::enable_forwarding(has_ipv6, [&facts.forwarding_v4, &facts.forwarding_v6])
}

/// Start of the round-robin sequence, different in each namespace: a hash of the base-36 ID.
fn seed(id: &str) -> u64 {
    id.bytes().fold(0, |seed: u64, digit| seed.wrapping_mul(36).wrapping_add(digit.into()))
}
