//! The risks of writes that end tasks without giving their services a new spec.
//!
//! Each such write only says whose tasks it ends, and why. All of them delete the files that end with
//! a task. The [`Ending`] decides which other data the service leaves.

use std::collections::BTreeSet;
use std::path::Path;

use risks::{Ending, Table, admits};
use store::{Action, State};
use types::node::{Availability, NodeState};
use types::risk::{Risk, RiskKind};
use types::stack::STACK_LABEL;
use types::volume_move::{MovePhase, VolumeMove};
use types::{Node, NodeRole, Service, ServiceId};

use super::consent;
use crate::{ControlApi, Error, key};

impl ControlApi {
    pub(crate) fn risks_of_ending(
        &self,
        state: &State,
        services: &BTreeSet<ServiceId>,
        ending: Ending<'_>,
    ) -> Vec<Risk> {
        let mut risks = self.with_inputs(&BTreeSet::new(), |inputs| {
            risks::of_ending(&Table::new(state, inputs), services, ending)
        });
        self.accepted.accept(&mut risks);
        risks
    }

    /// The files that the removal of a service would delete, and the paths that it would open.
    pub fn risks_of_service_removal(&self, key: &str) -> Result<Vec<Risk>, Error> {
        let state = self.state();
        let service = key::service(&state, key)?;
        let of_data = self.risks_of_ending(&state, &[service.id].into(), Ending::Plain);
        Ok([of_data, self.accept_removal(&[service])?].concat())
    }

    /// The data outside of named volumes that services would lose with a node.
    #[must_use]
    pub fn risks_of_node_removal(&self, key: &str) -> Vec<Risk> {
        let state = self.state();
        // The removal itself refuses a key that selects no node, or several.
        let Ok(node) = key::node(&state, key, self.membership.self_id()) else { return vec![] };
        let services = users_of(&state, node).map(|service| service.id).collect();
        let mut risks = self.risks_of_ending(&state, &services, Ending::Departure(node));
        // A lost node sends no more reports, so it keeps the notes of paths that were restored elsewhere.
        if node.status.state == NodeState::Down {
            let mut moves = Vec::from_iter(state.volume_moves());
            moves.retain(|moving| {
                moving.phase == MovePhase::Switched
                    && moving.from == node.id
                    && moving.to != node.id
            });
            risks.retain(|risk| !moves.iter().any(|moving| is_restored(risk, moving)));
        }
        risks
    }

    /// The data that a move or a restore does not give to the tasks which it replaces.
    #[must_use]
    pub fn risks_of_move(&self, id: u64) -> Vec<Risk> {
        let state = self.state();
        let mut open = state.volume_moves().iter().filter(|moving| !moving.phase.is_decided());
        let moving = open.find(|moving| moving.id == id);
        moving.map_or(vec![], |moving| self.risks_of_moving(&state, moving))
    }

    /// Like [`Self::risks_of_move`], for a move that may not be stored.
    pub(crate) fn risks_of_moving(&self, state: &State, moving: &VolumeMove) -> Vec<Risk> {
        let model = volumes::Volumes::new(state);
        let users = moving.volumes.iter().flat_map(|name| model.needs(name, moving.from));
        let services: BTreeSet<_> = users.map(|(service, _)| service.id).collect();
        let source = state.node(moving.from).filter(|_| moving.from != moving.to);
        let ending = source.map_or(Ending::Plain, |node| Ending::Departure(node));
        let mut risks = self.risks_of_ending(state, &services, ending);
        risks.retain(|risk| !is_restored(risk, moving));
        // Without a restored path, no service follows that its paths or devices tie to the source.
        if moving.restore.as_ref().is_some_and(|restore| restore.paths.is_empty()) {
            for service in services.iter().filter_map(|id| state.service(*id)) {
                let Some(path) = source.and(model.bind_outside(service, moving.to)) else {
                    continue;
                };
                let name = &service.spec.name;
                risks.retain(|risk| risk.kind != RiskKind::LeftData || risk.service != *name);
                risks.push(stays_behind(state, service, path, moving));
            }
        }
        risks
    }

    /// The risks for the services that the new spec of a node drives away, or admits.
    pub(crate) fn risks_of_node_update(
        &self,
        state: &State,
        changed: &Node,
    ) -> Result<Vec<Risk>, Error> {
        let old = key::node(state, changed.id.as_str(), self.membership.self_id())?;
        // Constraints see the role, which follows the spec a moment later.
        let new = Node { role: changed.spec.role, ..changed.clone() };
        let drains = new.spec.availability == Availability::Drain
            && old.spec.availability != Availability::Drain;
        let evicted = users_of(state, old)
            .filter(|service| drains || (admits(service, old) && !admits(service, &new)));
        let ending = evicted.map(|service| service.id).collect();
        let mut risks = self.risks_of_ending(state, &ending, Ending::Eviction(&new));
        if old.spec.role == NodeRole::Worker && new.role == NodeRole::Manager {
            let stranded = ending.iter().filter_map(|id| state.service(*id));
            risks.extend(stranded.filter_map(|service| without_worker(state, service, &new)));
        }
        let admitted = state.services().filter(|service| {
            risks::has_data(service) && !admits(service, old) && admits(service, changed)
        });
        let arriving = BTreeSet::from_iter(admitted.map(|service| service.id));
        if !arriving.is_empty() {
            risks.extend(self.risks_for(
                state,
                &arriving,
                &[Action::Update(changed.clone().into())],
            )?);
        }
        self.accepted.accept(&mut risks);
        consent::of_label(Some(&old.spec.labels), &new.spec.labels).accept(&mut risks);
        Ok(risks)
    }
}

/// Whether a risk is about leaving a path that this restore replaces.
fn is_restored(risk: &Risk, moving: &VolumeMove) -> bool {
    risk.kind == RiskKind::LeftData
        && moving.replaced_paths().any(|restored| Path::new(&risk.subject).starts_with(restored))
}

/// A restore takes the volumes of a service to a node on which it cannot start yet.
fn stays_behind(state: &State, service: &Service, path: String, moving: &VolumeMove) -> Risk {
    let [source, target] = [moving.from, moving.to].map(|id| volumes::hostname(state, id));
    let name = &service.spec.name;
    let stack = service.spec.labels.get(STACK_LABEL).map_or("STACK", String::as_str);
    let problem = format!(
        "service {name} will not start on node {target} yet, because the restore leaves {path} on \
         node {source}"
    );
    let command = if service.spec.task.rules().is_managed_by_deploy() {
        format!("stack move {stack} --to {target}")
    } else {
        format!("service update --accept left-data --constraint-add node.hostname=={target} {name}")
    };
    let remedy = format!("give node {target} its paths and devices, and run `swarmctl {command}`");
    Risk::new(RiskKind::LeftData, name, &path, problem, &remedy)
}

/// A deployer's task keeps running on a promoted node, but its successor could start nowhere.
fn without_worker(state: &State, service: &Service, promoted: &Node) -> Option<Risk> {
    let model = volumes::Volumes::new(state);
    let has_data_there = model.data_of(service).iter().any(|(_, node)| *node == promoted.id);
    let has_other_worker = state.nodes().any(|node| {
        node.id != promoted.id && node.spec.role == NodeRole::Worker && admits(service, node)
    });
    if !state.is_kept_off_managers(service) || (has_other_worker && !has_data_there) {
        return None;
    }
    let name = &service.spec.name;
    let hostname = promoted.hostname();
    let problem = format!(
        "service {name} could not start again, because it needs node {hostname}, and its deployer \
         may not use managers"
    );
    let client = state.deployers_of(service).next().map_or("CLIENT", |client| &client.name);
    let remedy = format!("run `swarmctl client update --allow managers {client}` first");
    Some(Risk::new(RiskKind::NoNode, name, &hostname, problem, &remedy))
}

/// The services with a task on a node, or with data in one of its paths.
fn users_of<'s>(state: &'s State, node: &'s Node) -> impl Iterator<Item = &'s Service> {
    let tasks = state.tasks_on_node(node.id).filter(|task| task.is_runnable());
    let running = tasks.filter_map(|task| state.service(task.service_id));
    let noted =
        node.used_paths().iter().filter_map(|path| state.service_by_name(&path.layout.service));
    running.chain(noted).map(|service| &**service)
}
