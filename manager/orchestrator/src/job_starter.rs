//! The control loop that starts the runs of scheduled jobs, and cleans up after one-off jobs.
//!
//! The service stores the last scheduled time that was started or skipped, and the store rejects an
//! update of an old version. Therefore each time starts at most one run, whichever manager leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store::{Action, Change, Object, ObjectId, Plan, PlanContext, Planner, State};
use types::one_off::KEPT_FOR;
use types::service::JobStatus;
use types::{Service, ServiceId, TaskSpec, Timestamp};

use crate::calendar::Calendar;
use crate::job;
use crate::timetable::Timetable;

/// Starts the runs of scheduled jobs when they are due.
#[derive(Debug, Default)]
pub struct JobStarter {
    /// Jobs whose schedule must be evaluated.
    dirty: BTreeSet<ServiceId>,
    /// The next scheduled time of all other jobs.
    due_at: BTreeMap<ServiceId, Timestamp>,
}

impl Planner for JobStarter {
    fn observe(&mut self, change: &Change) {
        if let Object::Service(service) = change.object() {
            self.due_at.remove(&service.id);
            if change.new.is_some() {
                self.mark(service);
            }
        } else if let Object::Task(task) = change.object()
            && task.spec.is_one_off()
        {
            self.dirty.insert(task.service_id);
        }
    }

    fn resync(&mut self, state: &State) {
        *self = Self::default();
        state.services().for_each(|service| self.mark(service));
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let now = context.now;
        let due = self.due_at.iter().filter(|(_, at)| **at <= now);
        self.dirty.extend(due.map(|(id, _)| *id));
        let mut plan = Plan::default();
        for id in std::mem::take(&mut self.dirty) {
            self.due_at.remove(&id);
            let Some(service) = state.service(id) else { continue };
            let action = match decide(state, service, now) {
                Decision::Store(status) => {
                    let updated = Service { job_status: Some(status), ..Service::clone(service) };
                    Action::Update(updated.into())
                }
                Decision::Release => Action::Update(released(service).into()),
                Decision::Remove => Action::Remove { id: ObjectId::Service(id), version: None },
                Decision::Wait(next) => {
                    self.due_at.extend(next.map(|at| (id, at)));
                    continue;
                }
            };
            plan.transactions.push(vec![action]);
            // The job stays marked until the state shows that the change was stored.
            self.dirty.insert(id);
        }
        plan.wake_at = self.due_at.values().min().copied();
        plan
    }
}

impl JobStarter {
    fn mark(&mut self, service: &Service) {
        if service.spec.schedule.is_some() || service.spec.task.is_one_off() {
            self.dirty.insert(service.id);
        }
    }
}

enum Decision {
    /// A time of the schedule is due: store this status, which starts or skips its run.
    Store(JobStatus),
    /// A one-off job has ended, but still has networks, mounts, secrets or configs.
    Release,
    /// A one-off job has been idle for long enough.
    Remove,
    /// Nothing is due before this time, or ever if it is `None`.
    Wait(Option<Timestamp>),
}

/// A one-off job that only stays for its logs. It keeps no other object in use.
fn released(service: &Service) -> Service {
    let mut job = Service { previous_spec: None, ..service.clone() };
    let TaskSpec { container, networks, .. } = Arc::make_mut(&mut job.spec.task);
    networks.clear();
    container.mounts.clear();
    container.secrets.clear();
    container.configs.clear();
    job
}

fn decide_one_off(state: &State, service: &Service, now: Timestamp) -> Decision {
    if job::active_runs(state, service, now) == 0 && released(service).spec != service.spec {
        return Decision::Release;
    }
    let times = state.tasks_of_service(service.id).map(|task| {
        let is_active =
            task.node_id.is_some() && task.is_runnable() && !task.status.state.is_terminal();
        if is_active { now } else { task.status.applied_at }
    });
    let due_at = times.fold(service.meta.created_at, Timestamp::max).plus(KEPT_FOR);
    if due_at <= now { Decision::Remove } else { Decision::Wait(Some(due_at)) }
}

fn decide(state: &State, service: &Service, now: Timestamp) -> Decision {
    if service.spec.task.is_one_off() && service.spec.mode.is_job() {
        return decide_one_off(state, service, now);
    }
    let (Some(schedule), Some(status)) = (&service.spec.schedule, service.job_status) else {
        return Decision::Wait(None);
    };
    // The control API accepts only valid schedules.
    let Ok(calendar) = Calendar::new(schedule) else { return Decision::Wait(None) };
    let timetable = Timetable::new(&calendar, &status);
    let Some(time) = timetable.due(schedule.window, now) else {
        return Decision::Wait(timetable.next(now));
    };
    // If an earlier run is still active and forbids another, the time is skipped. A drill skips all,
    // because the original swarm sends the same mails and invoices. So does a stopped job.
    let is_drill = state.backups().is_some_and(|backups| backups.is_drill);
    let run = job::next_run(state, service, now).filter(|_| !is_drill && !service.is_turned_off);
    Decision::Store(timetable.record(time, run.unwrap_or(status)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::TaskState::{Complete, Failed};
    use types::schedule::{Overlap, Schedule};
    use types::service::{JobIteration, ServiceMode};

    use super::*;
    use crate::fixture::{Fixture, START_SECS, at, slot};

    /// A job on one node that is due every hour, may start 600 s late, and has run at `START_SECS`.
    fn hourly(overlap: Overlap) -> Fixture {
        let mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        Fixture::with_mode(mode, 1).restart_delay_secs(0).service(|service| {
            service.spec.schedule = Some(Schedule {
                expression: "0 * * * *".to_owned(),
                overlap,
                window: Duration::from_secs(600),
                ..Schedule::default()
            });
            let status = service.job_status.as_mut().unwrap();
            status.last_execution = Timestamp::from_secs(START_SECS);
            status.scheduled_at = Timestamp::from_secs(START_SECS);
        })
    }

    /// The status that the plan stores, as `(run index, earlier active runs, scheduled time)`, and
    /// the time of the next plan. Times are seconds since the epoch.
    fn plan(fixture: &Fixture) -> (Option<(u64, u64, u64)>, Option<u64>) {
        let mut starter = JobStarter::default();
        starter.resync(&fixture.state);
        let plan = fixture.plan_with(&mut starter);
        let secs = |time: Timestamp| time.0 / 1_000_000_000;
        let stored = plan.transactions.first().map(|actions| {
            let [Action::Update(Object::Service(service))] = &actions[..] else {
                panic!("{actions:?}");
            };
            let status = service.job_status.unwrap();
            let run = status.job_iteration.index;
            (run, status.earlier_runs, secs(status.scheduled_at))
        });
        (stored, plan.wake_at.map(secs))
    }

    #[test]
    fn runs_start_on_time_or_within_the_window() {
        let fixture = || hourly(Overlap::Forbid).task(slot(1).is(Complete));
        // The table has seconds since the epoch. The first full hour after the start is 3600.
        let table = [
            ("before", 3599, (None, Some(3600))),
            ("on time", 3600, (Some((1, 0, 3600)), None)),
            ("late", 4199, (Some((1, 0, 3600)), None)),
            ("missed", 4200, (None, Some(7200))),
            ("the last of several", 39_600, (Some((1, 0, 39_600)), None)),
        ];
        for (case, now, expected) in table {
            assert_eq!(plan(&fixture().now(now - START_SECS)), expected, "{case}");
        }
    }

    #[test]
    fn drill_skips_each_run() {
        let mut fixture = hourly(Overlap::Forbid).task(slot(1).is(Complete)).now(3600 - START_SECS);
        let mut cluster = types::testing::cluster();
        cluster.backups = Some(types::backup::Backups { is_drill: true, ..Default::default() });
        fixture.apply(at(0), vec![Action::Create(cluster.into())]);
        assert_eq!(plan(&fixture).0, Some((0, 0, 3600)));
    }

    #[test]
    fn overlap_policy_applies_while_a_task_runs() {
        for (overlap, expected) in [
            (Overlap::Forbid, (0, 0, 3600)),
            (Overlap::Replace, (1, 0, 3600)),
            (Overlap::Allow, (1, 1, 3600)),
        ] {
            let fixture = hourly(overlap).task(slot(1)).now(3600 - START_SECS);
            assert_eq!(plan(&fixture).0, Some(expected), "{overlap:?}");
        }
    }

    #[test]
    fn parallel_runs_have_their_own_tasks() {
        let second_run = |service: &mut Service| {
            let status = service.job_status.as_mut().unwrap();
            status.job_iteration = JobIteration { index: 1 };
            status.earlier_runs = 1;
        };
        let fixture = hourly(Overlap::Allow).task(slot(1)).service(second_run);
        // `actions` returns the plan of the orchestrator, in which "create 1" fills slot 1.
        assert_eq!(fixture.actions(), ["create 1 running"]);
        let failed = hourly(Overlap::Allow).task(slot(1).is(Failed)).service(second_run);
        // The first run replaces its failed task 1, and the second run also fills slot 1.
        let expected = ["1 shutdown", "create 1 running", "create 1 running"];
        assert_eq!(failed.actions(), expected);
    }

    #[test]
    fn job_does_not_run_before_its_first_time() {
        let fixture = hourly(Overlap::Forbid).service(|service| {
            let schedule = service.spec.schedule.as_ref();
            service.job_status = Some(JobStatus::new(schedule, Timestamp::from_secs(START_SECS)));
        });
        assert!(fixture.actions().is_empty());
    }

    fn one_off_job() -> Fixture {
        let mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        Fixture::with_mode(mode, 1).service(|service| {
            let labels = &mut Arc::make_mut(&mut service.spec.task).container.labels;
            labels.insert(types::one_off::RUN_LABEL.to_owned(), "web".to_owned());
        })
    }

    #[test]
    fn one_off_job_releases_its_mounts_at_its_end() {
        for (task, mount_count) in [(slot(1), 1), (slot(1).ended(Complete), 0)] {
            let job = one_off_job().service(|service| {
                let mounts = &mut Arc::make_mut(&mut service.spec.task).container.mounts;
                mounts.push(types::container_spec::Mount::default());
            });
            let mut fixture = job.task(task).now(10);
            let mut starter = JobStarter::default();
            starter.resync(&fixture.state);
            for actions in fixture.plan_with(&mut starter).transactions {
                fixture.apply(at(10), actions);
            }
            let stored = fixture.state.services().next().unwrap();
            assert_eq!(stored.spec.task.container.mounts.len(), mount_count);
            assert!(fixture.plan_with(&mut starter).transactions.is_empty());
            assert!(fixture.actions().is_empty(), "the command is not repeated");
        }
    }

    #[test]
    fn one_off_job_is_removed_an_hour_after_its_end() {
        for (task, now, is_removed) in [
            (slot(1), 9000, false),
            (slot(1).is(Failed).reached(100), 3699, false),
            (slot(1).is(Failed).reached(100), 3700, true),
            (slot(1).is(types::TaskState::Pending).unassigned(), 9000, true),
        ] {
            let fixture = one_off_job().task(task).now(now);
            let mut starter = JobStarter::default();
            starter.resync(&fixture.state);
            let plan = fixture.plan_with(&mut starter);
            assert_eq!(plan.transactions.len(), usize::from(is_removed), "{now}");
            assert_eq!(plan.wake_at.is_none(), is_removed, "{now}");
        }
    }
}
