//! Passes, on schedule or for a request to verify. A pass reads the kernel state, repairs its
//! differences, and reports them. A full pass also covers the packet filter and the containers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Instant;

use types::network::NetworkDriver;
use types::{NetworkId, TaskId};

use super::journal::log_error;
use super::{Reconciler, Reply, respond};
use crate::desired::bridge_of;
use crate::inputs::NetworkInputs;
use crate::machine::FailedChange;
use crate::machine_subnets::MachineSubnets;
use crate::observe::Observed;
use crate::plan::{Change, ChangeKind, plan};
use crate::records::Record;
use crate::state::{KernelState, LinkName};
use crate::verify_result::{Difference, VerifyResult};
use crate::{Error, container_side, namespace};

/// Maximum number of rounds with changes in a pass; a further one only observes. A change can undo
/// another one, as a new bridge does with its ports.
const ROUNDS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct PassOutcome {
    differences: Vec<Difference>,
    pub(super) rejections: Vec<FailedChange>,
    /// Remaining differences besides rejected changes.
    unrepaired: Vec<String>,
}

impl Reconciler {
    /// Reads and repairs the kernel state. Returns unexpected differences and rejected changes.
    pub(super) fn pass(&mut self) -> Result<PassOutcome, Error> {
        let start = Instant::now();
        let observed = self.links.observe()?;
        self.is_shortcut_outdated = true;
        self.note_machine(&observed.machine);
        // There is no desired state before the first inputs. The clone ends the borrow of `self`.
        let Some(inputs) = &self.inputs.clone() else { return Ok(PassOutcome::default()) };
        let running = self.reservations.records.running();
        let mut outcome = self.repair_links(inputs, &running, observed)?;
        if let Err(error) = self.links.limit_ingress_route(inputs) {
            let message = "failed to set the MTU of the route to the ingress network";
            self.journal.log_once(error.to_string(), message);
        }
        if self.schedule.is_full_pass_due() {
            // `publish` needs to know whether firewalld runs, and the repair below follows it.
            self.filter.firewalld.refresh();
            self.links.probe_paths();
        }
        self.publish(inputs, &running);
        // The kernel sends notifications for links, but not for the packet filter and for
        // containers.
        if self.schedule.is_full_pass_due() {
            self.update_containers();
            let (repairs, errors) = self.filter.repair(&mut self.journal);
            outcome.differences.extend(repairs.into_iter().map(|description| Difference {
                kind: ChangeKind::Filter,
                network: None,
                description,
            }));
            outcome.unrepaired.extend(errors);
            self.repair_containers(&running, &mut outcome);
            self.schedule.full_pass_succeeded();
        }
        self.journal.record_pass(&outcome.differences, start.elapsed());
        self.schedule.pass_succeeded();
        Ok(outcome)
    }

    /// Records the subnets and addresses of the machine, which networks must avoid and which can
    /// change at any time.
    fn note_machine(&mut self, machine: &MachineSubnets) {
        self.reservations.machine_subnets.clone_from(&machine.subnets);
        let with_bridges = machine.clone().with_node_only_bridges(self.reservations.networks.all());
        let is_new = self.published.machine.send_if_modified(|known| {
            let has_changed = *known != with_bridges;
            *known = with_bridges;
            has_changed
        });
        if is_new {
            self.derive_inputs();
        }
    }

    /// Repairs links and their entries, in rounds until nothing differs. Configures the containers
    /// again whose interfaces or MTU may have changed.
    fn repair_links(
        &mut self,
        inputs: &Arc<NetworkInputs>,
        running: &[Arc<Record>],
        mut observed: Observed,
    ) -> Result<PassOutcome, Error> {
        let last_applied = self.assumed.take();
        self.basis = None;
        let mut outcome = PassOutcome::default();
        let mut to_reconnect = BTreeSet::new();
        self.block_plaintext(inputs, running);
        for round in 0..=ROUNDS_MAX {
            if round > 0 {
                observed = self.links.observe()?;
            }
            let mtu_changed = self.links.update_underlay(inputs, &observed);
            self.filter.encryption.note_devices(&observed);
            self.filter.host.update_facts(inputs, &observed, &mut self.journal);
            self.protect_host(inputs, running, &observed.state);
            let desired = self.derive(inputs, running, &observed.state, &KernelState::default());
            let changes = plan(&desired, &observed.state);
            if round == 0 {
                // Changes from the last applied state to the desired one are due to new inputs.
                // Only the other changes count as repairs.
                if let Some(last_applied) = &last_applied {
                    let planned = plan(&desired, last_applied);
                    let networks = networks_of_links(inputs, running);
                    let unplanned = changes.iter().filter(|change| !planned.contains(change));
                    outcome.differences =
                        unplanned.map(|change| difference(change, &networks)).collect();
                }
                if last_applied.is_none() || mtu_changed {
                    to_reconnect.extend(running.iter().map(|record| record.sandbox.task));
                }
            }
            let is_done = changes.is_empty();
            if is_done || round == ROUNDS_MAX {
                // Remaining differences stay in `self.assumed`, so the next plan retries them.
                outcome.unrepaired = changes.iter().map(ToString::to_string).collect();
                self.assumed = Some(if is_done { desired } else { observed.state });
                break;
            }
            to_reconnect.extend(tasks_with_new_interfaces(&changes, running));
            outcome.rejections = self.apply(&changes, running)?;
            self.assumed = Some(desired);
            if !outcome.rejections.is_empty() {
                break;
            }
        }
        // The rules of a removed network end with its last device.
        self.block_plaintext(inputs, running);
        for record in running.iter().filter(|record| to_reconnect.contains(&record.sandbox.task)) {
            if let Err(error) = self.connect(record) {
                log_error(&error);
            }
        }
        Ok(outcome)
    }

    /// Checks every container and restores missing objects.
    fn repair_containers(&mut self, running: &[Arc<Record>], outcome: &mut PassOutcome) {
        for record in running {
            let task = record.sandbox.task;
            let describe = |error: &Error| format!("in task {task}: {}", failure::chain(error));
            match self.missing_objects(record) {
                Ok(missing) if missing.is_empty() => {}
                Ok(missing) => {
                    outcome.differences.extend(missing.into_iter().map(|text| Difference {
                        kind: ChangeKind::Container,
                        network: None,
                        description: format!("in task {task}: {text}"),
                    }));
                    if let Err(error) = self.connect(record) {
                        outcome.unrepaired.push(describe(&error));
                    }
                }
                // The container has ended.
                Err(Error::Gone(_)) => {}
                Err(error) => outcome.unrepaired.push(describe(&error)),
            }
        }
    }

    fn missing_objects(&self, record: &Record) -> Result<Vec<String>, Error> {
        let task = record.sandbox.task;
        let process = record.process.ok_or(Error::Gone(task))?;
        let namespace = namespace::of_process(process.pid).map_err(|_| Error::Gone(task))?;
        let mtus = self.mtus(&record.sandbox);
        let missing = container_side::missing_parts(&namespace, &record.sandbox, &mtus)
            .map_err(Error::kernel("read a container's interfaces"))?;
        // If the process has ended, its PID may have led to the namespace of another one.
        if process.is_alive() { Ok(missing) } else { Err(Error::Gone(task)) }
    }

    /// Runs a pass, and sends its result to `replies`. If there are any, the pass also compares the
    /// packet filter and the containers.
    pub(super) fn verify(&mut self, replies: Vec<Reply<VerifyResult>>) {
        if !replies.is_empty() {
            self.schedule.make_next_pass_full();
        }
        let result = self.pass().map(|mut outcome| {
            let missing = self.filter.encryption.missing_devices();
            outcome.unrepaired.extend(missing);
            outcome.into_verify_result()
        });
        match result {
            Ok(verified) => {
                for reply in replies {
                    respond(reply, Ok(verified.clone()));
                }
            }
            Err(error) => {
                log_error(&error);
                self.schedule.pass_failed();
                let text = error.to_string();
                for reply in replies {
                    let error = io::Error::other(text.clone());
                    respond(reply, Err(Error::kernel("verify the node's network")(error)));
                }
            }
        }
    }
}

impl PassOutcome {
    fn into_verify_result(self) -> VerifyResult {
        let describe = |FailedChange { change, errno }: &FailedChange| format!("{change}: {errno}");
        VerifyResult {
            differences: self.differences,
            unrepaired: self.rejections.iter().map(describe).chain(self.unrepaired).collect(),
        }
    }
}

fn difference(change: &Change, networks: &BTreeMap<LinkName, NetworkId>) -> Difference {
    Difference {
        kind: change.kind(),
        network: networks.get(change.link()).copied(),
        description: change.to_string(),
    }
}

fn networks_of_links(
    inputs: &NetworkInputs,
    running: &[Arc<Record>],
) -> BTreeMap<LinkName, NetworkId> {
    let mut links = BTreeMap::new();
    for network in inputs.endpoints.networks.values() {
        if network.spec.driver != NetworkDriver::Overlay {
            continue;
        }
        links.insert(bridge_of(network), network.id);
        for subnet in &network.subnets {
            links.insert(LinkName::vxlan_v4(subnet.vni), network.id);
            links.insert(LinkName::vxlan_v6(subnet.vni), network.id);
        }
    }
    for interface in running.iter().flat_map(|record| &record.sandbox.interfaces) {
        if let (Some(port), Some(network)) = (interface.port(), interface.network) {
            links.insert(port.clone(), network);
        }
    }
    links
}

fn tasks_with_new_interfaces(changes: &[Change], running: &[Arc<Record>]) -> Vec<TaskId> {
    let is_created = |port: &LinkName| {
        changes.iter().any(|change| matches!(change, Change::AddLink(name, _) if name == port))
    };
    let has_new_interface = |record: &&Arc<Record>| {
        record.sandbox.interfaces.iter().any(|interface| interface.port().is_some_and(is_created))
    };
    running.iter().filter(has_new_interface).map(|record| record.sandbox.task).collect()
}
