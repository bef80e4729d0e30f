//! The planned work of an operator, through all managers and both APIs.

mod commands;
mod releases;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::TIMEOUT;

use super::application::{self, Deployment, WORK_TIMEOUT};
use super::cluster::{Cluster, ListedNode, Membership};
use crate::history::{Outcome, Span, Work};
use crate::schedule::{Action, Schedule, WorkKind};

/// With three managers or more, a single failure leaves a quorum.
const MANAGERS_MIN: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A choice for [`Operator::do_and_record`] that selects the first manager and the first node.
const FIRST_CHOICE: usize = 0;

/// The part of the work that one operator does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    Swarm,
    LocalContainers,
}

pub(super) struct Operator<'a> {
    cluster: &'a Cluster,
    duty: Duty,
    deployment: Deployment,
    /// Nodes whose local container may be stopped.
    stopped_containers: BTreeSet<usize>,
    /// Whether the present work may have had an effect. [`Self::execute`] sets it.
    has_begun: bool,
    /// Whether the web service may still have a canary deployment or autoscaling.
    needs_web_cleanup: bool,
}

/// The choices for one piece of work: the manager that gets the commands, and their target node.
#[derive(Clone, Copy)]
struct Order {
    step: usize,
    manager: usize,
    node: usize,
    uses_docker: bool,
}

fn duty_of(kind: WorkKind) -> Duty {
    let is_local = matches!(kind, WorkKind::StopLocal | WorkKind::StartLocal);
    if is_local { Duty::LocalContainers } else { Duty::Swarm }
}

fn prerequisite(kind: WorkKind) -> Option<WorkKind> {
    match kind {
        WorkKind::Demote => Some(WorkKind::Promote),
        WorkKind::Promote | WorkKind::Remove => Some(WorkKind::Demote),
        WorkKind::Join => Some(WorkKind::Remove),
        WorkKind::Rollback => Some(WorkKind::Deploy),
        _ => None,
    }
}

impl<'a> Operator<'a> {
    pub(super) fn new(cluster: &'a Cluster, duty: Duty) -> Self {
        Self {
            cluster,
            duty,
            deployment: Deployment::FIRST,
            stopped_containers: BTreeSet::new(),
            has_begun: false,
            needs_web_cleanup: false,
        }
    }

    /// Does this operator's steps, except those that earlier work delays past the schedule's end.
    pub(super) fn run(&mut self, schedule: &Schedule) {
        let cluster = self.cluster;
        for step in &schedule.steps {
            let Action::Work { kind, choice } = step.action else { continue };
            if duty_of(kind) != self.duty {
                continue;
            }
            while cluster.clock.now() < step.at && cluster.ensure_not_aborted().is_ok() {
                std::thread::sleep(POLL_INTERVAL);
            }
            if cluster.clock.now() > schedule.length || cluster.ensure_not_aborted().is_err() {
                return;
            }
            let moves_volume =
                matches!(kind, WorkKind::MoveVolume | WorkKind::Drain | WorkKind::Remove);
            // Takes the flag like a lock. The fault that loses a disk holds it until its restore.
            while moves_volume
                && std::mem::replace(&mut cluster.roles().is_volume_busy, true)
                && cluster.ensure_not_aborted().is_ok()
            {
                std::thread::sleep(POLL_INTERVAL);
            }
            self.do_and_record(step.id, kind, choice);
            if moves_volume {
                cluster.roles().is_volume_busy = false;
            }
        }
    }

    /// Reverts unfinished work, and repeats each kind that has only failed, as an operator would
    /// after an outage. The history records all of this work under the ID `step`.
    pub(super) fn finish(&mut self, step: usize) -> Result<()> {
        let tried = self.cluster.history().work.clone();
        for kind in tried.iter().map(|work| work.kind) {
            if duty_of(kind) == self.duty && !self.has_succeeded(kind) {
                self.revert(step)?;
                self.cluster.retry(WORK_TIMEOUT, || self.repeat(step, kind))?;
            }
        }
        self.revert(step)
    }

    /// Does a kind of work unless it has already succeeded. If no node is suitable, does its
    /// prerequisite instead, so that the next call can succeed.
    fn repeat(&mut self, step: usize, kind: WorkKind) -> Result<()> {
        let mut next = if self.has_succeeded(kind) { None } else { Some(kind) };
        // At most two prerequisites are tried: a join needs a removal, which needs a demotion.
        for _ in 0..3 {
            let Some(current) = next else { break };
            let work_count = self.cluster.history().work.len();
            self.do_and_record(step, current, FIRST_CHOICE);
            let had_no_node = self.cluster.history().work.len() == work_count;
            next = if had_no_node { prerequisite(current) } else { None };
        }
        ensure!(self.has_succeeded(kind), "{kind:?} fails");
        Ok(())
    }

    /// Brings back stopped containers, removed and drained nodes, and a good web version.
    fn revert(&mut self, step: usize) -> Result<()> {
        let cluster = self.cluster;
        cluster.retry(TIMEOUT, || {
            self.do_and_record(step, WorkKind::StartLocal, FIRST_CHOICE);
            let has_absent_node = !cluster.roles().absent.is_empty(); // Releases the lock at once.
            if has_absent_node {
                self.do_and_record(step, WorkKind::Join, FIRST_CHOICE);
            }
            let absent = cluster.roles().absent.clone();
            ensure!(absent.is_empty(), "the nodes {absent:?} do not join");
            let stopped = &self.stopped_containers;
            ensure!(stopped.is_empty(), "containers of {stopped:?} do not start");
            let (_, nodes) = cluster.list_nodes(0)?;
            for node in nodes.iter().filter(|node| !node.is_active) {
                self.activate(node.index)?;
            }
            self.clean_up_web()?;
            if application::web_problem(cluster)?.is_some() {
                self.do_and_record(step, WorkKind::Deploy, FIRST_CHOICE);
                application::expect_good_web(cluster)?;
            }
            Ok(())
        })
    }

    fn has_succeeded(&self, kind: WorkKind) -> bool {
        let history = self.cluster.history();
        history.work.iter().any(|work| work.kind == kind && work.outcome == Outcome::Done)
    }

    /// Does work and records it, unless no node is suitable. `choice` is a random number: its
    /// remainder selects the manager, bit 8 the API, and the higher bits the node.
    fn do_and_record(&mut self, step: usize, kind: WorkKind, choice: usize) {
        let cluster = self.cluster;
        let start = cluster.clock.now();
        let first = choice % cluster.addresses.len(); // The manager to try first.
        let is_local = duty_of(kind) == Duty::LocalContainers;
        let listing = if is_local { Ok((first, Vec::new())) } else { cluster.list_nodes(first) };
        self.has_begun = false;
        let (manager, node, result) = match listing {
            Ok((manager, nodes)) => {
                let candidates = self.candidates(kind, &nodes);
                let Some(&node) = candidates.get((choice >> 9) % candidates.len().max(1)) else {
                    return;
                };
                let order = Order {
                    step,
                    manager: if is_local { node } else { manager },
                    node,
                    uses_docker: (choice >> 8).is_multiple_of(2),
                };
                (order.manager, Some(node), self.execute(kind, order))
            }
            Err(error) => (first, None, Err(error)),
        };
        let outcome = match result {
            Ok(()) => Outcome::Done,
            Err(error) if self.has_begun => Outcome::Unknown(format!("{error:#}")),
            Err(error) => Outcome::Failed(format!("{error:#}")),
        };
        let work = Work {
            step,
            kind,
            manager,
            node: if concerns_a_node(kind) { node } else { None },
            span: Span::new(start, cluster.clock.now()),
            outcome,
        };
        cluster.print(&work.to_string());
        cluster.history().work.push(work);
    }

    /// The nodes for which this work makes sense.
    fn candidates(&self, kind: WorkKind, nodes: &[ListedNode]) -> Vec<usize> {
        let cluster = self.cluster;
        let absent = cluster.roles().absent.clone();
        let full_nodes = cluster.roles().full_disks.clone();
        let database_node = cluster.witness.database_node();
        let in_raft = |node: &&ListedNode| node.is_manager && node.raft != Membership::NotMember;
        let has_spare_manager = nodes.iter().filter(in_raft).count() > MANAGERS_MIN;
        let suits = |node: &&ListedNode| {
            let is_worker = !node.is_manager && node.raft == Membership::NotMember;
            !absent.contains(&node.index)
                && match kind {
                    WorkKind::Promote => is_worker && !cluster.is_behind_nat(node.index),
                    WorkKind::Demote => node.is_manager && has_spare_manager,
                    WorkKind::Advertise => node.is_manager && node.raft == Membership::Reachable,
                    WorkKind::Remove => is_worker && absent.is_empty(),
                    WorkKind::MoveVolume => node.is_active && Some(node.index) != database_node,
                    WorkKind::RebootNode => {
                        node.is_ready
                            && Some(node.index) != database_node
                            && !super::members::has_majority(cluster, node.index)
                    }
                    WorkKind::Deploy | WorkKind::Prune | WorkKind::UpgradeNode => node.is_ready,
                    _ => true,
                }
        };
        match kind {
            // A rollback needs an earlier deployment to return from.
            WorkKind::Rollback
                if !self.has_succeeded(WorkKind::Deploy)
                    && !self.has_succeeded(WorkKind::RotateSecret) =>
            {
                Vec::new()
            }
            // A fault can leave an update unfinished. This work must not be the one that ends it.
            WorkKind::Canary
            | WorkKind::Withdraw
            | WorkKind::TryHanging
            | WorkKind::ChangeInTrial
            | WorkKind::Autoscale
            | WorkKind::Rebalance
                if application::expect_good_web(cluster).is_err() =>
            {
                Vec::new()
            }
            WorkKind::Join => absent.iter().copied().collect(),
            WorkKind::StartLocal => self.stopped_containers.iter().copied().collect(),
            // A stop on a full disk is the harder case, so such nodes are preferred.
            WorkKind::StopLocal if full_nodes.is_empty() => cluster.nodes().collect(),
            WorkKind::StopLocal => full_nodes.into_iter().collect(),
            _ => nodes.iter().filter(suits).map(|node| node.index).collect(),
        }
    }
}

fn concerns_a_node(kind: WorkKind) -> bool {
    !matches!(
        kind,
        WorkKind::Deploy
            | WorkKind::DeployBad
            | WorkKind::DeploySilent
            | WorkKind::TryHanging
            | WorkKind::ChangeInTrial
            | WorkKind::Rollback
            | WorkKind::Scale
            | WorkKind::Canary
            | WorkKind::Withdraw
            | WorkKind::Autoscale
            | WorkKind::Rebalance
            | WorkKind::RotateSecret
            | WorkKind::RotateCa
            | WorkKind::Backup
    )
}
