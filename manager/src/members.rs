//! Makes the Raft group follow the store: adds declared managers, removes all other members.
//!
//! A node *declares* a member by storing its Raft ID and address ([`declaration`]). A new manager
//! does so before the leader adds it, and a demoted one stays declared until the leader has removed
//! it. So the store always shows a new leader what remains to be done.
//!
//! ```text
//! promotion   the new manager declares member 7 in its node   plan: Add(7)
//! demotion    a user sets the role of the node to worker      plan: Remove(7)
//!             member 7 has left the group                     plan: Release(node)
//! ```
//!
//! `Release` clears the declaration, and so completes the demotion. `Complete` finishes a change of
//! the voters that a previous leader began. A member that no node declares is removed after a
//! delay. The loop also stores Raft's timeout factor, see [`timeouts`].

pub(crate) mod declaration;
mod plan;
mod timeouts;

use std::time::Duration;

use futures::future::OptionFuture;
use raft::Raft;
use store::{Action, Change, Event, Object, Watch};
use tokio::time::{Instant, sleep_until};
use types::{Cluster, Node, NodeId, NodeRole};

use self::plan::{Step, Undeclared, plan};
use crate::loop_context::{LeaderParts, LoopContext};

/// Delay before each plan. Changes often come together, and the Raft status shows a change of the
/// members only shortly after it has happened.
const PLAN_PAUSE: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time limit for adding a member, so that an unresponsive one does not delay removals. It remains
/// a learner, and the next attempt continues.
const ADD_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn run(context: LoopContext) {
    let loops = futures::future::join(reconcile(&context), timeouts::store_factor(&context));
    context.term_ended.run_until_cancelled(loops).await;
}

async fn reconcile(context: &LoopContext) {
    let LeaderParts { store, raft, system, .. } = &context.leader;
    let monitor = &context.monitor;
    let mut watch = store.watch();
    let mut undeclared = Undeclared::default();
    loop {
        tokio::time::sleep(PLAN_PAUSE).await;
        let raft_status = raft.current_status();
        let state = store.state();
        let is_removed = |id| raft.is_removed(id);
        let steps = plan(
            &raft_status,
            is_removed,
            state.nodes().map(|node| &**node),
            &mut undeclared,
            Instant::now(),
        );
        monitor.record_run(system.now(), state.version(), steps.len());
        if execute_first_possible(context, &steps).await {
            // The group has changed, so the other steps must be planned again.
            continue;
        }
        // Any steps that were planned have all failed.
        let retry_at = (!steps.is_empty()).then(|| Instant::now() + RETRY_PAUSE);
        let wake_at = [retry_at, undeclared.next_removal()].into_iter().flatten().min();
        tokio::select! {
            Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
            () = group_changed(raft, &raft_status) => {}
            () = nodes_changed(&mut watch, |version| {
                monitor.record_run(system.now(), version, steps.len());
            }) => {}
        }
    }
}

/// Tries the steps in order until one succeeds, and returns whether one did.
async fn execute_first_possible(context: &LoopContext, steps: &[Step]) -> bool {
    for step in steps {
        let Err(problem) = execute(context, step).await else {
            tracing::info!(?step, "Raft membership changed");
            return true;
        };
        tracing::warn!(?step, error = problem, "failed to change the Raft membership");
        context.monitor.record_error(context.leader.system.now(), problem);
    }
    false
}

/// Waits until the members, their reachability or `is_changing` differ from the last plan.
async fn group_changed(raft: &Raft, planned: &raft::Status) {
    let mut receiver = raft.status();
    let changed = receiver.wait_for(|status| {
        status.members != planned.members || status.is_changing != planned.is_changing
    });
    if changed.await.is_err() {
        // The member has stopped, which ends the leadership.
        std::future::pending::<()>().await;
    }
}

/// Waits for a change of a node that is or was a manager. Passes the version of each other commit
/// to `on_unrelated_commit`, so that the status of the loop shows no lag.
async fn nodes_changed(watch: &mut Watch, on_unrelated_commit: impl Fn(types::Version)) {
    let is_manager = |node: &Node| node.role == NodeRole::Manager || node.manager_status.is_some();
    let concerns_manager = |change: &Change| {
        let old_and_new = change.old.iter().chain(&change.new);
        old_and_new.filter_map(Object::as_node).any(is_manager)
    };
    loop {
        match watch.next().await {
            Event::Commit(commit) if !commit.changes.iter().any(concerns_manager) => {
                on_unrelated_commit(commit.version);
            }
            Event::Commit(_) | Event::Resync => return,
        }
    }
}

async fn execute(context: &LoopContext, step: &Step) -> Result<(), String> {
    let raft = &context.leader.raft;
    let changed = match step {
        Step::Complete => raft.complete_change().await,
        Step::Release(node) => return release(context, *node).await,
        Step::Remove(id) => match raft.remove_member(*id).await {
            // The member is already gone.
            Err(raft::Error::UnknownMember { .. } | raft::Error::MemberRemoved { .. }) => Ok(()),
            removed => removed,
        },
        Step::Add { id, addr } => {
            let added = tokio::time::timeout(ADD_TIMEOUT, raft.add_member(*id, addr)).await;
            added.map_err(|_| format!("member {id:x} did not catch up within {ADD_TIMEOUT:?}"))?
        }
    };
    changed.map_err(|error| failure::chain(&error))
}

/// Records that a node has no Raft member, and the time of its demotion. Earlier certificates then
/// only have a worker's permissions, so the node can be removed even if it never responds again.
async fn release(context: &LoopContext, id: NodeId) -> Result<(), String> {
    let leader = &context.leader;
    let state = leader.store.state();
    let Some(mut node) = state.node(id).map(|stored| Node::clone(stored)) else { return Ok(()) };
    node.manager_status = None;
    // If the node is promoted again, its certificate must be newer than this demotion.
    node.certificate.renew_now = true;
    let mut actions = vec![];
    if let Some(cluster) = state.cluster() {
        let mut cluster = Cluster::clone(cluster);
        cluster.access.demoted.insert(node.id, leader.system.now());
        actions.push(Action::Update(cluster.into()));
    }
    // The node stays a manager if it has been promoted again in the meantime.
    if node.spec.role == NodeRole::Worker {
        node.role = NodeRole::Worker;
    }
    actions.push(Action::Update(node.into()));
    context.proposer.propose(actions).await.map(drop).map_err(|error| error.to_string())
}
