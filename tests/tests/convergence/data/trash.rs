//! The trash of the machines, and the ways back from it. The managers select the volumes to save and
//! the deployment to return to. Entries never expire here, and disks never fill up.

use store::State;
use swarm_tests::scenario::World;
use types::deployment::ReturnOrder;
use types::deployment::ReturnedVolume;
use types::stack::saving::SavePlan;
use types::volume::{old_copy_name, restored_name};
use types::volume_move::{MoveOrder, MoveStep};
use types::volume_trash::TrashEntry;
use types::{NodeId, Timestamp};

use super::disk::{Fence, Volume};
use super::excuses::Excuse;
use super::ledger::{Rows, is_wanted};
use super::site::{Machine, Site};
use super::stack::{Role, volume_of};
use crate::convergence::search::{Verdict, ensure};

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) volume: String,
    pub(super) rows: Rows,
    /// The ID of a copy that a deployment has saved.
    pub(super) saved_as: Option<String>,
}

impl Machine {
    fn is_available(&self, volume: &str) -> bool {
        self.is_connected && self.disk.is_usable(volume) && !self.is_moving(volume)
    }
}

impl Site {
    /// Saves the volumes of a plan, as `deploy` does. Returns the copies, and whether none has failed.
    pub(super) fn save(&mut self, plan: &SavePlan) -> (Vec<ReturnedVolume>, bool) {
        let mut copies = vec![];
        let mut is_complete = true;
        for data in &plan.data {
            let Some(node) = data.node() else { continue };
            let machine = self.machines.get_mut(&node);
            let Some(machine) = machine.filter(|own| own.is_available(&data.name)) else {
                is_complete = false;
                continue;
            };
            self.copy_count += 1;
            let id = self.copy_count.to_string();
            let volume = data.name.clone();
            let entry = TrashEntry { id: id.clone(), volume: volume.clone(), ..Default::default() };
            copies.push(ReturnedVolume::of_entry(Some(node), &entry));
            let rows = machine.disk.volumes[&volume].rows.clone();
            machine.disk.trash.push(Entry { volume, rows, saved_as: Some(id) });
        }
        (copies, is_complete)
    }

    /// Lets the next task with this image destroy the last confirmed row of a volume. If the database
    /// has been running on that copy, the deployment must have saved the row.
    pub(super) fn plan_damage(&mut self, before: &State, volume: &str, image: String) -> Verdict {
        let Some(claim) = self.ledger.claims.get(volume).copied() else { return Ok(()) };
        let is_saved = self.has_in_trash(claim.row);
        let is_in_use = before.tasks_on_node(claim.node).any(|task| {
            is_wanted(before, task)
                && Role::of(&task.service_name) == Role::Database
                && before.service(task.service_id).is_some()
                && volume_of(task) == volume
        });
        let can_be_saved = self.machines.get(&claim.node).is_some_and(|machine| {
            machine.is_available(volume) && machine.disk.volumes[volume].rows.contains(&claim.row)
        });
        ensure(is_saved || !is_in_use || !can_be_saved, "a release saves the database", || {
            format!("no trash has row {} of {volume}", claim.row)
        })?;
        self.ledger.damages.insert(image, (claim.row, is_saved));
        Ok(())
    }

    fn has_in_trash(&self, row: u64) -> bool {
        let mut entries = self.machines.values().flat_map(|machine| &machine.disk.trash);
        entries.any(|entry| entry.rows.contains(&row))
    }

    /// Checks that the rows which have left their volume are in a trash, or have returned.
    pub(super) fn check_trash(&mut self) -> Verdict {
        for row in self.ledger.trashed.clone() {
            let mut volumes =
                self.machines.values().flat_map(|machine| machine.disk.volumes.values());
            if !self.has_in_trash(row) && !volumes.any(|volume| volume.rows.contains(&row)) {
                let rule = "confirmed rows are in a volume or in the trash";
                ensure(self.lost_rows.contains(&row), rule, || format!("row {row} is gone"))?;
                self.ledger.excuses.insert(Excuse::LostTrash);
            }
        }
        Ok(())
    }

    /// Notes the rows in the trash of a disk that is about to be lost.
    pub(super) fn lose_trash(&mut self, node: NodeId) {
        let entries = self.machines.get(&node).into_iter().flat_map(|machine| &machine.disk.trash);
        self.lost_rows.extend(entries.flat_map(|entry| &entry.rows));
    }

    /// Runs `volume restore` for the removed volume with the last confirmed row, unless another copy
    /// has taken its place. From then on, tasks must find its rows again.
    pub(super) fn restore_volume(&mut self, world: &World, name: &str) {
        let state = world.state();
        let is_taken = self.ledger.claims.contains_key(name)
            || self.machines.values().any(|machine| machine.disk.volumes.contains_key(name))
            || state.tasks().any(|task| task.holds_resources() && volume_of(task) == name)
            || state.volume_moves().iter().any(|moving| !moving.phase.is_decided());
        let Some(row) = self.ledger.trashed.last().copied().filter(|_| !is_taken) else { return };
        for (node, machine) in self.machines.iter_mut().filter(|(_, machine)| machine.is_connected)
        {
            let is_removed = |entry: &Entry| {
                entry.volume == name && entry.saved_as.is_none() && entry.rows.contains(&row)
            };
            if let Some(index) = machine.disk.trash.iter().rposition(is_removed) {
                let rows = machine.disk.trash.remove(index).rows;
                self.ledger.bring_back(name, &rows, *node);
                let volume = Volume { rows, fence: None, imported_at: world.now() };
                machine.disk.volumes.insert(name.to_owned(), volume);
                return;
            }
        }
    }

    /// Duplicates the entries of a return beside their volumes.
    pub(super) fn stage_return(
        &mut self,
        order: &MoveOrder,
        part: &ReturnOrder,
        now: Timestamp,
    ) -> MoveStep {
        for copy in &part.copies {
            let sender = copy.node.and_then(|node| self.machines.get(&node));
            let mut entries =
                sender.iter().filter(|own| own.is_connected).flat_map(|own| &own.disk.trash);
            let entry = entries.find(|entry| entry.saved_as.as_ref() == Some(&copy.source));
            let rows = entry.map(|entry| entry.rows.clone());
            let disk = &mut self.machine(order.to).disk;
            let Some(rows) = rows.filter(|_| disk.fence(&copy.name).is_none()) else {
                return MoveStep::Failed;
            };
            let staged = Volume { rows, fence: Some(Fence::Incoming(order.id)), imported_at: now };
            disk.volumes.insert(restored_name(&copy.name, order.id), staged);
        }
        MoveStep::Verified
    }

    /// Moves the volumes that a return has replaced into the trash.
    pub(super) fn keep_replaced(&mut self, order: &MoveOrder) {
        for name in &order.volumes {
            let disk = &mut self.machines.get_mut(&order.to).expect("it has just settled").disk;
            let Some(old) = disk.volumes.remove(&old_copy_name(name, order.id)) else { continue };
            if self.ledger.note_removal(name, &old.rows) {
                self.ledger.bring_back(name, &disk.volumes[name].rows, order.to);
            }
            disk.trash.push(Entry { volume: name.clone(), rows: old.rows, saved_as: None });
        }
    }
}
