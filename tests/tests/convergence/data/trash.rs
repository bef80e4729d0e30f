//! The trash of the machines, and the ways back from it. The managers select the volumes to save and
//! the deployment to return to. Entries never expire here, and disks never fill up.

use std::collections::BTreeSet;

use store::State;
use swarm_tests::scenario::World;
use types::deployment::ReturnedVolume;
use types::deployment::data::DataRollback;
use types::stack::saving::{SavePlan, Storage};
use types::{NodeId, Timestamp};

use super::disk::Volume;
use super::excuses::Excuse;
use super::ledger::{Rows, is_wanted};
use super::site::{Machine, Site, used_volumes};
use super::stack::{Role, volume_of};
use crate::convergence::search::{Verdict, ensure};

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) volume: String,
    pub(super) rows: Rows,
    /// For a copy that a deployment has saved, the creation time of the deployment that it has left.
    pub(super) saved_from: Option<Timestamp>,
}

impl Machine {
    fn is_available(&self, volume: &str) -> bool {
        self.is_connected && self.disk.is_usable(volume) && !self.is_moving(volume)
    }
}

impl Site {
    /// Saves the volumes of a plan, as `deploy` does.
    pub(super) fn save(&mut self, plan: &SavePlan) {
        for data in &plan.data {
            if let Storage::Node { id: node, .. } = data.storage
                && let Some(machine) = self.machines.get_mut(&node)
                && machine.is_available(&data.name)
            {
                let rows = machine.disk.volumes[&data.name].rows.clone();
                let saved_from = Some(plan.saved.deployed_at);
                machine.disk.trash.push(Entry { volume: data.name.clone(), rows, saved_from });
            }
        }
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
                entry.volume == name && entry.saved_from.is_none() && entry.rows.contains(&row)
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

    /// Selects the entries of a rollback as its client does: the newest copy of the earliest suitable
    /// deployment. The index of an entry serves as its ID.
    pub(super) fn select_entries(&self, plan: &DataRollback) -> Vec<ReturnedVolume> {
        let copies = plan.volumes.iter().filter_map(|view| Some((&view.name, view.node?)));
        let selected = BTreeSet::from_iter(copies).into_iter().filter_map(|(name, node)| {
            let machine = self.machines.get(&node).filter(|machine| machine.is_available(name))?;
            let index = plan.suitable.iter().find_map(|time| {
                let mut entries = machine.disk.trash.iter();
                entries.rposition(|entry| entry.volume == *name && entry.saved_from == Some(*time))
            })?;
            Some(ReturnedVolume {
                name: name.clone(),
                node: Some(node),
                saved_at: Timestamp::default(),
                source: index.to_string(),
                service: String::new(),
                slot: 0,
            })
        });
        selected.collect()
    }

    /// Exchanges a volume of a stopped stack with its entry.
    pub(super) fn exchange(&mut self, world: &World, returned: &ReturnedVolume) {
        let name = &returned.name;
        let node = returned.node.expect("an entry has a node");
        let machine = self.machines.get_mut(&node).expect("no fault interrupts the command");
        // The node refuses while another container uses the volume.
        if !machine.is_available(name) || used_volumes(world, node).contains(name) {
            return;
        }
        let entry = &mut machine.disk.trash[returned.source.parse::<usize>().unwrap()];
        let volume = machine.disk.volumes.get_mut(name).unwrap();
        std::mem::swap(&mut entry.rows, &mut volume.rows);
        entry.saved_from = None;
        volume.imported_at = world.now();
        if self.ledger.note_removal(name, &entry.rows) {
            self.ledger.bring_back(name, &volume.rows, node);
        }
    }
}
