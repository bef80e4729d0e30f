//! Judges the deployments of services: for a watch, now and after each change, and for a history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store::{Event, Object, State, Watch};
use tokio::time::Instant;
use types::deployment::Outcome;
use types::deployment::progress::{Progress, TaskProgress};
use types::deployment::verdict::{Goal, Verdict, Wait, judge};
use types::node::NodeState;
use types::stack::STACK_LABEL;
use types::{Service, ServiceId, TaskState, Timestamp};

use super::ServiceView;
use crate::validate::Invalid;
use crate::{ControlApi, Error, key};

/// Minimum time between two reports. A service with hundreds of tasks changes thousands of times
/// while it starts, and users can only read a few reports per second.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The time for which a history counts the crashes of a service that has worked. A task that runs
/// keeps the count of its predecessors, which must not turn a later restart into a failure.
const CRASH_AGE_MAX: Duration = Duration::from_mins(5);

/// Progress of a service.
#[derive(Clone, Debug, Default)]
pub struct ServiceProgress {
    /// The service. `None` after it was removed.
    pub service: Option<ServiceView>,
    /// See [`orchestrator::task_progress`].
    pub tasks: Vec<TaskProgress>,
    /// The number of tasks of removed slots whose containers have not ended yet.
    pub stopping_tasks: u64,
    /// The hostnames of nodes that have further such tasks, but cannot report their end.
    pub silent_nodes: BTreeSet<String>,
    pub verdict: Verdict,
}

/// Progress of the services that a command waits for.
#[derive(Clone, Debug)]
pub struct StackProgress {
    /// By their position in the request: at first all services, and then those that have changed.
    pub services: BTreeMap<usize, ServiceProgress>,
    pub verdict: Verdict,
    /// After a failure, the position of the service that has caused it.
    pub culprit: Option<usize>,
}

/// A watch of some services.
#[derive(Debug)]
pub struct StackWatch {
    api: ControlApi,
    watch: Watch,
    wait: Wait,
    positions: BTreeMap<ServiceId, usize>,
    /// The last report of each service, and its summary unless the service was removed.
    members: Vec<(ServiceProgress, Option<Progress>)>,
    /// The services that have changed since the last report.
    changed: BTreeSet<ServiceId>,
    next_report_at: Instant,
    /// The time at which a verdict changes although nothing else does.
    review_at: Option<Instant>,
}

/// A watch of one service.
#[derive(Debug)]
pub struct ServiceWatch(StackWatch);

impl ControlApi {
    /// Watches the service with this name, ID or ID prefix. The first report is due at once.
    pub fn watch_service(&self, key: &str) -> Result<ServiceWatch, Error> {
        let goal = Goal::without_change(key::service(&self.state(), key)?);
        self.watch_stack(&[(key.to_owned(), goal)]).map(ServiceWatch)
    }

    /// Watches the services with these keys. The first report is due at once.
    pub fn watch_stack(&self, services: &[(String, Goal)]) -> Result<StackWatch, Error> {
        // The watch begins before the state is read, so that no change is missed.
        let watch = self.store.watch();
        let state = self.state();
        let mut positions = BTreeMap::new();
        for (position, (key, _)) in services.iter().enumerate() {
            if positions.insert(key::service(&state, key)?.id, position).is_some() {
                let problem = format!("{key:?} is repeated, but each service may appear once");
                return Err(Invalid::new("services", problem).into());
            }
        }
        Ok(StackWatch {
            api: self.clone(),
            watch,
            wait: Wait::new(services.iter().map(|(_, goal)| *goal), self.system.now()),
            members: vec![Default::default(); positions.len()],
            changed: positions.keys().copied().collect(),
            positions,
            next_report_at: Instant::now(),
            review_at: Some(Instant::now()),
        })
    }
}

impl ServiceWatch {
    /// Like [`StackWatch::next`].
    pub async fn next(&mut self) -> Option<ServiceProgress> {
        loop {
            if let Some((_, progress)) = self.0.next().await?.services.pop_first() {
                return Some(progress);
            }
        }
    }
}

impl StackWatch {
    /// Returns the current progress first, then the progress after each change. Returns `None`
    /// after the removal of all services was reported.
    ///
    /// This method is cancel-safe.
    pub async fn next(&mut self) -> Option<StackProgress> {
        while self.changed.is_empty() {
            let event = match self.review_at {
                Some(at) => tokio::time::timeout_at(at, self.watch.next()).await.ok(),
                None if self.members.iter().all(|(_, progress)| progress.is_none()) => return None,
                None => Some(self.watch.next().await),
            };
            let Some(event) = event else { break };
            self.note(&event);
        }
        tokio::time::sleep_until(self.next_report_at).await;
        // The report reads the newest state, which includes all events that have arrived since.
        while let Some(event) = self.watch.try_next() {
            self.note(&event);
        }
        self.next_report_at = Instant::now() + REPORT_INTERVAL_MIN;
        Some(self.report())
    }

    fn report(&mut self) -> StackProgress {
        let state = self.api.store.state();
        let mut changed = BTreeSet::new();
        for id in std::mem::take(&mut self.changed) {
            let report = progress(&state, id);
            let summary = summary(&report);
            self.members[self.positions[&id]] = (report, summary);
            changed.insert(self.positions[&id]);
        }
        let now = self.api.system.now();
        let summaries = Vec::from_iter(self.members.iter().map(|(_, summary)| summary.as_ref()));
        let judgment = self.wait.judge(&summaries, now);
        self.review_at =
            judgment.review_at.and_then(|at| Instant::now().checked_add(at.since(now)));
        let mut services = BTreeMap::new();
        for (position, verdict) in judgment.services.into_iter().enumerate() {
            let report = &mut self.members[position].0;
            if std::mem::replace(&mut report.verdict, verdict) != verdict
                || changed.contains(&position)
            {
                services.insert(position, self.api.shown_progress(report.clone()));
            }
        }
        StackProgress { services, verdict: judgment.verdict, culprit: judgment.culprit }
    }

    /// Marks the services that an event affects.
    fn note(&mut self, event: &Event) {
        let Event::Commit(commit) = event else {
            return self.changed.extend(self.positions.keys());
        };
        for change in &commit.changes {
            let id = match (change.object(), &change.old) {
                (Object::Service(service), _) => service.id,
                (Object::Task(task), _) => task.service_id,
                // The state of a node affects the number of running tasks. A new node has none yet.
                (Object::Node(node), Some(Object::Node(old)))
                    if old.status.state != node.status.state
                        || old.spec.availability != node.spec.availability =>
                {
                    return self.changed.extend(self.positions.keys());
                }
                _ => continue,
            };
            if self.positions.contains_key(&id) {
                self.changed.insert(id);
            }
        }
    }
}

/// The results that histories show for the present deployments of services.
pub(crate) struct PresentOutcomes<'s> {
    state: &'s State,
    now: Timestamp,
    /// The services of the stack, which are read once for all of them.
    stack: std::cell::OnceCell<Vec<Progress>>,
}

impl<'s> PresentOutcomes<'s> {
    pub(crate) fn new(state: &'s State, now: Timestamp) -> Self {
        Self { state, now, stack: std::cell::OnceCell::new() }
    }

    /// The result that a command would get now. A stored success only gives way to a failure, and not
    /// to each restart or move of a task. All services must belong to the same stack.
    pub(crate) fn of(&self, service: &Service) -> Outcome {
        let stored = service.rollout().outcome;
        if service.spec.schedule.is_some() || service.is_turned_off {
            return stored;
        }
        let stack = self.stack.get_or_init(|| {
            let ids = match service.spec.labels.get(STACK_LABEL) {
                Some(name) => self.state.services_of_stack(name).map(|member| member.id).collect(),
                None => vec![service.id],
            };
            ids.into_iter().filter_map(|id| summary(&progress(self.state, id))).collect()
        });
        let stack = Vec::from_iter(stack);
        let Some(own) = stack.iter().find(|member| member.service.id == service.id) else {
            return stored;
        };
        let since = match stored {
            Outcome::Succeeded => self.now.minus(CRASH_AGE_MAX),
            Outcome::Unfinished | Outcome::Failed => Timestamp::default(),
        };
        match judge(own, &stack, Goal::OtherChange, since, self.now).verdict.outcome() {
            Outcome::Unfinished if stored == Outcome::Succeeded => stored,
            judged => judged,
        }
    }
}

fn summary(report: &ServiceProgress) -> Option<Progress> {
    let service = Arc::clone(&report.service.as_ref()?.service);
    Some(Progress::new(service, &report.tasks, report.stopping_tasks))
}

/// The report of a service, without its verdict.
fn progress(state: &State, id: ServiceId) -> ServiceProgress {
    let mut report = ServiceProgress::default();
    let Some(service) = state.service(id) else { return report };
    report.service = Some(ServiceView::new(state, service));
    report.tasks = orchestrator::task_progress(state, service);
    for task in &mut report.tasks {
        if let Some(reason) = state.task(task.id).and_then(|own| state.awaited_dependency(own)) {
            task.err = reason;
        }
    }
    let removed = state
        .tasks_of_service(id)
        .filter(|task| task.desired_state >= TaskState::Remove && task.holds_resources());
    for node in removed.filter_map(|task| state.node(task.node_id?)) {
        match node.status.state {
            // An unknown node soon registers with a new leader, or counts as down.
            NodeState::Ready | NodeState::Unknown => report.stopping_tasks += 1,
            NodeState::Disconnected | NodeState::Down => {
                report.silent_nodes.insert(node.hostname());
            }
        }
    }
    report
}
