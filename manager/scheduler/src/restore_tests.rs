//! Decides when a backup is read back as a test, and by which node.

use store::State;
use types::backup::{
    BackupRecord, Backups, DAY, Repository, SWARM_REPOSITORY, TEST_PERIOD, TestOrder,
};
use types::constraint::all_match;
use types::id::RandomSource;
use types::node::Availability;
use types::{Node, NodeId, NodeRole, Timestamp};

use crate::backups::is_ready;

/// Schedules the test of a record, and gives it to a node when it is due.
pub(crate) fn advance(
    state: &State,
    backups: &Backups,
    record: &mut BackupRecord,
    now: Timestamp,
    random: &mut dyn RandomSource,
) {
    if !record.has_snapshot() {
        return;
    }
    let test = &mut record.test;
    // Backups that were stored without a date must not all be downloaded at once.
    if !test.due_at.is_set() || test.due_at.since(now) > TEST_PERIOD + DAY {
        let share = f64::from(u128::from_be_bytes(random.bytes()) as u32) / f64::from(u32::MAX);
        test.due_at = now.plus(TEST_PERIOD.mul_f64(share));
    }
    let is_automatic = !backups.skips_tests && !backups.is_drill;
    let is_due = is_automatic && test.due_at <= now && record.result.health.damage.is_none();
    if is_due || test.running_on.is_some() {
        record.test.running_on = tester(state, record);
    }
}

/// The node for a test: another one that could run the service, or else the one that has saved it.
/// Only managers may read the backup of the swarm.
#[must_use]
pub fn tester(state: &State, record: &BackupRecord) -> Option<NodeId> {
    let service = match record.subject.service {
        Some(id) => Some(state.service(id)?),
        None => None,
    };
    let is_own = |node: &Node| record.result.node == Some(node.id);
    let is_permitted = |node: &Node| match service {
        Some(_) if is_own(node) => true,
        Some(service) => {
            node.spec.availability == Availability::Active
                && all_match(&service.spec.task.placement.constraints, node)
        }
        None => node.spec.role == NodeRole::Manager,
    };
    let test = &record.test;
    // Nodes take turns, but the success of one must not hide that another cannot restore.
    let preferred = test.running_on.or(test.node.filter(|_| test.failure.is_some()));
    let suitable = state.nodes().filter(|node| is_ready(node) && is_permitted(node));
    let best = suitable.min_by_key(|node| {
        (Some(node.id) != preferred, is_own(node), Some(node.id) <= test.node, node.id)
    });
    best.map(|node| node.id)
}

/// The tests that a node must run. It only gets the password of a repository for that time.
#[must_use]
pub fn orders(state: &State, node: NodeId) -> Vec<TestOrder> {
    let records = state.backups().into_iter().flat_map(|backups| &backups.records);
    let to_order = |record: &BackupRecord| {
        let name = match record.subject.service {
            Some(id) => Repository::name_of_service(&state.service(id)?.spec.name),
            None => SWARM_REPOSITORY.to_owned(),
        };
        Some(TestOrder {
            subject: record.subject,
            due_at: record.test.due_at,
            counter: record.result.counter,
            repository: store::backups::repository(&state.backup_destination()?, &name),
            database: record
                .log
                .as_ref()
                .and_then(|_| crate::logs::next_database(state, record.subject)),
        })
    };
    records.filter(|record| record.test.running_on == Some(node)).filter_map(to_order).collect()
}
