//! Conversions of services.

use types::autoscale::Scaling;
use types::dependency::{Dependency, DependencyCondition};
use types::login::ServiceLogins;
use types::rebalance::{Rebalancing, TaskMove};
use types::schedule::{Overlap, Series};
use types::service::{JobIteration, JobStatus, ServiceMode, Spelling};
use types::trial::{Trial, TrialState};
use types::update::{FailureAction, UpdateConfig, UpdateOrder, UpdateState};
use types::{Schedule, SecretBytes, Service, ServiceSpec};

use super::ConvertError;
use super::field::{Field, decode};
use super::message::{absent, enums, messages};
use crate::objects;
use crate::objects::service_spec::Mode;

enums! {
    DependencyCondition = objects::DependencyCondition { Started, Healthy, Completed }
    FailureAction = objects::FailureAction { Pause, Continue, Rollback }
    Overlap = objects::Overlap { Forbid, Allow, Replace }
    TrialState = objects::TrialState {
        Starting, Running, Waiting, Paused, Passed, RolledBack, Replaced,
    }
    UpdateOrder = objects::UpdateOrder { StopFirst, StartFirst }
    UpdateState = objects::UpdateState {
        Updating, Paused, Completed, RollbackStarted, RollbackPaused, RollbackCompleted,
    }
}

impl From<&Service> for objects::Service {
    fn from(service: &Service) -> Self {
        let image = service.spec.task.container.image.reference();
        let present_login = image.and_then(|image| service.logins.get(image));
        Self {
            id: service.id.encode(),
            meta: service.meta.encode(),
            spec: service.spec.encode(),
            spec_version: service.spec_version.encode(),
            previous_spec: service.previous_spec.encode(),
            update_status: service.update_status.encode(),
            endpoint: service.endpoint.encode(),
            trace: service.trace.encode(),
            job_status: service.job_status.encode(),
            deployment: service.deployment.encode(),
            trial: service.trial.encode(),
            scaling: service.scaling.encode(),
            rebalancing: service.rebalancing.encode(),
            rollout: service.rollout.encode(),
            is_stopped: service.is_stopped,
            logins: service.logins.as_stored().encode(),
            registry_auth: present_login.map(Field::encode).unwrap_or_default(),
        }
    }
}

impl TryFrom<objects::Service> for Service {
    type Error = ConvertError;

    fn try_from(message: objects::Service) -> Result<Self, ConvertError> {
        let mut service = Self {
            id: decode("id", message.id)?,
            meta: decode("meta", message.meta)?,
            spec: decode("spec", message.spec)?,
            spec_version: decode("spec_version", message.spec_version)?,
            previous_spec: decode("previous_spec", message.previous_spec)?,
            update_status: decode("update_status", message.update_status)?,
            endpoint: decode("endpoint", message.endpoint)?,
            trace: decode("trace", message.trace)?,
            job_status: decode("job_status", message.job_status)?,
            deployment: decode("deployment", message.deployment)?,
            trial: decode("trial", message.trial)?,
            scaling: decode("scaling", message.scaling)?,
            rebalancing: decode("rebalancing", message.rebalancing)?,
            rollout: decode("rollout", message.rollout)?,
            is_stopped: message.is_stopped,
            logins: ServiceLogins::from_stored(decode("logins", message.logins)?),
        };
        // Releases before 0.4.0 store one login without its registry. It belongs to the registry
        // to which they send it.
        let mut specs = std::iter::once(&service.spec).chain(&service.previous_spec);
        if service.logins.is_empty()
            && !message.registry_auth.is_empty()
            && let Some(image) = specs.find_map(|spec| spec.task.container.image.reference())
        {
            service.logins.set(image, SecretBytes::new(message.registry_auth));
        }
        Ok(service)
    }
}

impl Field<Option<objects::Service>> for Service {
    absent!(required objects::Service);
}

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type. One of a `default` or `omitted` type
// decodes as `Default`, and `omitted` does not send that value. After `;` come renamed fields.
messages! {
    required Trial = objects::Trial {
        state, passed_steps, share, reached_at, resumed_at, stable_version, withdrawn_version,
        requests, first_stable_version,
    }
    required Scaling = objects::Scaling { since, reason, problem }
    omitted Rebalancing = objects::Rebalancing { is_requested, moves, error, rests_until }
    required TaskMove = objects::TaskMove { slot, started_at; task = task_id, to = node_id }
    default JobStatus = objects::JobStatus {
        job_iteration, last_execution, scheduled_at, earlier_runs, scheduled_since, other_series,
    }
    omitted Series = objects::ScheduleSeries { first, last }
    default JobIteration = objects::JobIteration { index }
    required ServiceSpec = objects::ServiceSpec {
        name, labels, task, mode, update_config, rollback_config, endpoint, depends_on, schedule,
        spelling,
    }
    required Dependency = objects::Dependency { service, condition, restart, required }
    default Schedule = objects::Schedule { expression, timezone, overlap, window }
    default UpdateConfig = objects::UpdateConfig {
        parallelism, delay, failure_action, monitor, max_failure_ratio, order,
    }
}

/// The form in which a client of Docker's API wrote the spec, so that it reads back the same.
impl Field<String> for Spelling {
    fn encode(&self) -> String {
        self.0.clone()
    }

    fn decode(wire: String) -> Result<Self, ConvertError> {
        Ok(Self(wire))
    }
}

impl Field<Option<Mode>> for ServiceMode {
    fn encode(&self) -> Option<Mode> {
        Some(match *self {
            Self::Replicated { replicas } => Mode::Replicated(objects::ReplicatedMode { replicas }),
            Self::Global {} => Mode::Global(objects::GlobalMode {}),
            Self::ReplicatedJob { max_concurrent, total_completions } => {
                let job = objects::ReplicatedJobMode { max_concurrent, total_completions };
                Mode::ReplicatedJob(job)
            }
            Self::GlobalJob {} => Mode::GlobalJob(objects::GlobalJobMode {}),
        })
    }

    fn decode(mode: Option<Mode>) -> Result<Self, ConvertError> {
        Ok(match mode {
            Some(Mode::Replicated(service)) => Self::Replicated { replicas: service.replicas },
            Some(Mode::Global(_)) => Self::Global {},
            Some(Mode::ReplicatedJob(job)) => Self::ReplicatedJob {
                max_concurrent: job.max_concurrent,
                total_completions: job.total_completions,
            },
            Some(Mode::GlobalJob(_)) => Self::GlobalJob {},
            // As in a request, a spec without a mode has the default one.
            None => Self::default(),
        })
    }
}
