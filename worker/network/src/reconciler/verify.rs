//! Full pass: reads the complete state, repairs differences and reports them.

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
pub(super) struct Passed {
    differences: Vec<Difference>,
    pub(super) refused: Vec<FailedChange>,
    /// Remaining differences besides rejected changes.
    unrepaired: Vec<String>,
}

impl Reconciler {
    /// Reads and repairs the kernel state. Returns unexpected differences and rejected changes.
    pub(super) fn pass(&mut self) -> Result<Passed, Error> {
        let start = Instant::now();
        let observed = self.links.observe()?;
        self.note_machine(&observed.machine);
        let Some(view) = &self.view.clone() else {
            return Ok(Passed::default());
        };
        let running = self.reservations.records.running();
        let mut passed = self.pass_links(view, &running, observed)?;
        if let Err(error) = self.links.limit_ingress_route(view) {
            let message = "failed to set the MTU of the route to the ingress network";
            self.journal.log_once(error.to_string(), message);
        }
        if self.schedule.is_comparison_due() {
            self.filter.firewalld.refresh();
            self.links.probe_paths();
        }
        self.publish(view, &running);
        // The kernel sends notifications for links, but not for the packet filter and for
        // containers.
        if self.schedule.is_comparison_due() {
            self.update_containers();
            let (found, refused) = self.filter.repair(&mut self.journal);
            let found = found.into_iter().map(|text| Difference {
                kind: ChangeKind::Filter,
                network: None,
                description: text,
            });
            passed.differences.extend(found);
            passed.unrepaired.extend(refused);
            self.repair_containers(&running, &mut passed);
            self.schedule.compared();
        }
        self.journal.passed(&passed.differences, start.elapsed());
        self.schedule.passed();
        Ok(passed)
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
            self.combine_view();
        }
    }

    /// Repairs links and their entries, in rounds until nothing differs. Configures the containers
    /// again whose interfaces or MTU may have changed.
    fn pass_links(
        &mut self,
        view: &Arc<NetworkInputs>,
        running: &[Arc<Record>],
        mut observed: Observed,
    ) -> Result<Passed, Error> {
        let expected = self.assumed.take();
        let mut passed = Passed::default();
        let mut to_reconnect = BTreeSet::new();
        self.block_plaintext(view, running);
        for round in 0..=ROUNDS_MAX {
            if round > 0 {
                observed = self.links.observe()?;
            }
            let mtu_changed = self.links.find_underlay(view, &observed);
            self.filter.encryption.note_devices(&observed);
            let host = &mut self.filter.host;
            host.update_facts(view, &observed, &mut self.journal);
            let desired = self.protect(view, running, &observed.state);
            let changes = plan(&desired, &observed.state);
            if round == 0 {
                // Changes that the assumed state also needs are due to new inputs, not repairs.
                let planned = expected.as_ref().map(|expected| plan(&desired, expected));
                let networks = networks_of_links(view, running);
                let found = planned.map_or_else(Vec::new, |planned| {
                    let unplanned = changes.iter().filter(|change| !planned.contains(change));
                    unplanned.map(|change| difference(change, &networks)).collect()
                });
                passed.differences = found;
                if expected.is_none() || mtu_changed {
                    to_reconnect.extend(running.iter().map(|record| record.sandbox.task));
                }
            }
            let is_done = changes.is_empty();
            if is_done || round == ROUNDS_MAX {
                // Remaining differences stay in the assumed state, so the next plan retries them.
                passed.unrepaired = changes.iter().map(ToString::to_string).collect();
                self.assumed = Some(if is_done { desired } else { observed.state });
                break;
            }
            to_reconnect.extend(recreated(&changes, running));
            passed.refused = self.apply(&changes, running)?;
            self.assumed = Some(desired);
            if !passed.refused.is_empty() {
                break;
            }
        }
        for record in running.iter().filter(|record| to_reconnect.contains(&record.sandbox.task)) {
            if let Err(error) = self.connect(record) {
                log_error(&error);
            }
        }
        Ok(passed)
    }

    /// Checks every container and restores missing objects.
    fn repair_containers(&mut self, running: &[Arc<Record>], passed: &mut Passed) {
        for record in running {
            let task = record.sandbox.task;
            match self.missing_objects(record) {
                Ok(missing) if missing.is_empty() => {}
                Ok(missing) => {
                    passed.differences.extend(missing.into_iter().map(|text| Difference {
                        kind: ChangeKind::Container,
                        network: None,
                        description: format!("in task {task}: {text}"),
                    }));
                    if let Err(error) = self.connect(record) {
                        let error = failure::chain(&error);
                        passed.unrepaired.push(format!("in task {task}: {error}"));
                    }
                }
                // The container has ended.
                Err(Error::Gone(_)) => {}
                Err(error) => {
                    let error = failure::chain(&error);
                    passed.unrepaired.push(format!("in task {task}: {error}"));
                }
            }
        }
    }

    fn missing_objects(&self, record: &Record) -> Result<Vec<String>, Error> {
        let task = record.sandbox.task;
        let process = record.process.ok_or(Error::Gone(task))?;
        let namespace = namespace::of_process(process.pid).map_err(|_| Error::Gone(task))?;
        let mtus = self.mtus(&record.sandbox);
        let missing = container_side::missing(&namespace, &record.sandbox, &mtus)
            .map_err(Error::kernel("read a container's interfaces"))?;
        if process.is_alive() { Ok(missing) } else { Err(Error::Gone(task)) }
    }

    /// Runs a pass, and sends its result to `replies`. If there are any, the pass also compares the
    /// packet filter and the containers.
    pub(super) fn verify(&mut self, replies: Vec<Reply<VerifyResult>>) {
        if !replies.is_empty() {
            self.schedule.compare_filters();
        }
        let result = self.pass().map(|mut passed| {
            let missing = self.filter.encryption.missing_devices();
            passed.unrepaired.extend(missing);
            passed.verified()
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

impl Passed {
    fn verified(self) -> VerifyResult {
        let refused =
            self.refused.iter().map(|FailedChange { change, errno }| format!("{change}: {errno}"));
        VerifyResult {
            differences: self.differences,
            unrepaired: refused.chain(self.unrepaired).collect(),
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
    view: &NetworkInputs,
    running: &[Arc<Record>],
) -> BTreeMap<LinkName, NetworkId> {
    let mut links = BTreeMap::new();
    for network in view.endpoints.networks.values() {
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
