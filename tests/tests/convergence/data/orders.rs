//! Machines carry out the leader's orders for moves, restores and backups. A move takes one step at
//! a time, so that commands and faults meet it in each of its phases.

use std::collections::BTreeMap;

use swarm_tests::scenario::World;
use types::backup::{
    BackupOrder, BackupResult, Restore, SlotResult, Snapshot, later_branch, newest, rank,
};
use types::volume::restored_name;
use types::volume_move::{MoveOrder, MovePhase, MoveStep};
use types::{NodeId, Timestamp};

use super::disk::{Fence, Volume};
use super::ledger::Rows;
use super::site::{Machine, Site, used_volumes};
use super::stack::database;
use crate::convergence::search::{Verdict, ensure};

#[derive(Default)]
pub(super) struct Repositories {
    /// The snapshots by the name of their repository.
    snapshots: BTreeMap<String, Vec<Snapshot>>,
    /// The rows by the ID of their snapshot.
    rows: BTreeMap<String, Rows>,
    /// The IDs of the restores for which the user has asked. All others are failovers.
    pub(super) requested: Vec<u64>,
}

impl Repositories {
    fn save(&mut self, order: &BackupOrder, rows: Rows, now: Timestamp) -> BackupResult {
        let id = format!("{:064x}", self.rows.len());
        self.rows.insert(id.clone(), rows);
        self.snapshots.entry(order.repository.name.clone()).or_default().push(Snapshot {
            line: order.repository.lines.last().copied(),
            counter: Some(self.rows.len() as u64),
            id: id.clone(),
            time: now,
            slot: order.record.subject.slot,
            generation: order.generation,
            volumes: order.volumes.clone(),
            ..Snapshot::default()
        });
        BackupResult {
            snapshot: id,
            saved_at: now,
            generation: order.generation,
            volumes: order.volumes.clone(),
            served_requests: order.record.requests,
            ..BackupResult::default()
        }
    }

    fn newest_rows(&self, order: &MoveOrder, restore: &Restore) -> Option<&Rows> {
        let repository = order.repository.as_ref()?;
        let mut snapshots = self.snapshots.get(&repository.name)?.clone();
        rank(&mut snapshots, &repository.lines, Timestamp::default());
        let snapshot = newest(&snapshots, restore.subject.slot)?;
        let is_clear = later_branch(&snapshots, snapshot, &repository.lines).is_none();
        (is_clear && snapshot.volumes == order.volumes).then(|| &self.rows[&snapshot.id])
    }
}

impl Site {
    pub(super) fn machine(&mut self, node: NodeId) -> &mut Machine {
        self.machines.get_mut(&node).expect("a destroyed machine does no work")
    }

    /// Makes the backups that are due on a node, also without managers. Returns the results that the
    /// managers lack.
    pub(super) fn back_up(&mut self, world: &World, node: NodeId) -> Vec<SlotResult> {
        let Some(machine) = self.machines.get_mut(&node) else { return vec![] };
        let daemon = &mut machine.daemon;
        if machine.is_connected {
            daemon.backups = scheduler::backups::orders(world.state(), node);
        }
        let mut results = vec![];
        for order in &daemon.backups {
            let Some(task) = order.task else { continue };
            let name = order.volumes.first().expect("each service has one volume");
            let last = daemon.results.get(&task).unwrap_or(&order.record.result);
            let is_due = last.served_requests < order.record.requests
                || last.saved_at.plus(order.settings.every) <= world.now();
            if is_due && machine.disk.is_usable(name) && world.workers().has_process(task) {
                let rows = &machine.disk.volumes[name].rows;
                self.ledger.note_backup(name, rows);
                let result = self.repositories.save(order, rows.clone(), world.now());
                daemon.results.insert(task, result);
            }
            if let Some(result) = daemon.results.get(&task).cloned()
                && result.snapshot != order.record.result.snapshot
            {
                results.push(SlotResult {
                    task: order.task,
                    subject: order.record.subject,
                    set_up_at: order.set_up_at,
                    result,
                });
            }
        }
        results
    }

    /// Lets a connected node take the next step of each of its moves.
    pub(super) fn advance_moves(&mut self, world: &World, node: NodeId) -> Verdict {
        for order in self.machine(node).daemon.moves.clone() {
            let step = self.machine(node).daemon.steps.get_or_insert_default()[&order.id];
            let next = match (step, &order.restore) {
                (MoveStep::Finished, _) => step,
                _ if order.phase.is_decided() => self.settle(world, node, &order).unwrap_or(step),
                _ if order.to != node => step,
                (MoveStep::Copying, Some(Restore { stack_return: Some(part), .. }))
                    if order.phase == MovePhase::Copying =>
                {
                    self.stage_return(&order, part, world.now())
                }
                // A transfer starts in `Copying`, so a restart of the daemon has lost this one.
                (MoveStep::Copying, _) if order.phase != MovePhase::Copying => MoveStep::Failed,
                (MoveStep::Copying, Some(restore)) => {
                    self.check_failover(&order, restore)?;
                    self.read_snapshot(&order, restore, world.now())
                }
                (MoveStep::Copying, None) => self.begin_transfer(&order),
                (MoveStep::CaughtUp, _) => self.end_transfer(world, &order),
                (MoveStep::Verified | MoveStep::Failed, _) => step,
            };
            self.machine(node).daemon.steps.get_or_insert_default().insert(order.id, next);
        }
        Ok(())
    }

    fn begin_transfer(&mut self, order: &MoveOrder) -> MoveStep {
        let can_copy = |name: &String| {
            self.machines[&order.from].disk.is_usable(name)
                && !self.machines[&order.to].disk.volumes.contains_key(name)
        };
        if !self.is_connected(order.from) || !order.volumes.iter().all(can_copy) {
            return MoveStep::Failed;
        }
        self.machine(order.from).daemon.sending.insert(order.id);
        self.copy(order);
        MoveStep::CaughtUp
    }

    fn end_transfer(&mut self, world: &World, order: &MoveOrder) -> MoveStep {
        if !self.is_connected(order.from)
            || !self.machine(order.from).daemon.sending.contains(&order.id)
        {
            return MoveStep::Failed;
        }
        if order.phase == MovePhase::Copying {
            return MoveStep::CaughtUp;
        }
        for name in &order.volumes {
            self.machine(order.from).disk.set_fence(name, Some(Fence::Outgoing(order.id)));
        }
        if !used_volumes(world, order.from).is_disjoint(&order.volumes) {
            return MoveStep::CaughtUp;
        }
        self.copy(order);
        MoveStep::Verified
    }

    fn copy(&mut self, order: &MoveOrder) {
        for name in &order.volumes {
            let rows = self.machines[&order.from].disk.volumes[name].rows.clone();
            let copy = Volume { rows, fence: Some(Fence::Incoming(order.id)), ..Volume::default() };
            self.machine(order.to).disk.volumes.insert(name.clone(), copy);
        }
    }

    /// A failover may only lose the rows that no backup has.
    fn check_failover(&self, order: &MoveOrder, restore: &Restore) -> Verdict {
        let name = &restore.volumes[0].name;
        let saved_row = self.ledger.claims.get(name).and_then(|claim| claim.saved_row);
        let restored = self.repositories.newest_rows(order, restore);
        let is_allowed = self.repositories.requested.contains(&order.id)
            || self.ledger.replicated.contains(name)
            || restored.zip(saved_row).is_none_or(|(rows, row)| rows.contains(&row));
        ensure(is_allowed, "a failover keeps the rows that were saved", || name.clone())
    }

    fn read_snapshot(&mut self, order: &MoveOrder, restore: &Restore, now: Timestamp) -> MoveStep {
        let name = &restore.volumes[0].name;
        let staged_name = restored_name(name, order.id);
        let rows = self.repositories.newest_rows(order, restore).cloned();
        let disk = &mut self.machine(order.to).disk;
        let has_room = disk.fence(name).is_none() && !disk.volumes.contains_key(&staged_name);
        let Some(rows) = rows.filter(|_| has_room) else { return MoveStep::Failed };
        let fence = Some(Fence::Incoming(order.id));
        disk.volumes.insert(staged_name, Volume { rows, fence, imported_at: now });
        MoveStep::Verified
    }

    /// Whether a restore has outlasted its replica, whose copy did not have the confirmed rows.
    fn restores_removed_replica(&self, world: &World, order: &MoveOrder, name: &str) -> bool {
        let state = world.state();
        let tasks =
            database(state).into_iter().flat_map(|service| state.tasks_of_service(service.id));
        let mut slots =
            Vec::from_iter(tasks.filter(|task| task.is_runnable()).map(|task| task.slot));
        // A database that was removed or scaled to 0 returns with its first replica.
        slots.extend(slots.is_empty().then_some(1));
        let has_slot =
            order.restore.as_ref().is_some_and(|restore| slots.contains(&restore.subject.slot));
        let claim = self.ledger.claims.get(name);
        !has_slot
            && self.ledger.replicated.contains(name)
            && claim.is_some_and(|claim| ![order.from, order.to].contains(&claim.node))
    }

    /// Applies the decision of the managers. `None` while a container is in the way.
    fn settle(&mut self, world: &World, node: NodeId, order: &MoveOrder) -> Option<MoveStep> {
        let machine = self.machine(node);
        let name = order.volumes.first()?;
        let staged = machine.disk.volumes.get(&restored_name(name, order.id));
        let restored_row = staged.and_then(|volume| volume.rows.last().copied());
        machine.daemon.sending.remove(&order.id);
        if !machine.disk.settle(node, order, &used_volumes(world, node)) {
            return None;
        }
        if order.phase == MovePhase::Switched {
            self.switched.insert(name.clone());
        }
        if order.restore.as_ref().is_some_and(|restore| restore.stack_return.is_some()) {
            self.keep_replaced(order);
        } else if let Some(row) = restored_row.filter(|_| order.phase == MovePhase::Switched)
            && let Some(restore) = &order.restore
            && !self.restores_removed_replica(world, order, name)
        {
            self.ledger.fall_back(world.state(), name, restore, row, node);
        }
        Some(MoveStep::Finished)
    }
}
