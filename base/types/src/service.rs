//! Services: the desired state that users declare.
//!
//! In a trial (a canary or blue-green deployment), tasks with the new spec, the candidates, run
//! beside the stable ones. Each step of the trial gives them a share of the traffic.

mod addresses;
pub mod autoscale;
mod change;
pub mod constraint;
pub mod dependency;
pub mod labels;
pub mod one_off;
mod paths;
pub mod preference;
pub mod rebalance;
pub mod schedule;
mod sequence;
mod sidecar;
mod sides;
pub mod trial;
pub mod update;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::autoscale::Scaling;
use self::dependency::Dependency;
use self::rebalance::Rebalancing;
use self::schedule::Series;
use self::trial::{Side, Trial, TrialState};
use self::update::{UpdateConfig, UpdateState, UpdateStatus};
use crate::deployment::{Deployment, Rollout};
use crate::login::ServiceLogins;
use crate::network::{Endpoint, EndpointSpec};
use crate::{Labels, Meta, Schedule, ServiceId, Task, TaskSpec, Timestamp, TraceContext, Version};

/// How long the work for a service belongs to the trace of the last request. Tasks that start later
/// are assumed to have another cause, such as a failure.
const TRACE_PERIOD: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: ServiceId,
    #[serde(flatten)]
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// Version of the spec. Tasks record the version from which they were created.
    pub spec_version: Version,
    /// The target of a rollback: during a deployment the last spec whose tasks have worked, and
    /// otherwise the spec before the last write.
    pub previous_spec: Option<ServiceSpec>,
    /// Progress of the last update; `None` if no task had to change.
    pub update_status: Option<UpdateStatus>,
    /// Present if the service is a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_status: Option<JobStatus>,
    /// Present while tasks with the spec run on trial beside those with the previous spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<Trial>,
    /// The reason for the number of replicas, if the autoscaler sets that number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<Scaling>,
    #[serde(default, skip_serializing_if = "Rebalancing::is_unused")]
    pub rebalancing: Rebalancing,
    /// Allocated ports and addresses.
    pub endpoint: Endpoint,
    /// The logins that users have stored with `--with-registry-auth`.
    #[serde(skip)]
    pub logins: ServiceLogins,
    /// The last request that created or updated the service, if it is traced.
    #[serde(skip)]
    pub trace: Option<TraceContext>,
    /// The change that has led to the spec; `None` if it was stored before changes were recorded.
    #[serde(skip)]
    pub deployment: Option<Deployment>,
    /// Its outcome, and which spec works. A stored service can lack it, so use [`Self::rollout`].
    #[serde(skip)]
    pub rollout: Option<Rollout>,
    /// Whether it runs no tasks, because the [data](crate::deployment::data) of its stack returns.
    #[serde(skip)]
    pub is_stopped: bool,
    /// Whether it runs no tasks, because a user has stopped it. Only `stack start` ends that.
    #[serde(skip)]
    pub is_turned_off: bool,
}

impl Service {
    /// Whether a name in a record of this time means this service, and not a removed namesake,
    /// which can have belonged to another stack.
    #[must_use]
    pub fn had_name(&self, name: &str, time: Timestamp) -> bool {
        self.spec.name == name && time >= self.meta.created_at
    }

    /// A new service without addresses.
    #[must_use]
    pub fn new(id: ServiceId, spec: ServiceSpec) -> Self {
        let mut service = Self {
            id,
            meta: Meta::default(),
            job_status: spec.mode.is_job().then(JobStatus::default),
            spec,
            spec_version: Version::default(),
            previous_spec: None,
            update_status: None,
            endpoint: Endpoint::default(),
            logins: ServiceLogins::default(),
            trace: None,
            deployment: None,
            rollout: None,
            is_stopped: false,
            is_turned_off: false,
            trial: None,
            scaling: None,
            rebalancing: Rebalancing::default(),
        };
        // With autoscaling, this clamps the number of replicas. It has no earlier reason yet.
        service.keep_scale(service.spec.mode, None);
        service
    }

    /// Whether a user has [stopped](Self::is_turned_off) it, or has scaled it to 0.
    #[must_use]
    pub fn is_meant_to_rest(&self) -> bool {
        self.is_turned_off || self.spec.mode.replicas() == Some(0)
    }

    /// Its trial, if that has no result yet.
    #[must_use]
    pub fn open_trial(&self) -> Option<Trial> {
        self.trial.filter(Trial::is_open)
    }

    /// The number of the present step of its open trial, from 1, and the total number of steps.
    #[must_use]
    pub fn trial_step(&self) -> Option<(usize, usize)> {
        let trial = self.open_trial()?;
        let steps = self.spec.update_steps().len();
        // After the last step has ended, the trial can still be open for a moment.
        Some(((usize::from(trial.passed_steps) + 1).min(steps), steps))
    }

    /// Step and share of its open trial, such as `step 1/2: 5%`.
    #[must_use]
    pub fn trial_position(&self) -> Option<String> {
        let (step, steps) = self.trial_step()?;
        let share = self.trial?.share;
        Some(match self.shadow_share() {
            0 => format!("step {step}/{steps}: {share}%"),
            shadow => format!("step {step}/{steps}: shadow-{shadow}%"),
        })
    }

    /// The part that a task has in the trial. Without a trial, all tasks are stable.
    #[must_use]
    pub fn side(&self, task: &Task) -> Side {
        self.trial.map_or(Side::Stable, |trial| trial.side(task.spec_version))
    }

    /// The percentage of new connections for the candidates; `None` if all tasks are treated alike.
    #[must_use]
    pub fn candidate_share(&self) -> Option<u8> {
        // After a trial has passed, its share no longer applies, unless it is 100 %: then the
        // candidates keep all connections, so that no client returns to a stable task that stops.
        let applies_share = |trial: &Trial| trial.state != TrialState::Passed || trial.share == 100;
        self.trial.filter(applies_share).map(|trial| trial.share)
    }

    /// The percentage of requests that the HTTP proxies copy to the candidates ("shadow traffic").
    /// It is 0 unless the present step has one, and all of its candidates run.
    #[must_use]
    pub fn shadow_share(&self) -> u8 {
        let Some(trial) = self.trial.filter(Trial::has_reached_step) else { return 0 };
        self.spec.update_steps().get(usize::from(trial.passed_steps)).map_or(0, |step| step.shadow)
    }

    /// `Some` if proxies must report the requests of the service. The time is the start of the step
    /// whose error rate counts, or zero if only the autoscaler needs the reports. Each report
    /// repeats this time, so that no step is judged by the requests of another.
    #[must_use]
    pub fn counted_since(&self) -> Option<Timestamp> {
        match self.trial.filter(Trial::has_reached_step) {
            Some(trial) if self.spec.max_error_rate().is_some() => Some(trial.reached_at),
            _ => (self.spec.autoscale()?.nano_rps > 0).then(Timestamp::default),
        }
    }

    /// Whether a trial, an update or a rollback has not ended, also if it is paused.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.trial.is_some()
            || !matches!(
                self.update_state(),
                None | Some(UpdateState::Completed | UpdateState::RollbackCompleted)
            )
    }

    /// Whether failures have paused its trial, update or rollback.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        matches!(self.update_state(), Some(UpdateState::Paused | UpdateState::RollbackPaused))
    }

    #[must_use]
    pub fn update_state(&self) -> Option<UpdateState> {
        self.update_status.as_ref().map(|status| status.state)
    }

    /// The change that has led to the spec, or a placeholder if none was stored.
    #[must_use]
    pub fn present_deployment(&self) -> Deployment {
        let recorded = self.deployment.clone();
        recorded.unwrap_or_else(|| Deployment::unrecorded(self.meta.updated_at))
    }

    /// The number of its current run, which Docker calls an iteration, if it is a job.
    #[must_use]
    pub fn job_iteration(&self) -> Option<JobIteration> {
        self.job_status.map(|status| status.job_iteration)
    }

    /// Whether a job has no run yet, because it waits for the first time of its schedule.
    #[must_use]
    pub fn awaits_first_run(&self) -> bool {
        let status = self.job_status.unwrap_or_default();
        self.spec.schedule.is_some() && !status.last_execution.is_set()
    }

    /// The age of the job's run to which a task belongs: 0 for the latest run, 1 for the one
    /// before, and so on. Tasks of runs that are no longer active, or of no job, also have 0.
    #[must_use]
    pub fn active_run(&self, task: &Task) -> u64 {
        let (Some(status), Some(run)) = (self.job_status, task.job_iteration) else { return 0 };
        let age = status.job_iteration.index.saturating_sub(run.index);
        if age <= status.earlier_runs { age } else { 0 }
    }

    /// The status of a job after a user has changed its spec to `spec`. Each update starts a job
    /// again, as in Docker, but one with a schedule only if `force_update` changes.
    #[must_use]
    pub fn updated_job(&self, spec: &ServiceSpec, now: Timestamp) -> Option<JobStatus> {
        let status = self.job_status?;
        let is_forced = spec.task.force_update != self.spec.task.force_update;
        let mut updated = match spec.schedule {
            Some(_) if !is_forced => status,
            Some(_) | None => status.next(now),
        };
        if spec.schedule != self.spec.schedule {
            // The new schedule starts no run for times before the change.
            updated.scheduled_at = now;
            updated.scheduled_since = now;
            updated.other_series = Series::default();
        }
        Some(updated)
    }

    /// The trace to which work for this service belongs.
    pub fn trace_at(&self, now: Timestamp) -> Option<TraceContext> {
        if now.since(self.meta.updated_at) < TRACE_PERIOD { self.trace } else { None }
    }

    /// Associated data (AEAD) that binds the encrypted [`Self::logins`] to their service.
    #[must_use]
    pub fn registry_context(id: ServiceId) -> Vec<u8> {
        format!("registry credentials of service {id}").into_bytes()
    }
}

/// Settings of a service that the user requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceSpec {
    /// Unique name, a valid DNS label.
    pub name: String,
    pub labels: Labels,
    /// Template for the tasks, which share it.
    #[serde(rename = "TaskTemplate")]
    pub task: Arc<TaskSpec>,
    pub mode: ServiceMode,
    pub update_config: UpdateConfig,
    pub rollback_config: UpdateConfig,
    #[serde(rename = "EndpointSpec")]
    pub endpoint: EndpointSpec,
    /// Services that must be up before its tasks start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<Dependency>,
    /// When a job runs; `None` runs it after each update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    #[serde(skip)]
    pub spelling: Spelling,
}

impl ServiceSpec {
    /// Whether the specs differ at most in the number of tasks. That counts as no deployment,
    /// because a history only keeps a few, and frequent scaling would push the others out.
    #[must_use]
    pub fn is_same_deployment(&self, other: &Self) -> bool {
        let scaled = Self { mode: other.mode, ..self.clone() };
        scaled == *other
    }
}

/// The JSON in which a client of Docker's API has written a spec, so that answers can repeat it.
///
/// All spellings compare as equal, so that none counts as a change.
#[derive(Clone, Debug, Default)]
pub struct Spelling(pub String);

impl PartialEq for Spelling {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The number of tasks. Variants without fields have braces, so that their JSON is Docker's `{}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceMode {
    /// A fixed number of tasks.
    Replicated {
        #[serde(rename = "Replicas")]
        replicas: u64,
    },
    /// One task on every eligible node.
    Global {},
    /// Tasks that each run once to completion.
    #[serde(rename_all = "PascalCase")]
    ReplicatedJob {
        /// Number of tasks that run at the same time.
        max_concurrent: u64,
        /// Number of tasks that must complete.
        total_completions: u64,
    },
    /// A task on every eligible node that runs once to completion.
    GlobalJob {},
}

impl Default for ServiceMode {
    fn default() -> Self {
        Self::Replicated { replicas: 1 }
    }
}

impl ServiceMode {
    /// The name of the mode, as in Docker.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Replicated { .. } => "replicated",
            Self::Global {} => "global",
            Self::ReplicatedJob { .. } => "replicated-job",
            Self::GlobalJob {} => "global-job",
        }
    }

    /// The number of replicas of a replicated service.
    #[must_use]
    pub fn replicas(self) -> Option<u64> {
        match self {
            Self::Replicated { replicas } => Some(replicas),
            Self::Global {} | Self::ReplicatedJob { .. } | Self::GlobalJob {} => None,
        }
    }

    /// Whether its tasks run once to completion.
    #[must_use]
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob {})
    }

    /// Whether it has a slot for each node instead of numbered ones.
    #[must_use]
    pub fn is_global(self) -> bool {
        matches!(self, Self::Global {} | Self::GlobalJob {})
    }
}

/// The last run of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct JobStatus {
    pub job_iteration: JobIteration,
    /// Time at which this run was requested; zero before the first run of a schedule.
    pub last_execution: Timestamp,
    /// The latest scheduled time for which a run was started or skipped; zero if there is none.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub scheduled_at: Timestamp,
    /// The start of the series that ends with `scheduled_at`; zero if that is its only known time.
    #[serde(skip)]
    pub scheduled_since: Timestamp,
    /// The series that a pause or a step of the clock has ended.
    #[serde(skip)]
    pub other_series: Series,
    /// Number of runs before this one that may still be active.
    #[serde(skip)]
    pub earlier_runs: u64,
}

impl JobStatus {
    /// The status of a new job.
    #[must_use]
    pub fn new(schedule: Option<&Schedule>, now: Timestamp) -> Self {
        let (last_execution, scheduled_at) = match schedule {
            Some(_) => (Timestamp::default(), now),
            None => (now, Timestamp::default()),
        };
        Self { last_execution, scheduled_at, ..Self::default() }
    }

    /// The run after this one, which replaces it.
    #[must_use]
    pub fn next(self, now: Timestamp) -> Self {
        Self {
            job_iteration: JobIteration { index: self.job_iteration.index + 1 },
            last_execution: now,
            earlier_runs: 0,
            ..self
        }
    }
}

/// Number of a job's run. [`Service::updated_job`] says which updates start the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct JobIteration {
    pub index: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_ends_some_time_after_the_request() {
        let trace = TraceContext { trace_id: [1; 16], span_id: [1; 8] };
        let requested_at = Timestamp::from_secs(1000);
        let mut service = Service::new(ServiceId::from_number(1), ServiceSpec::default());
        service.meta.updated_at = requested_at;
        assert_eq!(service.trace_at(requested_at), None);
        service.trace = Some(trace);
        assert_eq!(service.trace_at(requested_at), Some(trace));
        assert_eq!(service.trace_at(requested_at.plus(TRACE_PERIOD)), None);
    }
}
