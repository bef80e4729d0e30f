//! Executes commands as `swarmctl` would, lets time pass, and notes in the ledger what the user
//! has accepted or given up.

use std::sync::Arc;
use std::time::Duration;

use manager::control_api::{
    BackupSetup, ControlApi, Error, RestoreService, Restoring, UpdateService, UpdateTo,
};
use store::State;
use tokio::runtime::Runtime;
use types::backup::{Repository, RestoreKind};
use types::node::{Availability, NodeState};
use types::risk::{Risk, RiskKinds};
use types::service::ServiceMode;
use types::volume_move::VolumeMove;
use types::{NodeId, NodeSpec, Service, ServiceSpec, TaskState};

use super::command::{Command, Fault, NodeChoice};
use super::excuses::Excuse;
use super::ledger::Row;
use super::site::{Machine, Site};
use super::stack::{self, ComposeFile, STACK, STRANGER, is_mounted, volume_of};
use crate::convergence::cluster::Manager;
use crate::convergence::search::{Verdict, ensure};

/// The usual number of nodes. The node with this number restores the managers, and is never removed.
const NODES: u128 = 4;
/// The time between two renewals of a lease. While no volume moves, nodes do nothing more often.
const IDLE_SECS: u64 = 10;
/// The refusal of a command whose object does not exist. The kind of error does not matter.
const ABSENT: Error = Error::NotReady;

pub(super) struct Operator {
    pub(super) runtime: Runtime,
    pub(super) manager: Arc<Manager>,
    pub(super) api: ControlApi,
    pub(super) site: Site,
    pub(super) file: ComposeFile,
    /// The backup of the managers, with the named risks and the last row of that time.
    saved: Option<(Arc<State>, Vec<Risk>, Row)>,
    has_restored_managers: bool,
    node_count: u128,
    pub(super) accepts_risks: bool,
    /// The risks that the question of the last return has named.
    pub(super) return_risks: Vec<Risk>,
}

impl Operator {
    pub(super) fn start() -> Self {
        Self::with_nodes(NODES)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.node_count).map(NodeId::from_number)
    }

    pub(super) fn with_nodes(node_count: u128) -> Self {
        let (manager, api) = Manager::start(node_count);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let destination = Repository { address: "/backups".to_owned(), ..Repository::default() };
        let setup = BackupSetup { destination, ..BackupSetup::default() };
        runtime.block_on(api.set_up_backups(&setup)).unwrap();
        let mut site = Site::default();
        for node in (1..=node_count).map(NodeId::from_number) {
            site.machines.insert(node, Machine::default());
            site.connect(&mut manager.world(), node);
        }
        site.exchange_messages(&mut manager.world());
        let file = ComposeFile::default();
        let api = api.accepting(RiskKinds::default());
        Self {
            runtime,
            manager,
            api,
            site,
            file,
            saved: None,
            has_restored_managers: false,
            node_count,
            accepts_risks: false,
            return_risks: vec![],
        }
    }

    pub(super) fn issue(&mut self, command: Command) -> Verdict {
        // Distinct timestamps keep the effects of consecutive commands in order.
        self.manager.world().skip(Duration::from_millis(1));
        let before = self.manager.publish();
        match command {
            Command::Wait(seconds) => return self.wait(seconds),
            Command::AcceptRisks => {
                self.api = self.api.clone().accepting(RiskKinds::all());
                self.accepts_risks = true;
            }
            Command::Edit(edit) => self.file.edit(edit),
            Command::Deploy => self.deploy()?,
            Command::DataRollback => self.roll_back_data()?,
            Command::RestoreVolume => {
                self.site.restore_volume(&self.manager.world(), &self.file.volume())
            }
            Command::Prune => self.site.prune(&self.manager.world())?,
            Command::RemoveVolume(choice) => {
                let node = self.node(choice);
                self.site.remove_volume(&self.manager.world(), node, &self.file.volume());
            }
            Command::Fail(fault, choice) => self.fail(self.node(choice), fault),
            Command::RemoveNode(choice) => self.remove_node(self.node(choice)),
            Command::Abandon => self.abandon(&before),
            Command::NodesUp => self.bring_nodes_up()?,
            Command::ChangeLeader(last) => self.elect_leader(self.node(last))?,
            Command::SaveManagers => {
                self.saved =
                    Some((before, self.site.ledger.risks.clone(), self.site.ledger.last_row))
            }
            Command::RestoreManagers(last) => self.restore_managers(self.node(last))?,
            request => {
                // A refused request names no risk, and so excuses nothing.
                let risks = self.request(request).unwrap_or_default();
                self.site.ledger.check_command(&before, &self.manager.publish(), risks)?;
            }
        }
        self.site.exchange_messages(&mut self.manager.world());
        Ok(())
    }

    /// Repairs the nodes, and returns to one replica. Each service must then run. It may only wait
    /// if the user has to decide about its data, and then has to give a reason.
    pub(super) fn heal(&mut self) -> Verdict {
        self.issue(Command::NodesUp)?;
        if self.manager.publish().volume_moves().iter().any(|own| own.return_order().is_some()) {
            self.issue(Command::Wait(30))?;
        }
        for command in [Command::Deploy, Command::Scale(1), Command::Wait(30)] {
            self.issue(command)?;
        }
        self.site.check_trash()?;
        let state = self.manager.publish();
        for service in state.services() {
            const RULE: &str = "a service reaches its data";
            let name = &service.spec.name;
            let tasks = state.tasks_of_service(service.id).filter(|task| task.is_runnable());
            let task = tasks
                .max_by_key(|task| task.status.state)
                .ok_or_else(|| (RULE, format!("{name} has no task")))?;
            let volume = volume_of(task);
            let needs_decision = self.has_restored_managers
                || self.site.ledger.replicated.contains(&volume)
                || self.site.holders(&volume).next().is_none();
            // A move that the managers have forgotten locks its copies until the user decides.
            let mut machines = self.site.machines.values();
            let is_locked = machines.any(|machine| machine.disk.fence(&volume).is_some());
            let placement = volumes::Volumes::new(&state).placement(task).unwrap_or_default();
            let awaits_volume = placement.obstacle.is_some()
                || (placement.volumes.contains(&volume)
                    && !placement.nodes.iter().any(|node| self.site.is_connected(*node)));
            let is_explained = is_locked || (awaits_volume && !task.status.err.is_empty());
            let runs = task.status.state == TaskState::Running;
            ensure(runs || (needs_decision && is_explained), RULE, || {
                format!("{name} is {} with {placement:?}: {}", task.status.state, task.status.err)
            })?;
            self.site.ledger.excuses.extend((!runs).then_some(Excuse::Undecided));
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> String {
        self.site.summary(&self.manager.publish())
    }

    pub(super) fn wait(&mut self, seconds: u64) -> Verdict {
        self.advance(Duration::ZERO)?;
        let mut remaining = seconds;
        while remaining > 0 {
            let mut machines = self.site.machines.values();
            let is_busy =
                machines.any(|machine| machine.is_connected && !machine.daemon.moves.is_empty());
            let step = if is_busy { 1 } else { remaining.min(IDLE_SECS) };
            remaining -= step;
            self.nodes().try_for_each(|node| self.work(node))?;
            self.site.exchange_messages(&mut self.manager.world());
            self.stop_prepared_stack()?;
            self.advance(Duration::from_secs(step))?;
        }
        let world = self.manager.world();
        let mut tasks = self.nodes().flat_map(|node| world.workers().live_tasks(node));
        if tasks.all(|(task, _)| super::ledger::is_wanted(world.state(), task)) {
            self.site.ledger.expire_risks(world.state());
        }
        Ok(())
    }

    /// Runs the leader loops and the tasks.
    fn advance(&mut self, time: Duration) -> Verdict {
        let mut verdict = Ok(());
        let mut world = self.manager.world();
        world.advance_with(time, &mut |world| {
            if verdict.is_ok() {
                verdict = self.site.run_tasks(world);
            }
        });
        self.site.exchange_messages(&mut world);
        verdict
    }

    /// Lets a machine enforce and renew its leases, make its backups, and continue its moves.
    fn work(&mut self, node: NodeId) -> Verdict {
        let results = self.site.back_up(&self.manager.world(), node);
        let Some(machine) = self.site.machines.get_mut(&node) else { return Ok(()) };
        let now = self.manager.world().now();
        for (task, _) in machine.leases.iter().filter(|(_, end)| **end <= now) {
            self.manager.world().end_task(*task, TaskState::Failed, "its lease has ended");
        }
        if !machine.is_connected {
            return Ok(());
        }
        let leases = scheduler::backups::leases(self.manager.world().state(), node);
        let (ended, limited): (Vec<_>, Vec<_>) =
            leases.into_iter().partition(|lease| lease.duration.is_zero());
        machine.leases.retain(|task, _| ended.iter().all(|lease| lease.task != *task));
        if !results.is_empty() || !limited.is_empty() {
            self.manager.publish();
            let report = self.api.report_backups(node, &results, &limited);
            let renewed = self.runtime.block_on(report).unwrap();
            for lease in limited {
                if renewed.contains(&lease.task) || !machine.leases.contains_key(&lease.task) {
                    machine.leases.insert(lease.task, now.plus(lease.duration));
                }
            }
        }
        self.site.advance_moves(&self.manager.world(), node)
    }

    /// Sends a command to the control API, and returns the risks that it names.
    fn request(&mut self, command: Command) -> Result<Vec<Risk>, Error> {
        let api = &self.api;
        let volume = self.file.volume();
        let dry_run = false;
        let waits = false;
        let any_source = "";
        match command {
            Command::StackRollback => {
                return Ok(self.call(api.roll_back_stack(STACK, None, dry_run))?.risks);
            }
            Command::Rollback => return self.update_to(UpdateTo::Previous),
            Command::Force => {
                return self.update(|spec| Arc::make_mut(&mut spec.task).force_update += 1);
            }
            Command::Scale(replicas) => {
                return self.update(|spec| spec.mode = ServiceMode::Replicated { replicas });
            }
            Command::ToggleStranger => {
                if self.call(api.remove_service(STRANGER)).is_err() {
                    return Ok(self
                        .call(api.create_service(stack::service(STRANGER, volume)))?
                        .risks);
                }
            }
            Command::RemoveStack => _ = self.call(api.remove_stack(STACK, waits))?,
            Command::Move(to) => {
                let from = self.node(NodeChoice::Data);
                let to = self.node(to);
                self.call(api.move_volume(
                    &volume,
                    Some(from.as_str()),
                    Some(to.as_str()),
                    manager::control_api::Stopping::IfSafe,
                ))?;
            }
            Command::CancelMove => _ = self.call(api.cancel_volume_move(&volume, any_source))?,
            Command::RunBackup => _ = self.call(api.run_backup(None))?,
            Command::Restore(to) => {
                self.restore(to.map(|to| self.node(to)), RestoreKind::Replace)?
            }
            Command::Drain(choice) => self.set_availability(self.node(choice), Availability::Drain),
            other => unreachable!("{other:?} is no request"),
        }
        Ok(vec![])
    }

    pub(super) fn call<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.manager.publish();
        self.runtime.block_on(request)
    }

    fn node(&self, choice: NodeChoice) -> NodeId {
        let found = match choice {
            NodeChoice::Data => self.site.ledger.last_node(),
            NodeChoice::Target => {
                self.manager.publish().volume_moves().last().map(|moving| moving.to)
            }
            NodeChoice::Node(number) => Some(NodeId::from_number(number)),
        };
        found.unwrap_or(NodeId::from_number(1))
    }

    fn database(&self) -> Result<Arc<Service>, Error> {
        stack::database(&self.manager.publish()).cloned().ok_or(ABSENT)
    }

    fn update_to(&self, to: UpdateTo) -> Result<Vec<Risk>, Error> {
        let service = self.database()?;
        let update =
            UpdateService { to, ..UpdateService::rollback(service.id, service.meta.version) };
        Ok(self.call(self.api.update_service(update))?.risks)
    }

    pub(super) fn update(&self, edit: impl FnOnce(&mut ServiceSpec)) -> Result<Vec<Risk>, Error> {
        let mut spec = self.database()?.spec.clone();
        edit(&mut spec);
        self.update_to(UpdateTo::Spec(Box::new(spec)))
    }

    fn restore(&mut self, to: Option<NodeId>, kind: RestoreKind) -> Result<(), Error> {
        let key = &self.database()?.spec.name;
        let target = to.as_ref().map(NodeId::as_str);
        let request = RestoreService {
            key,
            slot: None,
            snapshot: "",
            replay: None,
            origin: None,
            to: target,
            kind,
            repeats_migrations: true,
            paths: &[],
        };
        match self.call(self.api.restore_service(request))? {
            Restoring::Started(id) => self.site.repositories.requested.push(id),
            Restoring::NeedsConfirmation(hostname) => {
                self.fail(self.api.get_node(&hostname)?.node.id, Fault::PowerOff);
                self.restore(to, RestoreKind::SwitchedOff)?;
            }
        }
        Ok(())
    }

    fn fail(&mut self, node: NodeId, fault: Fault) {
        self.site.fail(&mut self.manager.world(), node, fault);
    }

    fn set_availability(&self, id: NodeId, availability: Availability) {
        let state = self.manager.publish();
        if let Some(node) = state.node(id).filter(|node| node.spec.availability != availability) {
            let mut spec = NodeSpec { availability, ..node.spec.clone() };
            spec.labels.insert(types::service::labels::STOP_ANYWAY.to_owned(), String::new());
            self.call(self.api.update_node(id, node.meta.version, spec)).unwrap();
        }
    }

    fn bring_nodes_up(&mut self) -> Verdict {
        for node in self.nodes() {
            self.set_availability(node, Availability::Active);
            if !self.site.is_connected(node) {
                self.site.connect(&mut self.manager.world(), node);
                self.advance(Duration::ZERO)?;
            }
        }
        Ok(())
    }

    fn remove_node(&mut self, node: NodeId) {
        let state = self.manager.publish();
        if node == NodeId::from_number(NODES) || state.node(node).is_none() {
            return;
        }
        self.fail(node, Fault::PowerOff);
        self.site.lose_trash(node);
        self.site.machines.remove(&node);
        self.manager.world().workers_mut().remove(node);
        let force = false;
        self.call(self.api.remove_node(node.as_str(), force)).unwrap();
        // The removal of a node gives up those of its volumes that no service mounts.
        for (volume, claim) in &self.site.ledger.claims.clone() {
            // The other node of a move can have all rows, in a copy that will never be unlocked.
            let stays_locked = |holder: NodeId| {
                self.site.machines[&holder].disk.fence(volume).is_some_and(|fence| {
                    let mut moves = state.volume_moves().iter();
                    let stored = moves.find(|moving| moving.id == fence.move_id());
                    stored.map_or(claim.node, VolumeMove::holder) == node
                })
            };
            if !is_mounted(&state, volume) && self.site.holders(volume).all(stays_locked) {
                self.site.ledger.give_up(volume, Excuse::RemovedNode);
            }
        }
    }

    fn abandon(&mut self, state: &State) {
        for node in self.nodes() {
            let names = match state.node(node) {
                Some(stored) => stored.missing_volumes().to_vec(),
                None => self.api.lost_volumes(node).into_iter().map(|lost| lost.name).collect(),
            };
            for name in names {
                // The managers refuse this if a restore has already replaced the volume.
                let request = self.api.abandon_volumes(node.as_str(), std::slice::from_ref(&name));
                if self.call(request).is_ok() {
                    self.site.ledger.give_up(&name, Excuse::Abandoned);
                }
            }
        }
    }

    /// A new leader plans while the nodes connect one after the other.
    fn elect_leader(&mut self, last: NodeId) -> Verdict {
        let (mut present, absent): (Vec<_>, Vec<_>) =
            self.nodes().partition(|node| self.site.is_connected(*node));
        present.sort_by_key(|node| *node == last);
        self.manager.world().change_leader();
        for node in self.nodes() {
            let state = self.manager.publish();
            let is_down = state.node(node).is_some_and(|node| node.status.state == NodeState::Down);
            let inherited = if is_down { NodeState::Down } else { NodeState::Unknown };
            self.site.disconnect(&mut self.manager.world(), node, inherited);
        }
        for node in present {
            self.advance(Duration::ZERO)?;
            self.site.connect(&mut self.manager.world(), node);
        }
        for node in absent {
            self.manager.world().set_node_state(node, NodeState::Down);
        }
        Ok(())
    }

    fn restore_managers(&mut self, last: NodeId) -> Verdict {
        let Some((backup, risks, last_row)) = self.saved.clone() else { return Ok(()) };
        let named = volumes::Volumes::new(&backup).uncertain_after_restore();
        // The managers cannot recognize a copy that their backup lacks, unless it is the only one.
        for (volume, claim) in self.site.ledger.claims.clone() {
            let was_listed = |node: NodeId| {
                let description = backup.node(node).and_then(|node| node.description.as_ref());
                description
                    .is_some_and(|known| known.volumes.iter().any(|listed| listed.name == volume))
            };
            // A new copy can have taken the place of one that was given up since the backup.
            let has_impostor = self.site.machines.iter().any(|(node, machine)| {
                let first_row =
                    machine.disk.volumes.get(&volume).and_then(|copy| copy.rows.first());
                *node != claim.node && was_listed(*node) && first_row > Some(&last_row)
            });
            // Another replica, or the source of a failover, can take the place of a copy that has moved.
            let may_be_confused = self.site.switched.contains(&volume)
                && (self.site.ledger.replicated.contains(&volume)
                    || self.site.lists_only_outdated(&volume));
            let is_known = was_listed(claim.node) && !may_be_confused && !has_impostor;
            // They cancel a move whose switch they have missed, which unlocks the copy of its source.
            let revives_source = backup.volume_moves().iter().any(|moving| {
                let source = self.site.machines.get(&moving.from);
                let fence = source.and_then(|machine| machine.disk.fence(&volume));
                !moving.phase.is_decided()
                    && moving.from != claim.node
                    && fence.is_some_and(|fence| fence.move_id() == moving.id)
            });
            if !is_known && (revives_source || !self.site.reports_sole_copy(&volume)) {
                let is_named = named.iter().any(|source| stack::names(source, &volume));
                ensure(
                    is_named || !is_mounted(&backup, &volume),
                    "a restore names the volumes at risk",
                    || format!("{volume} is not among {named:?}"),
                )?;
                self.site.ledger.mark_doubtful(&volume, Excuse::RestoredManagers);
            }
        }
        self.site.ledger.risks.extend(risks);
        self.site.ledger.note_repository(&self.manager.publish(), &backup);
        self.has_restored_managers = true;
        self.manager.world().restore(State::clone(&backup), NodeId::from_number(NODES));
        self.elect_leader(last)
    }
}
