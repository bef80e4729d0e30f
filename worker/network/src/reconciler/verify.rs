//! A pass reads the kernel state, repairs differences from the desired state, and reports them. A
//! full pass also covers the packet filter and the containers.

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
use crate::state::LinkName;
use crate::verify_result::{Difference, VerifyResult};
use crate::{Error, container_side, namespace};

/// Maximum number of rounds in a pass: a change can undo another one, as a new bridge does with its
/// ports.
const ROUNDS_MAX: usize = 3;

/// Result of a pass.
#[derive(Debug, Default)]
pub(super) struct PassOutcome {
    differences: Vec<Difference>,
    pub(super) rejected: Vec<FailedChange>,
    /// Remaining differences besides rejected changes.
    unrepaired: Vec<String>,
}

impl Reconciler {
    /// Reads and repairs the kernel state. Returns unexpected differences and rejected changes.
    pub(super) fn pass(&mut self) -> Result<PassOutcome, Error> {
        let start = Instant::now();
        let observed = self.links.observe()?;
        self.note_machine(&observed.machine);
        let Some(inputs) = &self.inputs.clone() else { return Ok(PassOutcome::default()) };
        let running = self.reservations.records.running();
        let mut outcome = self.pass_links(inputs, &running, observed)?;
        if let Err(error) = self.links.limit_ingress_route(inputs) {
            let message = "failed to set the MTU of the route to the ingress network";
            self.journal.log_once(error.to_string(), message);
        }
        if self.schedule.is_full_pass_due() {
            self.filter.firewalld.refresh();
            self.links.probe_paths();
        }
        self.publish(inputs, &running);
        // The kernel sends notifications for links, but not for the packet filter and for
        // containers.
        if self.schedule.is_full_pass_due() {
            self.update_containers();
            let (found, errors) = self.filter.repair(&mut self.journal);
            let found = found.into_iter().map(|text| Difference {
                kind: ChangeKind::Filter,
                network: None,
                description: text,
            });
            outcome.differences.extend(found);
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
        let subnets = &mut self.reservations.machine_subnets;
        subnets.clone_from(&machine.subnets);
        let networks = self.reservations.networks.all();
        let machine = machine.clone().with_networks(networks);
        let is_new = self.published.machine.send_if_modified(|known| {
            let is_new = *known != machine;
            *known = machine;
            is_new
        });
        if is_new {
            self.derive_inputs();
        }
    }

    /// Repairs links and their entries, in rounds until nothing differs. Configures the containers
    /// again whose interfaces or MTU may have changed.
    fn pass_links(
        &mut self,
        inputs: &Arc<NetworkInputs>,
        running: &[Arc<Record>],
        mut observed: Observed,
    ) -> Result<PassOutcome, Error> {
        let last_applied = self.assumed.take();
        let mut outcome = PassOutcome::default();
        let mut to_reconnect = BTreeSet::new();
        self.block_plaintext(inputs, running);
        for round in 0..=ROUNDS_MAX {
            if round > 0 {
                observed = self.links.observe()?;
            }
            let mtu_changed = self.links.find_underlay(inputs, &observed);
            self.filter.encryption.note_devices(&observed);
            let host = &mut self.filter.host;
            host.update_facts(inputs, &observed, &mut self.journal);
            let desired = self.protect(inputs, running, &observed.state);
            let changes = plan(&desired, &observed.state);
            if round == 0 {
                // A change that the last applied state needs too is due to new inputs, and is not
                // counted as a repair.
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
            to_reconnect.extend(recreated(&changes, running));
            outcome.rejected = self.apply(&changes, running)?;
            self.assumed = Some(desired);
            if !outcome.rejected.is_empty() {
                break;
            }
        }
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
            match self.missing_objects(record) {
                Ok(missing) if missing.is_empty() => {}
                Ok(missing) => {
                    outcome.differences.extend(missing.into_iter().map(|text| Difference {
                        kind: ChangeKind::Container,
                        network: None,
                        description: format!("in task {task}: {text}"),
                    }));
                    if let Err(error) = self.connect(record) {
                        let error = failure::chain(&error);
                        outcome.unrepaired.push(format!("in task {task}: {error}"));
                    }
                }
                // The container has ended.
                Err(Error::Gone(_)) => {}
                Err(error) => {
                    let error = failure::chain(&error);
                    outcome.unrepaired.push(format!("in task {task}: {error}"));
                }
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
        let rejected =
            self.rejected.iter().map(|FailedChange { change, errno }| format!("{change}: {errno}"));
        VerifyResult {
            differences: self.differences,
            unrepaired: rejected.chain(self.unrepaired).collect(),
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
            for is_ipv6 in [false, true] {
                links.insert(LinkName::tunnel(subnet.vni, is_ipv6), network.id);
            }
        }
    }
    for interface in running.iter().flat_map(|record| &record.sandbox.interfaces) {
        if let (Some(port), Some(network)) = (interface.port(), interface.network) {
            links.insert(port.clone(), network);
        }
    }
    links
}

/// Tasks whose interfaces are recreated by these changes.
fn recreated(changes: &[Change], running: &[Arc<Record>]) -> Vec<TaskId> {
    let is_created = |port: &LinkName| {
        changes.iter().any(|change| matches!(change, Change::AddLink(name, _) if name == port))
    };
    let interfaces = running.iter().flat_map(|record| {
        record.sandbox.interfaces.iter().map(|interface| (record.sandbox.task, interface))
    });
    let created = interfaces.filter(|(_, interface)| interface.port().is_some_and(is_created));
    created.map(|(task, _)| task).collect()
}
