//! Receives the progress of services with the verdicts of the managers.

use std::sync::Arc;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use proto::control::{self as wire, WatchStackRequest, WatchedService};
use proto::convert::ServiceView;
use proto::rpc::Streaming;
use types::deployment::progress::{Progress, TaskProgress};
use types::deployment::verdict::{Goal, Verdict};
use types::update::UpdateState;
use types::{Service, TaskState, Timestamp, Version};

/// The last news of a service.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) progress: Progress,
    pub(crate) verdict: Verdict,
    /// Number of running tasks of any version, without the new ones that a trial tests.
    pub(crate) running_stable_tasks: usize,
    /// Whether a task with the current spec has failed.
    pub(crate) has_failed_task: bool,
    /// The nodes that have tasks of removed slots, but cannot report their end.
    pub(crate) silent_nodes: Vec<String>,
}

/// The last news of all services of a [`Watch`].
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// In the order of the request. `None` for a service that was removed.
    pub(crate) services: Vec<Option<Report>>,
    pub(crate) verdict: Verdict,
    /// After a failure, the position of the service that has caused it.
    pub(crate) culprit: Option<usize>,
}

/// Follows the services that a command waits for.
pub(crate) struct Watch {
    stream: Box<Streaming<wire::StackProgress>>,
    /// The versions that the command has written or read.
    versions: Vec<Version>,
    /// The numbers of the deployments that the user expects the result of.
    deployments: Vec<u64>,
    reports: Reports,
}

impl Watch {
    pub(crate) async fn start(
        connection: &Connection,
        services: &[(Service, Goal)],
    ) -> Result<Self, Error> {
        let watched = services.iter().map(|(service, goal)| WatchedService {
            key: service.id.to_string(),
            goal: wire::WatchGoal::from(*goal).into(),
        });
        let request = WatchStackRequest { services: watched.collect() };
        Ok(Self {
            stream: Box::new(connection.control().watch_stack(request).await?),
            versions: services.iter().map(|(service, _)| service.meta.version).collect(),
            deployments: services.iter().map(|(own, _)| own.present_deployment().number).collect(),
            reports: Reports { services: vec![None; services.len()], ..Reports::default() },
        })
    }

    /// Waits for news. If the manager is lost, the error is [`Error::Connect`] with the reason.
    pub(crate) async fn next(&mut self) -> Result<&Reports, Error> {
        loop {
            let message = self.stream.message().await.map_err(lost)?;
            self.reports.add(message.ok_or_else(ended)?)?;
            // A message can show a service as it was before the change of this command.
            let mut reports = self.reports.services.iter().zip(&self.versions);
            if reports.all(|(report, version)| {
                report.as_ref().is_none_or(|own| own.progress.service.meta.version >= *version)
            }) {
                self.warn_of_later_deployments();
                return Ok(&self.reports);
            }
        }
    }

    /// The result of a wait is that of the latest deployment, which can be that of a colleague.
    fn warn_of_later_deployments(&mut self) {
        for (report, known) in self.reports.services.iter().zip(&mut self.deployments) {
            let Some(service) = report.as_ref().map(|own| &own.progress.service) else { continue };
            let present = service.present_deployment();
            if present.number > *known && !present.is_automatic {
                let change = if present.restores.is_some() { "rolled back" } else { "changed" };
                ctl_client::output::note(format_args!(
                    "warning: another command has {change} service {}, so this one now waits for \
                     the result of that change",
                    service.spec.name
                ));
            }
            *known = present.number.max(*known);
        }
    }
}

fn ended() -> Error {
    Error::Connect("the daemon ended the stream".to_owned())
}

fn lost(status: tonic::Status) -> Error {
    Error::Connect(Error::from(status).to_string())
}

impl Reports {
    fn add(&mut self, message: wire::StackProgress) -> Result<(), Error> {
        let position = |number: u64| usize::try_from(number).ok();
        self.verdict = verdict(message.verdict)?;
        self.culprit = message.culprit.and_then(position);
        for (number, service) in message.services {
            if let Some(report) = position(number).and_then(|at| self.services.get_mut(at)) {
                *report = Report::read(service)?;
            }
        }
        Ok(())
    }
}

fn verdict(number: i32) -> Result<Verdict, Error> {
    wire::Verdict::try_from(number).map(Verdict::from).map_err(|_| {
        Error::Failed(format!("the manager has sent the unknown verdict {number}: update swarmctl"))
    })
}

impl Report {
    /// Returns `None` if the service was removed.
    fn read(message: wire::ServiceProgress) -> Result<Option<Self>, Error> {
        let Some(view) = message.service else { return Ok(None) };
        let ServiceView { service, running_tasks, .. } = view.try_into()?;
        let tasks = Vec::from_iter(message.tasks.into_iter().filter_map(read_task));
        Ok(Some(Self {
            progress: Progress::new(Arc::new(service), &tasks, message.stopping_tasks),
            verdict: verdict(message.verdict.unwrap_or_default())?,
            running_stable_tasks: usize::try_from(running_tasks).unwrap_or(usize::MAX),
            has_failed_task: tasks.iter().any(has_failed),
            silent_nodes: message.silent_nodes,
        }))
    }

    pub(crate) fn is_rolling_back(&self) -> bool {
        self.progress.service.update_state() == Some(UpdateState::RollbackStarted)
    }

    /// A line on the progress of a trial or rebalancing, which the slots do not show.
    pub(crate) fn trial_or_rebalancing_line(&self) -> Option<String> {
        let service = &self.progress.service;
        if service.open_trial().is_some() {
            let status = service.update_status.as_ref();
            return Some(status.map_or("update in progress", |status| &status.message).to_owned());
        }
        let last_move = service.rebalancing.moves.last()?;
        Some(format!("moving {}.{}", service.spec.name, last_move.slot))
    }

    /// The end of a line that says why the wait lasts beyond the monitor period.
    pub(crate) fn longer_watch_remark(&self) -> Option<&'static str> {
        (self.progress.service.rollout().has_passed_monitor && !self.has_failed_task)
            .then_some(", watched until their first regular health check")
    }

    /// For what a rolling update waits before it replaces a running task.
    pub(crate) fn update_remark(&self) -> Option<&str> {
        let service = &self.progress.service;
        let is_waiting = !service.is_paused() && self.progress.running_old() > 0;
        service.update_status.as_ref().filter(|_| is_waiting)?.remark()
    }

    pub(crate) fn update_message(&self) -> &str {
        self.progress.service.update_status.as_ref().map_or("", |status| &status.message)
    }
}

fn has_failed(task: &TaskProgress) -> bool {
    task.current && matches!(task.state, TaskState::Failed | TaskState::Rejected)
}

/// A message lacks the times and failures of tasks, which only the verdict of the managers needs.
fn read_task(task: wire::TaskProgress) -> Option<TaskProgress> {
    let state = |number: u32| {
        u16::try_from(number).ok().and_then(TaskState::from_number).unwrap_or_default()
    };
    Some(TaskProgress {
        id: task.id.parse().ok()?,
        slot: task.slot,
        node_id: task.node_id.parse().ok(),
        state: state(task.state),
        desired_state: state(task.desired_state),
        message: task.message,
        err: task.err,
        current: task.current,
        changed_at: Timestamp::default(),
        failures: None,
        longer_watch: Duration::ZERO,
    })
}
