//! Conversions of services.

use std::collections::BTreeMap;

use types::autoscale::Scaling;
use types::dependency::{Dependency, DependencyCondition};
use types::login::ServiceLogins;
use types::rebalance::{Rebalancing, TaskMove};
use types::schedule::{Overlap, Series};
use types::service::{JobIteration, JobStatus, ServiceMode};
use types::trial::{Trial, TrialState};
use types::update::{FailureAction, UpdateConfig, UpdateOrder, UpdateState};
use types::{Schedule, Service, ServiceSpec};

use super::ConvertError;
use super::field::Field;
use super::message::{enums, messages};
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

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type. One of a `default` or `omitted` type
// decodes as `Default`, and `omitted` does not send that value. After `;` come renamed fields.
messages! {
    required Service = objects::Service {
        id, meta, spec, spec_version, previous_spec, update_status, endpoint, trace, job_status,
        deployment, trial, scaling, rebalancing, rollout, is_stopped, is_turned_off, logins,
    } - registry_auth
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

impl Field<BTreeMap<String, Vec<u8>>> for ServiceLogins {
    fn encode(&self) -> BTreeMap<String, Vec<u8>> {
        self.as_stored().encode()
    }

    fn decode(by_registry: BTreeMap<String, Vec<u8>>) -> Result<Self, ConvertError> {
        Field::decode(by_registry).map(Self::from_stored)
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
