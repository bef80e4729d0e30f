//! Starts jobs on request, and describes their runs.

use std::sync::Arc;

use orchestrator::{Calendar, Timetable, active_runs, has_failed, next_run};
use store::{Action, Object, State};
use types::{Service, TaskState, Timestamp};

use crate::{ControlApi, Error, key};

/// The runs of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobView {
    /// Number of runs that have not ended.
    pub active_runs: u64,
    /// Whether a task of the last run has failed and will not be restarted.
    pub has_failed: bool,
    /// The time of the next scheduled run; `None` if no run is scheduled.
    pub next_run: Option<Timestamp>,
    /// The start of a run since which none has completed, although the job was due twice more.
    pub overdue_since: Option<Timestamp>,
}

impl ControlApi {
    /// Starts the next run of a job or a migration now.
    ///
    /// # Errors
    /// Fails if the service is neither, or if its schedule forbids a run while another one is
    /// active.
    pub async fn run_job(&self, key: &str) -> Result<Arc<Service>, Error> {
        let proposal = self.propose_with_retries(|| {
            let state = self.state();
            let service = key::service(&state, key)?;
            let name = &service.spec.name;
            // Such a command needs the grant exec, and only counts against limits until it ends.
            if service.spec.task.is_one_off() {
                return Err(Error::Precondition(format!(
                    "job {name} is a single command: repeat it with `swarmctl service run`"
                )));
            }
            if let Some(stack) = service.spec.labels.get(types::stack::STACK_LABEL) {
                self.check_open_stack(&self.store.state(), stack)?;
                if service.is_turned_off {
                    return Err(Error::Precondition(format!(
                        "job {name} is stopped: run `swarmctl stack start {stack} {name}` first"
                    )));
                }
            }
            if service.is_migration() {
                let actions = crate::migration::repeat(&state, service, self.system.now());
                return Ok((actions, service.id));
            }
            if service.job_status.is_none() {
                return Err(Error::Precondition(format!("service {name} is not a job")));
            }
            let Some(next_status) = next_run(&state, service, self.system.now()) else {
                return Err(Error::Precondition(format!(
                    "job {name} is still running: wait for it, or change what happens with \
                     `service update --schedule-overlap`"
                )));
            };
            let changed = Service::clone(service).with_run(Some(next_status));
            Ok((vec![Action::Update(Object::from(changed))], service.id))
        });
        self.stored_service(proposal.await?)
    }
}

impl JobView {
    /// The runs of a service; `None` if it is not a job.
    pub(crate) fn new(state: &State, service: &Service, now: Timestamp) -> Option<Self> {
        let status = service.job_status?;
        let calendar =
            service.spec.schedule.as_ref().and_then(|schedule| Calendar::new(schedule).ok());
        let active_runs = active_runs(state, service, now);
        let overdue_since = calendar.as_ref().filter(|_| active_runs > 0).and_then(|calendar| {
            let start = unfinished_since(state, service, status.last_execution);
            (calendar.after(calendar.after(start)?)? <= now).then_some(start)
        });
        Some(Self {
            active_runs,
            has_failed: has_failed(state, service),
            next_run: calendar.and_then(|calendar| Timetable::new(&calendar, &status).next(now)),
            overdue_since,
        })
    }
}

/// The start of the oldest run with the present settings that no completed one has followed. It can
/// precede the start of the latest run, if runs replace or overlap each other.
fn unfinished_since(state: &State, service: &Service, latest_start: Timestamp) -> Timestamp {
    let tasks = || state.tasks_of_service(service.id);
    let run = |task: &types::Task| task.job_iteration.map(|run| run.index);
    let completed = tasks().filter(|task| task.status.state == TaskState::Complete);
    let last_success = completed.filter_map(|task| run(task)).max();
    let later = tasks()
        .filter(|task| run(task) > last_success && task.spec.is_same_work(&service.spec.task));
    later.map(|task| task.meta.created_at).fold(latest_start, Timestamp::min)
}

#[cfg(test)]
mod tests {
    use store::Transaction;
    use types::service::{JobIteration, JobStatus, ServiceMode};
    use types::{Schedule, ServiceId, ServiceSpec, Task, TaskId, Version};

    use super::*;

    #[test]
    fn job_is_overdue_after_two_further_times_without_a_completed_run() {
        use TaskState::{Complete, Running, Shutdown};
        let minute = |number: u64| Timestamp::from_secs(6000 + 60 * number);
        // The job runs each minute, and each of these tasks belongs to one run.
        for (runs, now, expected) in [
            (&[Running][..], 1, None),
            (&[Running], 2, Some(0)),
            (&[Complete], 2, None),
            (&[Shutdown, Shutdown, Running], 2, Some(0)),
            (&[Shutdown, Complete, Running], 3, None),
        ] {
            let spec = ServiceSpec {
                mode: ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 },
                schedule: Some(Schedule {
                    expression: "* * * * *".to_owned(),
                    ..Schedule::default()
                }),
                ..ServiceSpec::default()
            };
            let mut job = Service::new(ServiceId::from_number(1), spec);
            let mut state = State::default();
            let mut actions = vec![Action::Create(job.clone().into())];
            for (index, run_state) in (0..).zip(runs) {
                let job_iteration = JobIteration { index };
                job.job_status = Some(JobStatus {
                    job_iteration,
                    last_execution: minute(index),
                    ..JobStatus::default()
                });
                let mut task = Task::new(TaskId::from_number(u128::from(index) + 1), &job, 1);
                task.status.state = *run_state;
                actions.push(Action::Create(task.into()));
                let transaction =
                    Transaction { now: minute(index), actions: std::mem::take(&mut actions) };
                state.apply(Version { index: index + 1 }, &transaction).unwrap();
            }
            let view = JobView::new(&state, &job, minute(now)).unwrap();
            assert_eq!(view.overdue_since, expected.map(minute), "{runs:?} {now}");
        }
    }
}
