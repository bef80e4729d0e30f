//! Runs a task: advances its state, reports its status and follows its desired state.
//!
//! The runner repeats [`step`], which advances the task by one state, and reports each new status.
//! A request to stop cancels `prepare`, `start` and `wait`. A task that has ended keeps its
//! container, for its logs, until the managers unassign the task.
//!
//! ```text
//! the task is        the runner
//! assigned           reports accepted, preparing, ready, starting, running
//! to be shut down    cancels `wait`, lets clients move away, stops the container: shutdown
//! unassigned         removes the container and the task's record on disk, and ends
//! ```

use std::pin::pin;
use std::sync::Arc;

use executor::{Action, Controller, Outcome, RETRY_DELAY, action, step};
use tokio::sync::watch;
use trace::Span;
use types::{Task, TaskState, TaskStatus, Timestamp, TraceContext};

use crate::stop_delay::stop_delay;
use crate::task_records::Record;
use crate::tasks::Shared;

/// A task as the managers have last assigned it, with its desired state.
#[derive(Clone, Debug)]
pub(crate) struct DesiredTask {
    /// Latest assignment. Its status only matters if the task is new here.
    pub(crate) task: Arc<Task>,
    /// The task is no longer assigned: stop and remove it.
    pub(crate) is_unassigned: bool,
}

impl DesiredTask {
    /// Adopts a newer assignment, except its status and metadata. Returns whether that is a change.
    pub(crate) fn merge(&mut self, mut task: Task) -> bool {
        // A task that the managers consider ended must stop, as after a long absence of its node.
        if task.status.state.is_terminal() {
            task.desired_state = task.desired_state.advance(TaskState::Shutdown);
        }
        // `advance` returns the later of two states, so the desired state never goes back.
        task.desired_state = self.task.desired_state.advance(task.desired_state);
        // Both change with each status report that the managers store, which is no new assignment.
        task.status = self.task.status.clone();
        task.meta = self.task.meta;
        let has_changed = task != *self.task;
        if has_changed {
            self.task = Arc::new(task);
        }
        has_changed
    }
}

/// Runs one task through its `controller`, which manages the task's container.
pub(crate) struct TaskRunner {
    shared: Arc<Shared>,
    controller: Arc<dyn Controller>,
    desired: watch::Receiver<DesiredTask>,
    observed: watch::Sender<TaskStatus>,
    /// The last assignment adopted from `desired`, with the status that was sent to `observed`.
    task: Task,
    is_unassigned: bool,
    /// Problem that the controller reports while a step continues; empty without one.
    problem: watch::Receiver<String>,
    /// The trace to which the start of the task belongs.
    trace: Option<TraceContext>,
}

impl TaskRunner {
    /// Creates a runner that continues from the observed status.
    pub(crate) fn new(
        shared: &Arc<Shared>,
        controller: &Arc<dyn Controller>,
        desired: &watch::Receiver<DesiredTask>,
        observed: &watch::Sender<TaskStatus>,
        trace: Option<TraceContext>,
    ) -> Self {
        let mut desired = desired.clone();
        let DesiredTask { task: assigned, is_unassigned } = desired.borrow_and_update().clone();
        let task = Task { status: observed.borrow().clone(), ..Task::clone(&assigned) };
        let mut runner = Self {
            shared: shared.clone(),
            controller: controller.clone(),
            desired,
            observed: observed.clone(),
            task,
            is_unassigned,
            problem: controller.problem(),
            trace,
        };
        runner.stop_if_unassigned();
        if runner.task.is_healthy() {
            // A problem from before a restart is cleared. The controller repeats it if it remains.
            // An unhealthy task keeps its problem until it passes a check.
            runner.report_problem(String::new());
        }
        runner
    }

    /// Runs the task until it is removed. Cancel safe: after a restart of the agent, a new runner
    /// resumes from the record and the existing resources.
    pub(crate) async fn run(mut self) {
        // The controller was created with the first assignment, and this runner with the latest one.
        // They differ if the task has received the addresses of its slot in between.
        self.update_controller().await;
        loop {
            if self.is_unassigned && self.task.status.state.is_terminal() {
                self.remove().await;
                return;
            }
            match self.interruptible_step().await {
                None => self.adopt_desired().await,
                Some(Outcome::Moved { state, message, err, cause }) => {
                    self.task.status.cause = cause;
                    self.enter_state(state, message, err);
                }
                Some(Outcome::Retry { err }) => {
                    self.report_problem(err);
                    let change = tokio::time::timeout(RETRY_DELAY, self.desired.changed());
                    let has_changed = matches!(change.await, Ok(Ok(())));
                    if has_changed {
                        self.adopt_desired().await;
                    }
                }
                // There is nothing to do until the assignment changes.
                Some(Outcome::Rest) => {
                    if self.desired.changed().await.is_err() {
                        // The agent has ended, and with it this runner.
                        return;
                    }
                    self.adopt_desired().await;
                }
            }
        }
    }

    /// Executes the next step. Returns `None` if the desired state interrupts it.
    async fn interruptible_step(&mut self) -> Option<Outcome> {
        let shared = self.shared.clone();
        let controller = self.controller.clone();
        let task = self.task.clone();
        let mut interruption = pin!(interrupted(self.desired.clone(), &task));
        let mut stepping = pin!(traced_step(&shared, &task, &*controller, self.trace));
        loop {
            tokio::select! {
                // An interruption comes first, so that a canceled step does no further work.
                biased;
                () = &mut interruption => return None,
                outcome = &mut stepping => return Some(outcome),
                Ok(()) = self.problem.changed() => {
                    let problem = self.problem.borrow_and_update().clone();
                    self.report_problem(problem);
                }
            }
        }
    }

    /// Applies the latest assignment to the task, its controller and its record.
    ///
    /// If a running task must stop, this waits for its stop delay, so that clients can move away.
    async fn adopt_desired(&mut self) {
        let was_serving = is_serving(&self.task);
        let desired = self.desired.borrow_and_update().clone();
        self.is_unassigned |= desired.is_unassigned;
        let status = std::mem::take(&mut self.task.status);
        self.task = Task { status, ..Task::clone(&desired.task) };
        self.stop_if_unassigned();
        self.update_controller().await;
        self.save();
        if was_serving && !is_serving(&self.task) {
            let delay = stop_delay(&self.task, &self.shared.endpoints.borrow());
            if !delay.is_zero() {
                // The delay ends early if the container exits, because it then serves no clients.
                drop(tokio::time::timeout(delay, self.controller.wait()).await);
            }
        }
    }

    async fn update_controller(&self) {
        if let Err(error) = self.controller.update(Arc::new(self.task.clone())).await {
            tracing::warn!(task = %self.task.id, %error, "failed to update task");
        }
    }

    fn stop_if_unassigned(&mut self) {
        if self.is_unassigned {
            self.task.desired_state = self.task.desired_state.advance(TaskState::Shutdown);
        }
    }

    /// Moves the task to a later state and reports it. `err` is empty unless a step has failed.
    fn enter_state(&mut self, state: TaskState, message: &str, err: String) {
        assert!(state > self.task.status.state, "states only grow");
        if err.is_empty() {
            tracing::debug!(task = %self.task.id, %state, "task state changed");
        } else {
            let err = self.task.spec.public_error(&err);
            tracing::info!(task = %self.task.id, %state, err, "task state changed");
        }
        // A running task keeps the problem that its controller reports, such as a port on which its
        // program does not listen.
        let err = if err.is_empty() && state == TaskState::Running {
            self.problem.borrow_and_update().clone()
        } else {
            err
        };
        self.report(state, message.to_owned(), err);
        // States before STARTING are not saved, because a restarted agent repeats their steps. From
        // STARTING on, the program may run, and requests such as `exec` read that from the record.
        if state >= TaskState::Starting {
            self.save();
        }
    }

    /// Reports a problem without a change of state. An empty `err` reports that the last problem is
    /// solved.
    fn report_problem(&mut self, err: String) {
        let is_unhealthy = self.controller.status().map(|container| container.is_unhealthy);
        let has_other_health =
            is_unhealthy.is_some_and(|now| now != self.task.status.is_unhealthy());
        if self.task.status.err != err || has_other_health {
            if err.is_empty() {
                tracing::info!(task = %self.task.id, "problem of task is solved");
            } else {
                let err = self.task.spec.public_error(&err);
                tracing::warn!(task = %self.task.id, err, "task has a problem");
            }
            let status = self.task.status.clone();
            self.report(status.state, status.message, err);
            if has_other_health {
                self.save();
            }
        }
    }

    fn report(&mut self, state: TaskState, message: String, err: String) {
        self.task.status = TaskStatus {
            state,
            timestamp: self.shared.system.now(),
            message,
            err,
            cause: self.task.status.cause,
            container_status: self
                .controller
                .status()
                .or_else(|| self.task.status.container_status.clone()),
            // The manager sets this when it stores the status.
            applied_at: Timestamp::default(),
        };
        self.shared.outbox.put(self.task.id, self.task.status.clone());
        self.observed.send_replace(self.task.status.clone());
    }

    fn save(&self) {
        let record = Record { task: self.task.clone(), is_unassigned: self.is_unassigned };
        self.shared.records.save(&record);
    }

    /// Removes all resources of the task, with retries.
    async fn remove(&mut self) {
        while let Err(error) = self.controller.remove().await {
            tracing::error!(task = %self.task.id, %error, "failed to clean up task");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.shared.records.remove(self.task.id);
        self.shared.remove_entry(self.task.id);
    }
}

/// Whether the task runs and should continue.
fn is_serving(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.is_runnable()
}

/// Executes a step. Preparing and starting the container are recorded as spans of `trace`.
async fn traced_step(
    shared: &Shared,
    task: &Task,
    controller: &dyn Controller,
    trace: Option<TraceContext>,
) -> Outcome {
    let begin = |name| Span::caused_by(trace, name, shared.system.now());
    let span = match action(task.status.state, task.desired_state) {
        Action::Prepare => begin("prepare container"),
        Action::Start => begin("start container"),
        Action::Rest
        | Action::Accept
        | Action::BeginPrepare
        | Action::BeginStart
        | Action::Wait
        | Action::Shutdown => Span::default(),
    };
    let span = span.with("swarm.task.id", task.id);
    let outcome = span.within(step(task, controller)).await;
    let is_success = matches!(&outcome, Outcome::Moved { err, .. } if err.is_empty());
    span.end(is_success);
    outcome
}

/// Waits until the desired state requires that the current step is canceled.
async fn interrupted(mut desired: watch::Receiver<DesiredTask>, task: &Task) {
    let cancels_step = |desired: &DesiredTask| match action(task.status.state, task.desired_state) {
        // Waiting can be repeated, so every change of the assignment interrupts it.
        Action::Wait => true,
        // A task waits in its preparation for the addresses that its predecessor had.
        Action::Prepare if desired.task.attachments != task.attachments => true,
        Action::Prepare | Action::Start => {
            desired.is_unassigned || desired.task.desired_state >= TaskState::Shutdown
        }
        // These steps are short, or must not be canceled.
        Action::Rest
        | Action::Accept
        | Action::BeginPrepare
        | Action::BeginStart
        | Action::Shutdown => false,
    };
    loop {
        if desired.changed().await.is_err() {
            // The agent has ended, so nothing can interrupt the step.
            std::future::pending::<()>().await;
        }
        if cancels_step(&desired.borrow()) {
            return;
        }
    }
}
