//! Plans which nodes keep copies of images that no registry has. A node that lacks a copy (the
//! reader) gets permission to read it from nodes that have it (sources).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store::{Change, Event, Object, State, Watch, without_delaying_raft};
use tokio::time::Instant;
use types::NodeId;

use crate::copy_plan::{CopyKey, CopyPlan};
use crate::leadership::Leadership;

/// Shortest time between two plans: each one reads all services and nodes.
const PLAN_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// The pause after a plan is at least this multiple of its duration, which limits the CPU use.
const PAUSE_FACTOR: u32 = 10;
/// While copies are missing, the plan is made again after this time even if nothing changes.
const PLAN_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Interval for sending a source the permission for a reader again: permissions expire, and the
/// source loses them when it restarts.
const PERMISSION_INTERVAL: Duration = Duration::from_secs(30);
/// Time after which another node is added for a copy that has not arrived.
const OVERDUE_AFTER: Duration = Duration::from_secs(90);

/// Plans the copies of images, and tracks those that have not arrived on their nodes.
#[derive(Default)]
pub(crate) struct CopyPlanner {
    /// When each missing copy (a reader and a digest) was first planned.
    missing_since: BTreeMap<CopyKey, Instant>,
    /// When a source (the `NodeId`) was last sent the permission for the reader of a copy.
    permitted_at: BTreeMap<(CopyKey, NodeId), Instant>,
}

impl CopyPlanner {
    /// Plans after each commit that [`affects_copies`], until dropped.
    pub(crate) async fn run(mut self, leadership: Arc<Leadership>, mut watch: Watch) {
        loop {
            tokio::select! {
                () = wait_for_change(&mut watch) => {}
                () = tokio::time::sleep(PLAN_INTERVAL_MAX), if !self.missing_since.is_empty() => {}
            }
            // Discards the queued commits, because the plan reads the current state anyway.
            while watch.try_next().is_some() {}
            let started = Instant::now();
            self.plan(&leadership);
            tokio::time::sleep(PLAN_INTERVAL_MIN.max(started.elapsed() * PAUSE_FACTOR)).await;
        }
    }

    /// Replaces the plan, and notifies the sessions of nodes whose copies have changed.
    pub(crate) fn plan(&mut self, leadership: &Leadership) {
        let state = leadership.store.state();
        let previous = leadership.copy_plan();
        let slow = self.missing_since.iter().filter(|(_, since)| since.elapsed() >= OVERDUE_AFTER);
        let overdue: BTreeSet<CopyKey> = slow.map(|(key, _)| key.clone()).collect();
        let image_count = state.images_without_registry().count() + state.services().count();
        let make_plan = || Arc::new(CopyPlan::new(&state, &previous, &overdue));
        // With many images, planning leaves the async thread, which Raft also needs.
        let plan = without_delaying_raft(image_count, make_plan);
        leadership.set_copy_plan(Arc::clone(&plan));
        self.permit(leadership, &state, &plan);
        for node in plan.copies.keys().chain(previous.copies.keys()) {
            if plan.copies_of(*node) != previous.copies_of(*node)
                && let Some(mailbox) = leadership.liveness().session(*node)
            {
                // A node learns its copies from its notice.
                mailbox.mark(|dirty| dirty.needs_notice = true);
            }
        }
    }

    /// Allows the nodes to read their missing copies from the sources, and notes since when each
    /// copy is missing. Forgets the other copies. A disconnected source is tried again next time.
    fn permit(&mut self, leadership: &Leadership, state: &State, plan: &CopyPlan) {
        let previous = std::mem::take(self);
        let now = Instant::now();
        for (key, copy) in plan.downloads() {
            let (reader, digest) = &key;
            for &(source, _address) in &copy.sources {
                let permission = (key.clone(), source);
                let last = previous.permitted_at.get(&permission).copied();
                if let Some(time) = last.filter(|time| time.elapsed() < PERMISSION_INTERVAL) {
                    self.permitted_at.insert(permission, time);
                } else if leadership.permit_reader(state, source, digest, *reader).is_some() {
                    self.permitted_at.insert(permission, now);
                }
            }
            let since = previous.missing_since.get(&key).copied();
            self.missing_since.insert(key, since.unwrap_or(now));
        }
    }
}

/// Waits for a commit that can change the plan.
async fn wait_for_change(watch: &mut Watch) {
    loop {
        match watch.next().await {
            Event::Commit(commit) if !commit.changes.iter().any(affects_copies) => {}
            Event::Commit(_) | Event::Resync => return,
        }
    }
}

/// Whether a change causes a new plan. Tasks, networks and contents cause none.
fn affects_copies(change: &Change) -> bool {
    matches!(
        change.new.as_ref().or(change.old.as_ref()),
        Some(
            Object::Service(_)
                | Object::Stack(_)
                | Object::Certificate(_)
                | Object::Node(_)
                | Object::Cluster(_)
        )
    )
}
