//! Creates, lists and removes services.

pub(crate) mod dependencies;
mod history;
mod one_off;
mod promote;
mod rebalance;
pub(crate) mod settings;
mod stops;
mod update;
mod watch;

use std::sync::Arc;

use store::{Action, Kind, Object, ObjectId, State};
use types::filter::{self, Filter, Filters};
use types::login::ServiceLogins;
use types::node::NodeState;
use types::risk::Risk;
use types::service::{JobStatus, ServiceMode};
use types::trial::Side;
use types::{Service, ServiceId, ServiceSpec, Task, TaskState, Timestamp};

use crate::{ControlApi, Error, ImageOptions, JobView, content, key, names, network, validate};

pub use one_off::RunCommand;
pub(crate) use promote::stack_services;
pub use rebalance::{PlannedMove, RebalancePlan};
pub use update::{UpdateService, UpdateTo};
pub(crate) use update::{check_change, scale_warning, trial_warning};
pub(crate) use watch::PresentOutcomes;
pub use watch::{ServiceProgress, ServiceWatch, StackProgress, StackWatch};

/// Maximum number of retries with another random name, if the first one is in use.
const NAME_RETRIES_MAX: usize = 16;

/// A service with its number of tasks.
#[derive(Clone, Debug)]
pub struct ServiceView {
    /// The stored service without its registry credentials.
    pub service: Arc<Service>,
    /// Number of running tasks on nodes that are not down. During a canary or blue-green
    /// deployment, only the tasks of the old, stable spec count.
    pub running_tasks: u64,
    /// Desired number of tasks; for a job, of those that run at the same time.
    pub desired_tasks: u64,
    /// Tasks of a job's last run that have completed. For other services, the slots that have
    /// [done their work](State::finished_slots), which are no longer among the desired tasks.
    pub completed_tasks: u64,
    /// The runs of a job. `None` for other services, and in the reports of a [`ServiceWatch`].
    pub job: Option<JobView>,
    /// The stored tasks that have crashed within the last hour; 0 in the reports of a watch.
    pub crashes: u64,
    /// Present if a deployer's task is on a manager or needs one, where it cannot start: the name of
    /// the client that lacks the grant, or empty if there is none.
    pub needs_managers: Option<String>,
    /// Whether it does not run, because the copied data of its stack is not masked yet.
    pub awaits_masking: bool,
}

/// Result of a service creation or update.
#[derive(Clone, Debug)]
pub struct ServiceChanged {
    /// The stored service without its registry credentials.
    pub service: Arc<Service>,
    /// Warnings about valid but unusual settings, followed by the text of each risk.
    pub warnings: Vec<String>,
    pub risks: Vec<Risk>,
}

impl ServiceChanged {
    fn new(service: Arc<Service>, mut warnings: Vec<String>, risks: Vec<Risk>) -> Self {
        warnings.extend(risks.iter().map(Risk::to_string));
        Self { service, warnings, risks }
    }
}

impl ControlApi {
    /// Creates a service. Generates a name if the spec has none.
    ///
    /// # Errors
    /// Fails if the spec is invalid, the image does not exist or the name is in use.
    pub async fn create_service(&self, spec: ServiceSpec) -> Result<ServiceChanged, Error> {
        self.create_service_with(spec, ImageOptions::default()).await
    }

    /// Like [`Self::create_service`], with settings for the image.
    pub async fn create_service_with(
        &self,
        mut spec: ServiceSpec,
        mut image_options: ImageOptions,
    ) -> Result<ServiceChanged, Error> {
        // An image ID names no registry, so the login is not for the name that replaces the ID.
        image_options.store_credentials &= spec.task.container.image.reference().is_some();
        let is_unnamed = spec.name.is_empty();
        self.generate_missing_name(&mut spec);
        let warnings = self.check_new(&mut spec, &image_options).await?;
        let mut conflicts = 0;
        loop {
            match self.store_new_service(&spec, &image_options).await {
                Err(Error::NameTaken { .. }) if is_unnamed && conflicts < NAME_RETRIES_MAX => {
                    conflicts += 1;
                    spec.name = names::random(&mut self.system.random(), conflicts);
                }
                Err(error) => return Err(error),
                Ok((service, risks)) => return Ok(ServiceChanged::new(service, warnings, risks)),
            }
        }
    }

    pub(crate) fn generate_missing_name(&self, spec: &mut ServiceSpec) {
        if spec.name.is_empty() {
            let conflicts = 0;
            spec.name = names::random(&mut self.system.random(), conflicts);
        }
    }

    /// Validates the spec of a new service, and resolves its image. Returns warnings.
    pub(crate) async fn check_new(
        &self,
        spec: &mut ServiceSpec,
        image_options: &ImageOptions,
    ) -> Result<Vec<String>, Error> {
        if spec.task.compose.is_some() {
            let problem = "only a stack can have the rules compose: use `swarmctl deploy`";
            return Err(Error::Precondition(problem.to_owned()));
        }
        crate::backup::note_paths(None, spec);
        // `new_service` repeats these checks on a newer state. Here they run on copies, only to
        // report errors before the slow query of the registry.
        resolve(&self.state(), &mut spec.clone())?;
        let with_placeholder_id = Service::new(ServiceId::MIN, spec.clone());
        let replaced = None;
        settings::check(&self.state(), replaced, &with_placeholder_id)?;
        crate::network::fixed::check(&self.state(), &with_placeholder_id)?;
        let image_warning = self.resolve_image(spec, None, image_options).await?;
        let mut warnings = validate::warnings(spec);
        warnings.extend(self.keep_volumes(spec, None, |_| true));
        warnings.extend(image_warning);
        warnings.extend(crate::backup::omission_warnings(None, spec));
        warnings.extend(crate::route::check::plaintext_warning(&self.state(), spec));
        Ok(warnings)
    }

    /// A service with this spec, which can refer to other objects by name. Reports errors early:
    /// the store repeats the checks when it applies the transaction.
    pub(crate) fn new_service(
        &self,
        state: &State,
        mut spec: ServiceSpec,
    ) -> Result<Service, Error> {
        resolve(state, &mut spec)?;
        crate::backup::note_paths(None, &mut spec);
        if state.service_by_name(&spec.name).is_some() {
            return Err(Error::NameTaken { kind: Kind::Service, name: spec.name });
        }
        let id = ServiceId::generate(&mut self.system.random());
        let mut service = Service::new(id, spec);
        let replaced = None;
        settings::check(state, replaced, &service)?;
        crate::network::fixed::check(state, &service)?;
        state
            .check_service(id, &service.spec)
            .and_then(|()| state.check_route_conflicts(id, &service.spec))
            .map_err(Error::from_check)?;
        let now = self.system.now();
        // `Service::new` has no clock, but the schedule of a job counts from its creation.
        if service.job_status.is_some() {
            service.job_status = Some(JobStatus::new(service.spec.schedule.as_ref(), now));
        }
        Ok(service)
    }

    async fn store_new_service(
        &self,
        spec: &ServiceSpec,
        image_options: &ImageOptions,
    ) -> Result<(Arc<Service>, Vec<Risk>), Error> {
        let mut service = self.new_service(&self.state(), spec.clone())?;
        let id = service.id;
        self.store_requested_login(&mut service, spec, image_options).await?;
        let actions = vec![Action::Create(Object::from(service))];
        let risks = self.accepted_risks(&actions)?;
        self.propose(actions).await?;
        Ok((self.stored_service(id)?, risks))
    }

    /// Lists the services, sorted by ID.
    pub fn list_services(&self, filters: &[Filter]) -> Result<Vec<ServiceView>, Error> {
        let filters = Filters::new(filters, filter::SERVICE)?;
        let state = self.state();
        let services =
            state.services().filter(|service| crate::filter::service_matches(&filters, service));
        let now = self.system.now();
        let views = services.map(|service| ServiceView::at(&state, service, now));
        Ok(views.map(|view| self.shown_service(view)).collect())
    }

    /// Returns a service by name, ID or unique ID prefix.
    pub fn get_service(&self, key: &str) -> Result<ServiceView, Error> {
        let state = self.state();
        let service = key::service(&state, key)?;
        Ok(self.shown_service(ServiceView::at(&state, service, self.system.now())))
    }

    /// The warnings for the running migrations that the removal of a service interrupts.
    pub fn service_removal_interruptions(&self, key: &str) -> Result<Vec<String>, Error> {
        let state = self.state();
        Ok(crate::migration::interruptions(&state, [key::service(&state, key)?]))
    }

    /// Removes a service. Its tasks stop afterward.
    pub async fn remove_service(&self, key: &str) -> Result<ServiceId, Error> {
        let service = key::service(&self.state(), key)?.clone();
        self.check_service_removal(&service)?;
        self.accept_removal(&[&service])?;
        let id = service.id;
        self.propose(vec![Action::Remove { id: ObjectId::Service(id), version: None }]).await?;
        Ok(id)
    }

    /// The redacted service for the response to a change. Another user may just have removed it.
    pub(crate) fn stored_service(&self, id: ServiceId) -> Result<Arc<Service>, Error> {
        let service = self.state().service(id).map(redacted);
        service.ok_or_else(|| key::not_found(Kind::Service, id.as_str()))
    }
}

/// Validates a spec, and replaces names of other objects by their IDs and newest versions.
fn resolve(state: &State, spec: &mut ServiceSpec) -> Result<(), Error> {
    validate::service_spec(spec)?;
    network::resolve(state, spec)?;
    validate::endpoint(spec)?;
    content::resolve(state, spec)?;
    dependencies::check(state, spec)
}

/// Returns the service without its registry credentials, which never leave the managers, and
/// without the user of its deployment, which only the history shows.
pub(crate) fn redacted(service: &Arc<Service>) -> Arc<Service> {
    let deployment = service.deployment.as_ref();
    let has_user = deployment.is_some_and(|deployment| !deployment.user.is_empty());
    if service.logins.is_empty() && !has_user {
        return service.clone();
    }
    let mut shown = Service::clone(service);
    shown.logins = ServiceLogins::default();
    if let Some(deployment) = &mut shown.deployment {
        deployment.user.clear();
    }
    Arc::new(shown)
}

impl ServiceView {
    /// Counts the tasks of a service.
    #[must_use]
    pub fn new(state: &State, service: &Arc<Service>) -> Self {
        let is_job = service.job_status.is_some();
        let mut running_tasks = 0;
        let mut desired_running = 0;
        // A service with ports or routes is a server, whose tasks are missing after any exit.
        let is_server = !service.spec.endpoint.ports.is_empty() || service.spec.needs_ingress();
        let mut completed_tasks = if is_server { 0 } else { state.finished_slots(service) };
        for task in state.tasks_of_service(service.id) {
            let is_stable = service.side(task) == Side::Stable;
            let is_of_last_run = is_job && task.job_iteration == service.job_iteration();
            running_tasks += u64::from(is_stable && is_running(state, task));
            desired_running += u64::from(task.desired_state == TaskState::Running);
            completed_tasks +=
                u64::from(is_of_last_run && task.status.state == TaskState::Complete);
        }
        let desired_tasks = match service.spec.mode {
            _ if service.is_turned_off => 0,
            ServiceMode::Replicated { replicas } => replicas.saturating_sub(completed_tasks),
            ServiceMode::Global {} | ServiceMode::GlobalJob {} => desired_running,
            ServiceMode::ReplicatedJob { max_concurrent, .. } => max_concurrent,
        };
        Self {
            service: redacted(service),
            running_tasks,
            desired_tasks,
            completed_tasks,
            job: None,
            crashes: 0,
            needs_managers: None,
            awaits_masking: state.awaits_masking(service),
        }
    }

    /// Like [`Self::new`], with the runs of a job and the crashes, which depend on the time.
    pub(crate) fn at(state: &State, service: &Arc<Service>, now: Timestamp) -> Self {
        let tasks = state.tasks_of_service(service.id);
        let crashes =
            tasks.filter(|task| findings::crashes::is_recent(service, task, now)).count() as u64;
        let needs_managers = crate::deployer::needs_managers(state, service);
        Self {
            job: JobView::new(state, service, now),
            crashes,
            needs_managers,
            ..Self::new(state, service)
        }
    }
}

/// True if the task counts as running. An unhealthy one does not, nor one on a node that is down or
/// unreachable.
fn is_running(state: &State, task: &Task) -> bool {
    let Some(node) = task.node_id.and_then(|id| state.node(id)) else { return false };
    if !task.is_healthy() || node.status.is_unreachable {
        return false;
    }
    match node.status.state {
        NodeState::Down => false,
        // Until the node reports, a task that was meant to stop may already have stopped.
        NodeState::Unknown => task.is_runnable() && !node.status.is_awaited,
        NodeState::Ready | NodeState::Disconnected => true,
    }
}

#[cfg(test)]
mod tests;
