//! Judges services for a manager that sends no verdicts. Such a manager also omits the times and the
//! failures of tasks, so the client notes them, by its own clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use futures::{StreamExt as _, TryStreamExt as _};
use proto::control::{ServiceProgress, WatchServiceRequest};
use tokio::time::Interval;
use types::deployment::progress::{Failures, TaskProgress};
use types::deployment::verdict::{Goal, Wait};
use types::{NodeId, Service, ServiceId, TaskId, TaskState, Timestamp};

use super::{Report, Reports, has_failed, lost};

/// A stack can have more services than a connection has streams, so each one is asked in turn.
const INTERVAL: Duration = Duration::from_millis(250);
const REQUESTS_MAX: usize = 32;

pub(super) struct OlderManager<'c> {
    connection: &'c Connection,
    services: Vec<ServiceId>,
    ticks: Interval,
    judge: Judge,
}

struct Judge {
    goals: Vec<Goal>,
    /// The wait, and the time of its first messages.
    begun: Option<(Wait, Timestamp)>,
    notes: Vec<Notes>,
}

/// The client's observations of a service.
#[derive(Clone, Default)]
struct Notes {
    states: BTreeMap<TaskId, (TaskState, Timestamp)>,
    failed_tasks: BTreeSet<TaskId>,
    failures: BTreeMap<(u64, Option<NodeId>), Failures>,
}

impl<'c> OlderManager<'c> {
    pub(super) fn new(connection: &'c Connection, services: &[(Service, Goal)]) -> Self {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        Self {
            connection,
            services: services.iter().map(|(service, _)| service.id).collect(),
            ticks,
            judge: Judge::new(services.iter().map(|(_, goal)| *goal).collect()),
        }
    }

    pub(super) async fn next(&mut self) -> Result<Reports, Error> {
        self.ticks.tick().await;
        let connection = self.connection;
        let requests = futures::stream::iter(self.services.clone()).map(|id| read(connection, id));
        let messages = requests.buffered(REQUESTS_MAX).try_collect().await?;
        self.judge.reports(messages, Timestamp::now())
    }
}

/// The first message of a watch.
async fn read(connection: &Connection, service: ServiceId) -> Result<ServiceProgress, Error> {
    let request = WatchServiceRequest { key: service.to_string() };
    match connection.control().watch_service(request).await {
        Ok(mut watch) => watch.message().await.map_err(lost)?.ok_or_else(super::ended),
        Err(status) if status.code() == tonic::Code::NotFound => Ok(ServiceProgress::default()),
        Err(status) => Err(lost(status)),
    }
}

impl Judge {
    fn new(goals: Vec<Goal>) -> Self {
        Self { notes: vec![Notes::default(); goals.len()], goals, begun: None }
    }

    fn reports(
        &mut self,
        messages: Vec<ServiceProgress>,
        now: Timestamp,
    ) -> Result<Reports, Error> {
        let (wait, begun_at) =
            self.begun.get_or_insert_with(|| (Wait::new(self.goals.iter().copied(), now), now));
        let mut services = vec![];
        for (message, notes) in messages.into_iter().zip(&mut self.notes) {
            let mut report = Report::read(message, |tasks| notes.complete(tasks, now))?;
            if let Some(report) = &mut report {
                report.progress.changed_at = *begun_at;
            }
            services.push(report);
        }
        let all = Vec::from_iter(services.iter().map(|report| Some(&report.as_ref()?.progress)));
        let judgment = wait.judge(&all, now);
        for (report, verdict) in services.iter_mut().zip(judgment.services) {
            if let Some(report) = report {
                report.verdict = verdict;
            }
        }
        Ok(Reports { services, verdict: judgment.verdict, culprit: judgment.culprit })
    }
}

impl Notes {
    fn complete(&mut self, tasks: &mut [TaskProgress], now: Timestamp) {
        for task in tasks.iter().filter(|task| has_failed(task)) {
            if self.failed_tasks.insert(task.id) {
                let earlier = self.failures.get(&task.position()).map_or(0, |known| known.count);
                self.failures
                    .insert(task.position(), Failures { count: earlier + 1, last_at: now });
            }
        }
        let earlier = std::mem::take(&mut self.states);
        for task in tasks {
            let known = earlier.get(&task.id).filter(|(state, _)| *state == task.state);
            task.changed_at = known.map_or(now, |(_, at)| *at);
            task.failures = self.failures.get(&task.position()).copied();
            self.states.insert(task.id, (task.state, task.changed_at));
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::control as wire;
    use types::deployment::verdict::{Cause, Verdict};
    use types::service::ServiceMode;

    use super::*;

    /// The message for one replica. Each task is its number and its state.
    fn message(tasks: &[(u64, TaskState)]) -> Vec<ServiceProgress> {
        let mut service = types::testing::service(1);
        service.spec.mode = ServiceMode::Replicated { replicas: 1 };
        let task = |(number, state): &(u64, TaskState)| {
            let desired =
                if state.is_terminal() { TaskState::Shutdown } else { TaskState::Running };
            wire::TaskProgress {
                id: TaskId::from_number((*number).into()).to_string(),
                slot: 1,
                state: state.number().into(),
                desired_state: desired.number().into(),
                current: true,
                ..wire::TaskProgress::default()
            }
        };
        let view = wire::ServiceView { service: Some((&service).into()), ..Default::default() };
        let tasks = tasks.iter().map(task).collect();
        vec![ServiceProgress { service: Some(view), tasks, ..ServiceProgress::default() }]
    }

    #[test]
    fn client_judges_for_an_older_manager() {
        let mut judge = Judge::new(vec![Goal::Update]);
        let mut verdict =
            |messages, secs| judge.reports(messages, Timestamp::from_secs(secs)).unwrap().verdict;
        // Several messages report the same failed task, and each successor runs for a moment.
        for (number, secs) in (1..=5).flat_map(|number| [(number, 0), (number, 4)]) {
            let tasks = message(&[(number, TaskState::Failed), (number + 1, TaskState::Running)]);
            let expected =
                if number == 5 { Verdict::Failed(Cause::Crashing) } else { Verdict::Progressing };
            assert_eq!(verdict(tasks, number * 10 + secs), expected, "{number}");
        }
        assert_eq!(verdict(message(&[(6, TaskState::Running)]), 55), Verdict::Succeeded);
        let removed = vec![ServiceProgress::default()];
        assert_eq!(verdict(removed, 56), Verdict::Failed(Cause::Removed));
    }
}
