//! The machines of a cluster: their sessions with the leader, their disks and their writers.

use std::collections::{BTreeMap, BTreeSet};

use store::{Action, State};
use swarm_tests::scenario::World;
use types::backup::{BackupOrder, BackupResult};
use types::node::{NodeDescription, NodeState, NodeStatus};
use types::volume_move::{MoveOrder, MoveReport, MoveStep};
use types::volume_owner::Ownership;
use types::{Labels, Node, NodeId, Task, TaskId, TaskState, Timestamp};
use volumes::Occasion;

use super::command::Fault;
use super::disk::Disk;
use super::ledger::{Ledger, Rows, is_wanted};
use super::orders::Repositories;
use super::stack::{is_mounted, volume_of};
use super::trash::Entry;
use crate::convergence::search::{Verdict, ensure};

/// The state that a daemon loses when it restarts.
#[derive(Default)]
pub(super) struct Daemon {
    /// The progress of its moves; `None` until the leader has sent its orders.
    pub(super) steps: Option<BTreeMap<u64, MoveStep>>,
    pub(super) moves: Vec<MoveOrder>,
    /// The moves whose volumes it is sending.
    pub(super) sending: BTreeSet<u64>,
    pub(super) backups: Vec<BackupOrder>,
    pub(super) results: BTreeMap<TaskId, BackupResult>,
    removed_volumes: Vec<String>,
    given_up_volumes: Vec<String>,
    described: Option<NodeDescription>,
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) is_connected: bool,
    pub(super) disk: Disk,
    pub(super) daemon: Daemon,
    /// The times at which shims kill their tasks.
    pub(super) leases: BTreeMap<TaskId, Timestamp>,
    /// The state from which the leader has derived its last notice to this node.
    last_contact: State,
}

#[derive(Default)]
pub(super) struct Site {
    /// The number of copies that deployments have saved.
    pub(super) copy_count: u64,
    /// The machines that were not destroyed.
    pub(super) machines: BTreeMap<NodeId, Machine>,
    pub(super) repositories: Repositories,
    pub(super) ledger: Ledger,
    /// The volumes of which a move or a restore has made another copy valid.
    pub(super) switched: BTreeSet<String>,
    /// The rows in the trash of the disks that were lost.
    pub(super) lost_rows: Rows,
}

/// The volumes that the containers of a node have mounted.
pub(super) fn used_volumes(world: &World, node: NodeId) -> BTreeSet<String> {
    let tasks = world.workers().live_tasks(node).filter(|(_, state)| *state >= TaskState::Ready);
    tasks.map(|(task, _)| volume_of(task)).collect()
}

impl Machine {
    /// Sends the description of the node if it has changed, and stores it as the dispatcher does.
    fn describe(&mut self, world: &mut World, node: NodeId, occasion: Occasion) {
        self.daemon.removed_volumes.retain(|name| !self.disk.volumes.contains_key(name));
        self.daemon.given_up_volumes.retain(|name| !self.disk.volumes.contains_key(name));
        let steps = self.daemon.steps.clone().unwrap_or_else(|| {
            let fences = self.disk.volumes.values().filter_map(|volume| volume.fence);
            fences.map(|fence| (fence.move_id(), MoveStep::Copying)).collect()
        });
        let report = |(id, step)| MoveReport { id, step, ..MoveReport::default() };
        let state = world.state();
        let stored = state.node(node).expect("only destroyed machines lose their node");
        let mut description = NodeDescription {
            volumes: self.disk.describe(),
            volume_moves: steps.into_iter().map(report).collect(),
            removed_volumes: self.daemon.removed_volumes.clone(),
            given_up_volumes: self.daemon.given_up_volumes.clone(),
            missing_volumes: vec![],
            unlisted_volumes: vec![],
            ..stored.description.clone().unwrap_or_default()
        };
        if occasion == Occasion::Change && self.daemon.described.as_ref() == Some(&description) {
            return;
        }
        self.daemon.described = Some(description.clone());
        volumes::note_description(state, stored, &mut description, occasion);
        let described = Node { description: Some(description), ..Node::clone(stored) };
        let mut actions = match occasion {
            Occasion::Registration => {
                volumes::reject_without_volumes(state, &described, world.now())
            }
            Occasion::Change => vec![],
        };
        let status = NodeStatus { state: NodeState::Ready, ..described.status };
        actions.push(Action::NodeStatus { node, status, description: described.description });
        world.reinstate_tasks(node, &actions);
        world.commit(actions).expect("reports are never refused");
    }

    fn receive_notice(&mut self, state: &State, node: NodeId) {
        let daemon = &mut self.daemon;
        daemon.moves = dispatcher::move_orders(state, node);
        let known = daemon.steps.take().unwrap_or_default();
        let step =
            |order: &MoveOrder| (order.id, known.get(&order.id).copied().unwrap_or_default());
        daemon.steps = Some(daemon.moves.iter().map(step).collect());
        self.last_contact = state.clone();
    }

    /// Creates the volumes of new tasks. A task waits while its volume has a fence.
    fn prepare_tasks(&mut self, world: &mut World, node: NodeId) {
        if world.workers().live_tasks(node).all(|(_, state)| state != TaskState::Preparing) {
            return;
        }
        let state = world.state().clone();
        world.workers_mut().prepare_with(node, |task| {
            self.is_connected
                && is_wanted(&state, task)
                && self.disk.volumes.entry(volume_of(task)).or_default().fence.is_none()
        });
        if self.is_connected {
            self.describe(world, node, Occasion::Change);
        }
    }

    fn remove_volume(&mut self, name: &str, ledger: &mut Ledger) {
        let Some(removed) = self.disk.volumes.remove(name) else { return };
        self.daemon.removed_volumes.push(name.to_owned());
        ledger.note_removal(name, &removed.rows);
        self.disk.trash.push(Entry { volume: name.to_owned(), rows: removed.rows, saved_as: None });
    }

    pub(super) fn is_moving(&self, name: &str) -> bool {
        self.daemon.moves.iter().any(|order| {
            let is_fenced = self.disk.fence(name).is_some_and(|fence| fence.move_id() == order.id);
            is_fenced || (self.daemon.sending.contains(&order.id) && order.volumes.contains(name))
        })
    }
}

impl Site {
    pub(super) fn connect(&mut self, world: &mut World, node: NodeId) {
        let Some(machine) = self.machines.get_mut(&node) else { return };
        machine.is_connected = true;
        machine.describe(world, node, Occasion::Registration);
        world.workers_mut().set_reachable(node, true);
    }

    pub(super) fn disconnect(&mut self, world: &mut World, node: NodeId, state: NodeState) {
        if let Some(machine) = self.machines.get_mut(&node) {
            machine.is_connected = false;
        }
        world.set_node_state(node, state);
    }

    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.machines.get(&node).is_some_and(|machine| machine.is_connected)
    }

    /// Lets each connected node receive its orders, and describe itself.
    pub(super) fn exchange_messages(&mut self, world: &mut World) {
        for (node, machine) in self.machines.iter_mut().filter(|(_, machine)| machine.is_connected)
        {
            machine.describe(world, *node, Occasion::Change);
            machine.receive_notice(world.state(), *node);
        }
    }

    /// Prepares new tasks, and lets each program that runs write a row.
    pub(super) fn run_tasks(&mut self, world: &mut World) -> Verdict {
        for (node, machine) in &mut self.machines {
            machine.prepare_tasks(world, *node);
            let tasks = world.workers().live_tasks(*node);
            let started = tasks.filter(|(_, state)| *state >= TaskState::Starting);
            let writers: Vec<&Task> = started.map(|(task, _)| task.as_ref()).collect();
            self.ledger.check_writers(world.state(), &writers)?;
            for task in writers {
                let volume = machine.disk.volumes.get_mut(&volume_of(task));
                let rows = &mut volume.expect("a volume that is in use keeps its name").rows;
                self.ledger.write(world.state(), task, rows)?;
            }
        }
        Ok(())
    }

    pub(super) fn fail(&mut self, world: &mut World, node: NodeId, fault: Fault) {
        if matches!(fault, Fault::LoseDisk) {
            self.lose_trash(node);
        }
        let Some(machine) = self.machines.get_mut(&node) else { return };
        if !matches!(fault, Fault::CutOff) {
            machine.daemon = Daemon::default();
        }
        if matches!(fault, Fault::PowerOff | Fault::Reboot | Fault::LoseDisk) {
            world.reboot(node);
        }
        if matches!(fault, Fault::LoseDisk) {
            machine.disk = Disk::default();
        }
        match fault {
            Fault::CutOff | Fault::PowerOff => self.disconnect(world, node, NodeState::Down),
            _ if !machine.is_connected => {}
            Fault::StopDaemon => self.disconnect(world, node, NodeState::Disconnected),
            Fault::RestartDaemon | Fault::Reboot | Fault::LoseDisk => self.connect(world, node),
        }
    }

    /// Removes a volume as `volume rm` does.
    pub(super) fn remove_volume(&mut self, world: &World, node: NodeId, name: &str) {
        if let Some(machine) = self.machines.get_mut(&node)
            && machine.is_connected
            && !machine.is_moving(name)
            && !used_volumes(world, node).contains(name)
        {
            if machine.disk.volumes.contains_key(name) {
                machine.daemon.given_up_volumes.push(name.to_owned());
            }
            machine.remove_volume(name, &mut self.ledger);
        }
    }

    /// Removes each idle volume for which the last notice of the leader has named no owner.
    pub(super) fn prune(&mut self, world: &World) -> Verdict {
        for (node, machine) in &mut self.machines {
            let state = machine.last_contact.clone();
            let used = used_volumes(world, *node);
            for (name, owners) in dispatcher::volume_owners(&state, *node) {
                let is_idle = machine.disk.is_usable(&name)
                    && !used.contains(&name)
                    && !machine.is_moving(&name);
                if is_idle && !Ownership::Known(owners).keeps(&Labels::new()) {
                    ensure(
                        !is_mounted(&state, &name),
                        "a prune keeps the volumes of services",
                        || format!("{name} on node {node}"),
                    )?;
                    machine.remove_volume(&name, &mut self.ledger);
                }
            }
        }
        Ok(())
    }

    /// A line for each machine, with the last rows of its volumes and the managers' view of them.
    pub(super) fn summary(&self, state: &State) -> String {
        let mut text = String::new();
        for (id, machine) in &self.machines {
            let Some(node) = state.node(*id) else { continue };
            let missing = node.missing_volumes();
            text +=
                &format!("\n  {} is {}, misses {missing:?}", node.hostname(), node.status.state);
            for (name, volume) in &machine.disk.volumes {
                let row = volume.rows.last().unwrap_or(&0);
                let fence = if volume.fence.is_some() { " (fenced)" } else { "" };
                text += &format!(", has {name}{fence} to row {row}");
            }
        }
        text
    }

    /// Whether a connected node lists the valid copy of a volume, and no other node lists one.
    pub(super) fn reports_sole_copy(&self, name: &str) -> bool {
        let listing = self.machines.iter().filter(|(_, machine)| machine.disk.is_usable(name));
        let nodes: Vec<NodeId> = listing.map(|(node, _)| *node).collect();
        self.holders(name).any(|holder| nodes == [holder] && self.is_connected(holder))
    }

    /// Whether a move has locked the valid copy of a volume, while a node lists an outdated one.
    pub(super) fn lists_only_outdated(&self, name: &str) -> bool {
        self.holders(name).next().is_some()
            && self.holders(name).all(|node| !self.machines[&node].disk.is_usable(name))
            && self.machines.values().any(|machine| machine.disk.is_usable(name))
    }

    /// The nodes that have all confirmed rows of a volume under its name.
    pub(super) fn holders<'a>(&'a self, name: &'a str) -> impl Iterator<Item = NodeId> + 'a {
        self.machines.iter().filter_map(move |(node, machine)| {
            let volume = machine.disk.volumes.get(name)?;
            self.ledger.is_valid_copy(name, &volume.rows).then_some(*node)
        })
    }
}
