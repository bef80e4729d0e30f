//! Drains and reboots around a set of three members, whose clients are gone after their request.
//!
//! The rules: a planned stop only hits a complete set, and only one of its members. A drain puts no two
//! members on one node while another node is free. One machine reboots at a time, and never for managers
//! that were restored since the request. In the end, no node is drained for a reboot.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manager::control_api::{DrainOrder, DrainedVolumes, Error, Stopping};
use store::State;
use test_machine::short_or_long;
use types::drain::{DrainPhase, STEP_TIMEOUT_DEFAULT};
use types::node::{Availability, NodeState};
use types::reboot::{BootId, PendingReboot};
use types::{Node, NodeId, NodeSpec, TaskState};

use super::command::{Command as Basic, Edit, Fault, NodeChoice};
use super::operator::Operator;
use crate::convergence::random::Random;
use crate::convergence::search::{Search, Verdict, ensure};

/// Two nodes are free, so that two drains at once have a choice.
const NODES: u128 = 5;
const MEMBERS: usize = 3;
const BOOT_SECS: u64 = 8;
/// Enough for all drains to reach their time limits, one after the other.
const END_SECS_MAX: u64 = 3 * STEP_TIMEOUT_DEFAULT.as_secs();

thread_local! {
    /// The numbers of reboots and of moves in all sequences.
    static TALLY: Cell<[usize; 2]> = const { Cell::new([0; 2]) };
}

#[derive(Clone, Copy, Debug)]
enum Command {
    /// With `--move-volumes`.
    Drain(u128),
    Reboot(u128),
    Activate(u128),
    Wait(u64),
    Fail(Fault, u128),
    /// The leader loses its power on this node, and the next one only misses it after some seconds.
    LoseLeader(u128),
    ChangeLeader(u128),
    SaveManagers,
    RestoreManagers(u128),
    /// Starts and connects all machines.
    Repair,
}

struct Fleet {
    operator: Operator,
    boots: BTreeMap<NodeId, u64>,
    /// The machines that reboot on order, with their remaining seconds.
    booting: BTreeMap<NodeId, u64>,
    /// The nodes whose reboot the present managers were asked for.
    requested_reboots: BTreeSet<NodeId>,
    /// The nodes that a user has ever wanted to stay drained.
    drained: BTreeSet<NodeId>,
    known_moves: BTreeSet<u64>,
    has_backup: bool,
}

impl Fleet {
    fn start() -> Self {
        let mut operator = Operator::with_nodes(NODES);
        for command in [Basic::Edit(Edit::VolumePerSlot), Basic::Deploy, Basic::Wait(10)] {
            operator.issue(command).unwrap();
        }
        let slow_members = operator.update(|spec| {
            spec.mode = types::service::ServiceMode::Replicated { replicas: MEMBERS as u64 };
            Arc::make_mut(&mut spec.task).container.env = vec!["DOES=+stop@2s+start@4s".into()];
        });
        slow_members.unwrap();
        operator.wait(60).unwrap();
        let fleet = Self {
            boots: operator.nodes().map(|node| (node, 0)).collect(),
            operator,
            booting: BTreeMap::new(),
            requested_reboots: BTreeSet::new(),
            drained: BTreeSet::new(),
            known_moves: BTreeSet::new(),
            has_backup: false,
        };
        assert_eq!(BTreeSet::from_iter(fleet.members().into_values()).len(), MEMBERS);
        fleet
    }

    fn state(&self) -> Arc<State> {
        self.operator.manager.publish()
    }

    fn boot_id(&self, node: NodeId) -> BootId {
        BootId::new(&format!("boot{}", self.boots[&node])).unwrap()
    }

    /// The machines of the slots whose programs run, and have no order to stop.
    fn members(&self) -> BTreeMap<u64, NodeId> {
        let world = self.operator.manager.world();
        let mut members = BTreeMap::new();
        for node in self.operator.nodes() {
            for (task, state) in world.workers().live_tasks(node) {
                let is_wanted = world.state().task(task.id).is_some_and(|own| own.is_runnable());
                if state == TaskState::Running && is_wanted {
                    members.insert(task.slot, node);
                }
            }
        }
        members
    }

    fn request(&self, node: NodeId, boot_id: Option<BootId>) -> Result<(), Error> {
        let volumes = if boot_id.is_some() { DrainedVolumes::Stay } else { DrainedVolumes::Move };
        let step_timeout = STEP_TIMEOUT_DEFAULT;
        let order = DrainOrder { volumes, stopping: Stopping::IfSafe, boot_id, step_timeout };
        self.operator.call(self.operator.api.drain_node(node.as_str(), order))
    }

    fn issue(&mut self, command: Command) -> Verdict {
        let id = NodeId::from_number;
        let before = self.members();
        match command {
            Command::Wait(seconds) => return (0..seconds).try_for_each(|_| self.tick()),
            Command::LoseLeader(number) => return self.lose_leader(id(number)),
            Command::Drain(number) => {
                let is_stored = self.request(id(number), None).is_ok();
                self.drained.extend(is_stored.then_some(id(number)));
            }
            Command::Reboot(number) => {
                let is_stored = self.request(id(number), Some(self.boot_id(id(number)))).is_ok();
                self.requested_reboots.extend(is_stored.then_some(id(number)));
            }
            // A user who ends the drain of a machine that is going down takes that risk.
            Command::Activate(number) if self.has_reboot_order(id(number)) => {}
            Command::Activate(number) => {
                let node = Node::clone(self.state().node(id(number)).unwrap());
                let spec = NodeSpec { availability: Availability::Active, ..node.spec };
                let update = self.operator.api.update_node(node.id, node.meta.version, spec);
                self.operator.call(update).unwrap();
            }
            Command::SaveManagers => {
                self.has_backup = true;
                self.operator.issue(Basic::SaveManagers)?;
            }
            Command::ChangeLeader(last) => {
                self.operator.issue(Basic::ChangeLeader(NodeChoice::Node(last)))?;
            }
            Command::Fail(..) | Command::RestoreManagers(_) | Command::Repair => {
                self.disturb(command)?;
                self.operator.wait(0)?;
                return self.check_moves();
            }
        }
        self.operator.wait(0)?;
        self.check(&before)
    }

    /// The events that stop members by themselves.
    fn disturb(&mut self, command: Command) -> Verdict {
        match command {
            Command::Fail(fault, number) => {
                if matches!(fault, Fault::PowerOff | Fault::Reboot) {
                    *self.boots.entry(NodeId::from_number(number)).or_default() += 1;
                }
                self.operator.issue(Basic::Fail(fault, NodeChoice::Node(number)))?;
            }
            Command::RestoreManagers(last) if self.has_backup => {
                self.requested_reboots.clear();
                self.operator.issue(Basic::RestoreManagers(NodeChoice::Node(last)))?;
            }
            Command::Repair => {
                self.booting.clear();
                self.operator.nodes().for_each(|node| self.connect(node));
            }
            _ => {}
        }
        self.operator.nodes().for_each(|node| self.register_boot(node));
        Ok(())
    }

    fn lose_leader(&mut self, lost: NodeId) -> Verdict {
        let Operator { site, manager, .. } = &mut self.operator;
        let connected = Vec::from_iter(self.boots.keys().filter(|node| site.is_connected(**node)));
        if !connected.contains(&&lost) {
            return Ok(());
        }
        site.fail(&mut manager.world(), lost, Fault::PowerOff);
        manager.world().change_leader();
        for node in &connected {
            site.disconnect(&mut manager.world(), **node, NodeState::Unknown);
        }
        for node in connected.into_iter().filter(|node| **node != lost) {
            site.connect(&mut manager.world(), *node);
        }
        *self.boots.entry(lost).or_default() += 1;
        self.issue(Command::Wait(3))?;
        self.operator.manager.world().set_node_state(lost, NodeState::Down);
        self.operator.wait(0)?;
        self.check_moves()
    }

    fn connect(&mut self, node: NodeId) {
        let Operator { site, manager, .. } = &mut self.operator;
        if !site.is_connected(node) {
            site.connect(&mut manager.world(), node);
            site.exchange_messages(&mut manager.world());
        }
        self.register_boot(node);
    }

    /// Does what the dispatcher does with the boot ID of a node that registers.
    fn register_boot(&self, node: NodeId) {
        let boot_id = self.boot_id(node);
        let mut world = self.operator.manager.world();
        let returned =
            world.state().node(node).and_then(|own| own.after_boot(&boot_id, world.now()));
        if let Some(returned) = returned.filter(|_| self.operator.site.is_connected(node)) {
            world.edit_node(node, |stored| *stored = returned);
        }
    }

    fn has_reboot_order(&self, node: NodeId) -> bool {
        let state = self.state();
        let recovered_at = state.cluster().unwrap().access.recovered_at;
        state.node(node).unwrap().reboot_order(recovered_at) == Some(&self.boot_id(node))
    }

    fn tick(&mut self) -> Verdict {
        let before = self.members();
        for node in self.operator.nodes() {
            if self.operator.site.is_connected(node) && self.has_reboot_order(node) {
                self.reboot(node)?;
            }
        }
        self.booting.values_mut().for_each(|seconds| *seconds -= 1);
        let booted = Vec::from_iter(self.booting.extract_if(.., |_, seconds| *seconds == 0));
        for (node, _) in booted {
            self.connect(node);
        }
        self.operator.wait(1)?;
        self.check(&before)
    }

    fn reboot(&mut self, node: NodeId) -> Verdict {
        ensure(self.requested_reboots.remove(&node), "a request reboots a machine once", || {
            format!("{node} reboots without one")
        })?;
        let is_alone = self.booting.keys().all(|other| {
            // Restored managers may not know of a reboot.
            !PendingReboot::is_marked(&self.state().node(*other).unwrap().spec)
        });
        ensure(is_alone, "one machine reboots at a time", || {
            format!("{node}, {:?}", self.booting)
        })?;
        let is_empty = self.members().values().all(|own| *own != node);
        ensure(is_empty, "a machine is drained before it reboots", || node.to_string())?;
        let Operator { site, manager, .. } = &mut self.operator;
        site.fail(&mut manager.world(), node, Fault::PowerOff);
        *self.boots.entry(node).or_default() += 1;
        self.booting.insert(node, BOOT_SECS);
        let [reboots, moves] = TALLY.get();
        TALLY.set([reboots + 1, moves]);
        Ok(())
    }

    /// Checks a step without a fault, before which these members have run.
    fn check(&mut self, before: &BTreeMap<u64, NodeId>) -> Verdict {
        let after = self.members();
        let has_stopped = before.keys().any(|slot| !after.contains_key(slot));
        ensure(!has_stopped || after.len() == MEMBERS - 1, "the set keeps its majority", || {
            format!("{before:?} has become {after:?}")
        })?;
        self.check_moves()
    }

    /// Checks the targets of the moves that have begun since the last call.
    fn check_moves(&mut self) -> Verdict {
        let state = self.state();
        let open =
            Vec::from_iter(state.volume_moves().iter().filter(|own| !own.phase.is_decided()));
        for moving in open.iter().filter(|moving| self.known_moves.insert(moving.id)) {
            let has_member = |node: NodeId| {
                state.tasks_on_node(node).any(|task| task.is_runnable())
                    || open.iter().any(|other| other.id != moving.id && other.to == node)
            };
            let is_free = |node: &&Arc<Node>| {
                let disk = &self.operator.site.machines[&node.id].disk;
                node.status.state == NodeState::Ready
                    && node.spec.availability == Availability::Active
                    && !node.is_about_to_drain()
                    && !has_member(node.id)
                    && moving.volumes.iter().all(|name| !disk.volumes.contains_key(name))
                    && state.volume_moves().iter().all(|other| !other.pending.contains(&node.id))
            };
            let free = state.nodes().find(is_free).filter(|_| has_member(moving.to));
            ensure(free.is_none(), "no two members share a node while one is free", || {
                format!("{:?} goes to {}", moving.volumes, moving.to)
            })?;
            let [reboots, moves] = TALLY.get();
            TALLY.set([reboots, moves + 1]);
        }
        Ok(())
    }

    fn open_drain(&self) -> Option<String> {
        self.state().nodes().find_map(|node| {
            let drain = node.drain.as_ref().filter(|drain| !drain.phase.has_ended())?;
            Some(format!("{}: {drain:?}", node.hostname()))
        })
    }

    /// Waits for the end of all drains.
    fn finish(&mut self) -> Verdict {
        for _ in 0..END_SECS_MAX {
            if self.open_drain().is_none() && self.booting.is_empty() {
                break;
            }
            self.tick()?;
        }
        self.open_drain().map_or(Ok(()), |open| Err(("each drain ends", open)))?;
        self.state().nodes().try_for_each(|node| {
            let is_wanted =
                node.spec.availability == Availability::Active || self.drained.contains(&node.id);
            let is_back = is_wanted && !PendingReboot::is_marked(&node.spec);
            ensure(is_back, "no node stays drained after a reboot", || format!("{:?}", node.spec))
        })
    }

    fn phase(&self, number: u128) -> DrainPhase {
        self.state().node(NodeId::from_number(number)).unwrap().drain.as_ref().unwrap().phase
    }
}

fn sequence(random: &mut Random) -> Vec<Command> {
    let faults =
        [Fault::CutOff, Fault::StopDaemon, Fault::RestartDaemon, Fault::PowerOff, Fault::Reboot];
    let mut commands = vec![];
    for _ in 0..16 {
        let node = u128::from(1 + random.roll(NODES as u64));
        commands.push(match random.roll(20) {
            0..=3 => Command::Drain(node),
            4..=8 => Command::Reboot(node),
            9..=11 => Command::Activate(node),
            12 => Command::Fail(random.one_of(faults), node),
            13 => Command::LoseLeader(node),
            14 => Command::ChangeLeader(node),
            15 => Command::SaveManagers,
            16 => Command::RestoreManagers(node),
            _ => Command::Repair,
        });
        commands
            .extend(random.one_of([None, Some(1), Some(3), Some(7), Some(20)]).map(Command::Wait));
    }
    commands
}

fn run(commands: &[Command]) -> Verdict {
    let mut fleet = Fleet::start();
    let issued = commands.iter().chain(&[Command::Repair]).try_for_each(|next| fleet.issue(*next));
    let verdict = issued.and_then(|()| fleet.finish());
    verdict.map_err(|(rule, problem)| (rule, problem + &fleet.operator.summary()))
}

#[test]
fn no_sequence_of_drains_reboots_and_faults_costs_a_set_its_majority() {
    TALLY.take();
    let count = short_or_long(60, 1000);
    Search { generate: sequence, run }.assert_rules_hold(count);
    let [reboots, moves] = TALLY.take();
    eprintln!("{reboots} reboots, {moves} moves");
    assert!(reboots > 0 && moves > 0);
}

#[test]
fn leaders_drain_and_reboot_all_nodes_without_a_client() {
    let mut fleet = Fleet::start();
    for number in 1..=NODES {
        for command in [Command::Drain(number), Command::Wait(1), Command::ChangeLeader(number)] {
            fleet.issue(command).unwrap();
        }
        fleet.finish().unwrap();
        assert_eq!((fleet.phase(number), fleet.members().len()), (DrainPhase::Done, MEMBERS));
        assert!(fleet.members().values().all(|node| *node != NodeId::from_number(number)));
        fleet.issue(Command::Activate(number)).unwrap();
    }
    fleet.drained.clear();
    for number in 1..=NODES {
        fleet.issue(Command::Reboot(number)).unwrap();
        fleet.issue(Command::ChangeLeader(number)).unwrap();
    }
    fleet.finish().unwrap();
    assert!(fleet.boots.values().all(|count| *count == 1), "{:?}", fleet.boots);
    assert_eq!(fleet.members().len(), MEMBERS);
}

#[test]
fn two_drains_at_once_use_both_free_nodes() {
    let mut fleet = Fleet::start();
    let nodes = Vec::from_iter(fleet.members().into_values());
    for node in &nodes[..2] {
        fleet.drained.insert(*node);
        fleet.request(*node, None).unwrap();
    }
    fleet.finish().unwrap();
    let after = BTreeSet::from_iter(fleet.members().into_values());
    assert!(after.len() == MEMBERS && !after.contains(&nodes[0]) && !after.contains(&nodes[1]));
}

#[test]
fn restored_managers_reboot_no_machine() {
    let mut fleet = Fleet::start();
    let commands =
        [Command::Reboot(1), Command::SaveManagers, Command::Activate(1), Command::Wait(20)];
    for command in commands.into_iter().chain([Command::RestoreManagers(1), Command::Wait(60)]) {
        fleet.issue(command).unwrap();
    }
    fleet.finish().unwrap();
    assert!(fleet.state().nodes().all(|node| node.drain.is_none()));
    assert!(fleet.boots.values().all(|count| *count == 0));
}
