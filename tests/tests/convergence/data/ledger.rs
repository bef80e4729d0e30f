//! The rows that services have confirmed to their clients, and the rules that protect them.
//!
//! Rows are numbered across all volumes. A row is only confirmed on a copy that has the previous
//! confirmed row, so the last one stands for all. For example, a task confirms row 7 on `n1`. If a
//! later task runs on a copy without row 7, be it empty or outdated, it has lost data.

use std::collections::{BTreeMap, BTreeSet};

use store::State;
use types::backup::Restore;
use types::risk::{Risk, RiskKind};
use types::update::UpdateOrder;
use types::{NodeId, Service, Task};

use super::excuses::Excuse;
use super::stack::{Role, database, first_volume, names, source_of, volume_of};
use crate::convergence::search::{Verdict, ensure};

pub(super) type Row = u64;
pub(super) type Rows = BTreeSet<Row>;

/// The rows on which the users of one volume rely.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    /// The last confirmed row, and the node on which it was written.
    pub(super) row: Row,
    pub(super) node: NodeId,
    /// The last confirmed row that a backup has.
    pub(super) saved_row: Option<Row>,
    kind: CopyKind,
}

/// Replicas have different rows, and a database with fewer replicas cannot keep all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyKind {
    /// The first replica has confirmed rows on this copy. No warning about replicas excuses its loss.
    Original,
    /// Only other tasks have.
    Additional,
    /// The same, and a command has warned that the database does not keep all copies.
    Named,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The claims by the name of their volume.
    pub(super) claims: BTreeMap<String, Claim>,
    /// The risks that commands have named, and whose cause may still exist.
    pub(super) risks: Vec<Risk>,
    /// The volumes of which several replicas were meant to have their own copies at some time.
    pub(super) replicated: BTreeSet<String>,
    /// The volumes whose valid copy the managers cannot recognize. They get no new claim.
    doubtful: BTreeSet<String>,
    pub(super) last_row: Row,
    /// The confirmed rows that have left their volume, and must be in a trash.
    pub(super) trashed: Rows,
    /// The row that the first task with an image destroys, and whether a deployment has saved it.
    pub(super) damages: BTreeMap<String, (Row, bool)>,
    pub(super) excuses: BTreeSet<Excuse>,
}

impl Ledger {
    pub(super) fn give_up(&mut self, volume: &str, excuse: Excuse) {
        self.excuses.extend(self.claims.remove(volume).map(|_| excuse));
    }

    pub(super) fn mark_doubtful(&mut self, volume: &str, excuse: Excuse) {
        self.give_up(volume, excuse);
        self.doubtful.insert(volume.to_owned());
    }

    /// A copy goes to the trash. Returns whether it was the valid one.
    pub(super) fn note_removal(&mut self, volume: &str, rows: &Rows) -> bool {
        let is_valid = self.is_valid_copy(volume, rows);
        if is_valid {
            self.trashed.extend(self.claims.remove(volume).map(|claim| claim.row));
        }
        is_valid
    }

    /// The user has selected a copy from the trash, so tasks must find its rows.
    pub(super) fn bring_back(&mut self, volume: &str, rows: &Rows, node: NodeId) {
        self.trashed.retain(|row| !rows.contains(row));
        if let Some(&row) = rows.last().filter(|_| !self.doubtful.contains(volume)) {
            // The entry does not show which replica has written it.
            let is_replicated = self.replicated.contains(volume);
            let kind = if is_replicated { CopyKind::Additional } else { CopyKind::Original };
            self.claims.insert(volume.to_owned(), Claim { row, node, saved_row: None, kind });
        }
    }

    /// Runs the destructive migration of an image, on the copy with the confirmed rows.
    fn migrate(&mut self, task: &Task, rows: &mut Rows) {
        let image = task.spec.container.image.to_string();
        match self.damages.remove(&image).filter(|(row, _)| rows.remove(row)) {
            Some((row, true)) => _ = self.trashed.insert(row),
            Some((_, false)) => _ = self.excuses.insert(Excuse::Unsaved),
            None => {}
        }
    }

    /// Whether a volume has confirmed rows, and this copy has all of them.
    pub(super) fn is_valid_copy(&self, volume: &str, rows: &Rows) -> bool {
        self.claims.get(volume).is_some_and(|claim| rows.contains(&claim.row))
    }

    pub(super) fn last_node(&self) -> Option<NodeId> {
        self.claims.values().max_by_key(|claim| claim.row).map(|claim| claim.node)
    }

    fn was_named(&self, kind: RiskKind, volume: &str) -> bool {
        self.risks.iter().any(|risk| risk.kind == kind && names(&risk.subject, volume))
    }

    /// Lets a task write a row to its copy, which must have all confirmed rows.
    pub(super) fn write(&mut self, state: &State, task: &Task, rows: &mut Rows) -> Verdict {
        let volume = volume_of(task);
        let node = task.node_id.expect("a task that runs has a node");
        self.last_row += 1;
        let row = self.last_row;
        let previous_row = rows.last().copied();
        rows.insert(row);
        if !is_known(state, task) {
            return Ok(()); // No client reaches it, so it confirms nothing.
        }
        let may_have_own_copy = self.may_have_own_copy(state, task, &volume);
        let is_first = task.slot == 1 && Role::of(&task.service_name) == Role::Database;
        let kind = if is_first { CopyKind::Original } else { CopyKind::Additional };
        match self.claims.get_mut(&volume) {
            // After a restore, the own copy of another task can also have the row of the snapshot.
            Some(claim)
                if may_have_own_copy
                    && claim.node != node
                    && (previous_row != Some(claim.row) || !is_wanted(state, task)) =>
            {
                self.excuses.insert(Excuse::OwnCopy);
            }
            Some(claim) if rows.contains(&claim.row) => {
                let kept = if is_first { kind } else { claim.kind };
                *claim = Claim { row, node, kind: kept, ..*claim };
                self.migrate(task, rows);
            }
            _ if may_have_own_copy => _ = self.excuses.insert(Excuse::OwnCopy),
            Some(claim) if claim.kind == CopyKind::Named => {
                *claim = Claim { row, node, saved_row: None, kind };
                self.excuses.insert(Excuse::AcceptedSpareCopy);
            }
            Some(claim) => {
                let problem = format!(
                    "{} runs on {} without row {} of {volume}",
                    task.name(),
                    volumes::hostname(state, node),
                    claim.row
                );
                return Err(("a task has the confirmed rows", problem));
            }
            None if is_wanted(state, task) && !self.doubtful.contains(&volume) => {
                self.claims.insert(volume, Claim { row, node, saved_row: None, kind });
            }
            None => {}
        }
        Ok(())
    }

    /// Whether the user was warned that this task may not get the same files as the others. That ends
    /// for the database when it has one replica again: this one must have the original data.
    fn may_have_own_copy(&self, state: &State, task: &Task, volume: &str) -> bool {
        if Role::of(&task.service_name) != Role::Database {
            return self.was_named(RiskKind::SplitVolume, volume)
                || self.replicated.contains(volume);
        }
        let is_surplus = has_replicas(state) || !is_wanted(state, task);
        is_surplus && self.replicated.contains(volume)
    }

    /// Checks the tasks whose programs run on one node.
    pub(super) fn check_writers(&mut self, state: &State, tasks: &[&Task]) -> Verdict {
        for (index, first) in tasks.iter().enumerate() {
            for second in &tasks[index + 1..] {
                let roles = [first, second].map(|task| Role::of(&task.service_name));
                let volume = volume_of(first);
                if volume != volume_of(second)
                    || (roles.contains(&Role::Database) && roles.contains(&Role::Sharer))
                {
                    continue;
                }
                // A node only relates a task that the managers have forgotten to its own slot.
                let is_forgotten = !is_known(state, first) || !is_known(state, second);
                if is_forgotten && first.name() != second.name() {
                    self.excuses.insert(Excuse::ForgottenTask);
                    continue;
                }
                ensure(
                    self.was_named(RiskKind::SecondWriter, &volume),
                    "a volume has one writer",
                    || format!("{} and {} write to {volume}", first.name(), second.name()),
                )?;
                self.excuses.insert(Excuse::AcceptedSecondWriter);
            }
        }
        Ok(())
    }

    /// Checks that a command has named the data that its services leave, and notes its risks.
    pub(super) fn check_command(
        &mut self,
        before: &State,
        after: &State,
        risks: Vec<Risk>,
    ) -> Verdict {
        let source = |state| database(state).map(|service| source_of(&service.spec.task));
        if let Some((old, new)) = source(before).zip(source(after)) {
            // The volume of a removed replica was already left by an earlier command.
            let is_used = |volume: &str| {
                first_volume(old) == volume
                    || before.tasks().any(|task| {
                        task.is_runnable()
                            && before.service(task.service_id).is_some()
                            && volume_of(task) == volume
                    })
            };
            let is_left =
                |volume: &&String| names(old, volume) && is_used(volume) && !names(new, volume);
            for volume in self.claims.keys().filter(is_left) {
                let is_named =
                    |risk: &Risk| risk.kind == RiskKind::LeftData && names(&risk.subject, volume);
                ensure(
                    risks.iter().any(is_named),
                    "a command names the data that it leaves",
                    || format!("{volume} is not among {risks:?}"),
                )?;
            }
        }
        // The user was warned that the database may not get the very copy with the confirmed rows.
        for (volume, claim) in self.claims.clone() {
            let node = volumes::hostname(after, claim.node);
            let names_copy = |kind| {
                risks.iter().any(|risk| {
                    risk.kind == kind
                        && Role::of(&risk.service) == Role::Database
                        && names(&risk.subject, &volume)
                        && risk.nodes.contains(&node)
                })
            };
            if names_copy(RiskKind::SplitVolume) {
                self.mark_doubtful(&volume, Excuse::AcceptedSplit);
            } else if names_copy(RiskKind::LeftData)
                && claim.kind == CopyKind::Additional
                && self.replicated.contains(&volume)
            {
                self.claims.insert(volume, Claim { kind: CopyKind::Named, ..claim });
            }
        }
        self.risks.extend(risks);
        self.note_repository(before, after);
        if let Some(service) = database(after).filter(|_| has_replicas(after)) {
            // Until an update has succeeded, replicas can get either spec.
            for spec in service.fallback().into_iter().chain([&service.spec]) {
                let volume = source_of(&spec.task);
                if self.was_named(RiskKind::SecondWriter, volume) {
                    self.replicated.insert(volume.to_owned());
                }
            }
        }
        Ok(())
    }

    /// Forgets the warnings of second writers once their causes are gone, so that they do not
    /// excuse a later one. The managers must know all tasks that run.
    pub(super) fn expire_risks(&mut self, state: &State) {
        let is_safe = |service: &Service| {
            Role::of(&service.spec.name) != Role::Stranger
                && service.spec.update_config.order == UpdateOrder::StopFirst
                && !service.is_changing()
        };
        if !has_replicas(state)
            && state.services().all(|service| is_safe(service))
            && state.tasks().all(|task| task.is_runnable() || !task.holds_resources())
        {
            self.risks.retain(|risk| risk.kind != RiskKind::SecondWriter);
        }
    }

    /// A database with another name has another repository, which lacks the saved rows.
    pub(super) fn note_repository(&mut self, before: &State, after: &State) {
        let name = |state| database(state).map(|service| &service.spec.name);
        if name(before) != name(after) {
            self.claims.values_mut().for_each(|claim| claim.saved_row = None);
        }
    }

    pub(super) fn note_backup(&mut self, volume: &str, rows: &Rows) {
        if let Some(claim) = self.claims.get_mut(volume).filter(|claim| rows.contains(&claim.row)) {
            claim.saved_row = Some(claim.row);
        }
    }

    /// Gives up the rows after `row`, because the user has asked for a restore or for failovers.
    pub(super) fn fall_back(
        &mut self,
        state: &State,
        volume: &str,
        restore: &Restore,
        row: Row,
        node: NodeId,
    ) {
        self.excuses.insert(Excuse::Snapshot);
        // The replicas may have shared one copy, and none of their restored ones is the original.
        if (has_replicas(state) && self.replicated.contains(volume))
            || self.doubtful.contains(volume)
        {
            self.give_up(volume, Excuse::Snapshot);
        } else {
            // The database can have got another name, and thus another repository, during the restore.
            let saved_row = state.service_by_name(&restore.service_name).map(|_| row);
            let kind =
                if restore.subject.slot == 1 { CopyKind::Original } else { CopyKind::Additional };
            self.claims.insert(volume.to_owned(), Claim { row, node, saved_row, kind });
        }
    }
}

fn has_replicas(state: &State) -> bool {
    database(state).is_some_and(|service| service.spec.mode.replicas() > Some(1))
}

/// Only managers that were restored from a backup can lack a task that runs.
fn is_known(state: &State, task: &Task) -> bool {
    state.task(task.id).is_some_and(|stored| stored.node_id == task.node_id)
}

pub(super) fn is_wanted(state: &State, task: &Task) -> bool {
    state.task(task.id).is_some_and(|stored| stored.is_runnable() && stored.holds_resources())
}
