//! Records the deployments of services, and decides whether they have worked.
//!
//! The result of the present deployment follows from the state, and the next deployment stores it. So a deployment
//! needs no further write, which would also change the version that clients have just read.

use std::sync::Arc;

use orchestrator::{active_runs, has_failed, is_up_to_date};
use store::{Action, Earlier, Object, ObjectId, State};
use transport::authorize::Caller;
use types::change_plan::ChangePlan;
use types::deployment::{Deployment, DeploymentView, Outcome};
use types::image::{ImageName, Reference};
use types::image_copies::Holders;
use types::secret::ContentId;
use types::service::ServiceMode;
use types::task::RestartCondition;
use types::update::{FailureAction, UpdateState};
use types::{Node, Service, ServiceSpec, Task, TaskState, Timestamp};

use crate::{ControlApi, Error, ImageOptions};

impl ControlApi {
    /// Gives a new deployment to each service that these actions create, or change in more than its scale.
    pub(crate) fn record_deployments(&self, state: &State, actions: &mut [Action], now: Timestamp) {
        for action in actions {
            if let Action::Create(Object::Service(service))
            | Action::Update(Object::Service(service)) = action
                && let Some(next) = self.next_deployment(state, service, now)
            {
                Arc::make_mut(service).deployment = Some(next);
            }
        }
    }

    fn next_deployment(&self, state: &State, new: &Service, now: Timestamp) -> Option<Deployment> {
        let Some(old) = state.service(new.id) else {
            return new.deployment.is_none().then(|| self.deployment(1, now));
        };
        let is_recorded = new.deployment != old.deployment;
        if is_recorded || new.spec.is_same_deployment(&old.spec) {
            return None;
        }
        Some(Deployment {
            restores: restored_number(state, new),
            replaced: outcome_without_scaling(state, old, now),
            ..self.deployment(old.present_deployment().number + 1, now)
        })
    }

    /// A deployment by the user of this request.
    pub(crate) fn deployment(&self, number: u64, now: Timestamp) -> Deployment {
        let user = self.author.as_ref().map(|author| author.user.clone());
        Deployment {
            number,
            created_at: now,
            user: user.unwrap_or_default(),
            ..Deployment::default()
        }
    }

    pub(crate) fn deployment_view(
        &self,
        deployment: &Deployment,
        outcome: Outcome,
        changes: ChangePlan,
    ) -> DeploymentView {
        let reads_audit_log = matches!(self.caller, Caller::Local | Caller::Operator);
        DeploymentView {
            number: deployment.number,
            created_at: deployment.created_at,
            user: if reads_audit_log {
                deployment.user.clone()
            } else {
                String::new()
            },
            restores: deployment.restores,
            is_automatic: deployment.is_automatic,
            outcome,
            changes,
            trial: String::new(),
        }
    }

    /// Fails if neither a running node nor the registry still has the pinned image of an earlier spec.
    pub(crate) async fn check_earlier_image(&self, spec: &ServiceSpec) -> Result<(), Error> {
        let Ok(ImageName::Reference(name)) = spec.task.container.image.value() else {
            return Ok(());
        };
        // Without a digest, the user has left the image to the nodes.
        if self.registry.is_none() || name.digest().is_none() {
            return Ok(());
        }
        if check_holders(&self.state(), name).is_ok() {
            return Ok(());
        }
        let (mut copy, options) = (spec.clone(), ImageOptions::default());
        let resolved = Box::pin(self.resolve_image(&mut copy, &options)).await;
        let problem = match resolved {
            Ok(_) if copy.task.image_without_registry().is_none() => return Ok(()),
            // The lookup also accepts nodes that are down, and waits a moment for new reports.
            Ok(_) => match check_holders(&self.state(), name) {
                Ok(()) => return Ok(()),
                Err(absent) => format!("only unavailable nodes have: {}", absent.join(", ")),
            },
            Err(Error::NoImage { reason, .. }) => format!("no node has: {reason}"),
            Err(error) => return Err(error),
        };
        Err(Error::Precondition(format!(
            "the earlier deployment needs a version of image {} that {problem}",
            name.clone().without_digest()
        )))
    }
}

/// Fails with the hostnames of the nodes that have an image, unless one of them is available.
fn check_holders(state: &State, name: &Reference) -> Result<(), Vec<String>> {
    let holders = Holders::of(name, state.nodes().map(|node| &**node));
    if holders.available().next().is_some() {
        return Ok(());
    }
    Err(holders.nodes().map(Node::hostname).collect())
}

/// The deployment that has introduced the spec to which a service is rolled back.
fn restored_number(state: &State, service: &Service) -> Option<u64> {
    if service.update_status.as_ref()?.state != UpdateState::RollbackStarted {
        return None;
    }
    let is_restored = |earlier: &&Earlier| {
        let spec = earlier.spec();
        spec.is_some_and(|spec| spec.is_same_deployment(&service.spec))
    };
    let mut history = state.history(ObjectId::Service(service.id)).iter();
    Some(history.rfind(is_restored)?.deployment.origin())
}

/// The result for the history of a service itself, where tasks that a later scaling has added do not count.
pub(crate) fn outcome_without_scaling(state: &State, service: &Service, now: Timestamp) -> Outcome {
    let present = outcome(state, service, now);
    match &service.previous_spec {
        Some(previous)
            if present == Outcome::Unfinished
                && matches!(previous.mode, ServiceMode::Replicated { replicas: 1.. })
                && previous.is_same_deployment(&service.spec) =>
        {
            let mut unscaled = service.clone();
            unscaled.spec.mode = previous.mode;
            outcome(state, &unscaled, now)
        }
        Some(_) | None => present,
    }
}

/// The result of the present deployment of a service.
pub(crate) fn outcome(state: &State, service: &Service, now: Timestamp) -> Outcome {
    if service.spec.schedule.is_some() {
        // No deployment waits for its runs.
        return Outcome::Succeeded;
    }
    if service.job_status.is_some() {
        return if has_failed(state, service) {
            Outcome::Failed
        } else if active_runs(state, service, now) > 0 {
            Outcome::Unfinished
        } else {
            Outcome::Succeeded
        };
    }
    if service.trial.is_some() && service.update_status.is_none() {
        return Outcome::Unfinished;
    }
    let completed = match service.update_status.as_ref().map(|status| status.state) {
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => return Outcome::Failed,
        Some(UpdateState::Updating | UpdateState::RollbackStarted) => return Outcome::Unfinished,
        Some(UpdateState::Completed) => Some(&service.spec.update_config),
        Some(UpdateState::RollbackCompleted) => Some(&service.spec.rollback_config),
        None => None,
    };
    if completed.is_some_and(|config| config.failure_action != FailureAction::Continue) {
        return Outcome::Succeeded;
    }
    outcome_of_tasks(state, service, now)
}

/// The result of a service whose tasks no update has monitored.
fn outcome_of_tasks(state: &State, service: &Service, now: Timestamp) -> Outcome {
    let tasks = || state.tasks_of_service(service.id);
    let current = tasks().filter(|task| is_up_to_date(state, service, task));
    let current: Vec<&Arc<Task>> = current.collect();
    let is_done = |task: &Task| {
        task.status.state == TaskState::Complete
            && task.spec.restart_policy.condition != RestartCondition::Any
    };
    let has_failures = current.iter().any(|task| {
        let has_ended = matches!(
            task.status.state,
            TaskState::Complete | TaskState::Failed | TaskState::Rejected
        );
        has_ended && !is_done(task)
    });
    let is_up = |task: &Task| {
        // A program that fails again and again also runs for a moment.
        let has_lasted = now.since(task.status.applied_at) >= service.spec.update_config.monitor;
        task.status.state == TaskState::Running && (has_lasted || !has_failures)
    };
    let up = current.iter().filter(|task| is_up(task) || is_done(task));
    let desired = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        _ => tasks().filter(|task| task.is_runnable()).count() as u64,
    };
    if up.count() as u64 >= desired.max(u64::from(has_failures)) {
        Outcome::Succeeded
    } else if has_failures {
        Outcome::Failed
    } else {
        Outcome::Unfinished
    }
}

/// The entry with this number.
pub(crate) fn find(history: &[Earlier], present: u64, number: u64) -> Result<&Earlier, Error> {
    let mut entries = history.iter();
    if let Some(earlier) = entries.find(|earlier| earlier.deployment.number == number) {
        return Ok(earlier);
    }
    let problem = if number == present {
        "is the present one"
    } else {
        "is not in the history"
    };
    let numbers = history.iter().map(|earlier| earlier.deployment.number);
    let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
    let valid = if numbers.is_empty() {
        "there is no earlier one".to_owned()
    } else {
        format!("earlier ones are {}", numbers.join(", "))
    };
    Err(Error::Precondition(format!(
        "deployment {number} {problem}: {valid}"
    )))
}

/// The error for an entry without settings.
pub(crate) fn too_large(earlier: &Earlier) -> Error {
    Error::Precondition(format!(
        "deployment {} was too large to keep: deploy its settings again",
        earlier.deployment.number
    ))
}

/// Fails with the secrets, configs and networks of an earlier spec that were removed since.
pub(crate) fn check_references(state: &State, spec: &ServiceSpec) -> Result<(), Error> {
    let mut gone = vec![];
    for used in spec.task.container.contents() {
        let versions = match used.id {
            ContentId::Secret(id) => state.secret(id).map(|secret| &secret.versions),
            ContentId::Config(id) => state.config(id).map(|config| &config.versions),
        };
        let name = format!("{} {}", used.id.kind(), used.name);
        let is_name_taken = match used.id {
            ContentId::Secret(_) => state.secret_by_name(used.name).is_some(),
            ContentId::Config(_) => state.config_by_name(used.name).is_some(),
        };
        match versions {
            None if is_name_taken => gone.push(format!("{name} (another one has its name now)")),
            None => gone.push(name),
            // A driver provides the content.
            Some(versions) if versions.is_empty() => {}
            Some(versions) if versions.iter().any(|kept| kept.number == used.version) => {}
            Some(_) => gone.push(format!("version {} of {name}", used.version)),
        }
    }
    for network in &spec.task.networks {
        let id = network.target.id();
        if id.is_some_and(|id| state.network(id).is_none()) {
            gone.push(format!("network {}", network.target));
        }
    }
    if gone.is_empty() {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "the earlier deployment needs objects that were removed since: {}; deploy its settings again instead",
        gone.join(", ")
    )))
}
