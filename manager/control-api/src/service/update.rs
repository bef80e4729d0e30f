//! Updates and rolls back services.
//!
//! While a spec is being deployed, the service remembers the last one that has worked, its
//! "fallback", to which a failed update returns. A "trial" is a canary or blue-green deployment.

use std::sync::Arc;
use std::time::Duration;

use store::{Action, Object, State};
use types::container_spec::MountKind;
use types::deployment::{Outcome, Rollout, Stage, Working};
use types::service::ServiceMode::Replicated;
use types::service::labels::{AUTOSCALE, BACKUP};
use types::{Service, ServiceId, ServiceSpec, Task, Timestamp, Version};

use super::{ServiceChanged, dependencies, settings};
use crate::{ControlApi, Error, ImageOptions, history, key, migration, validate};

/// An update of a service.
#[derive(Clone, Debug)]
pub struct UpdateService {
    pub id: ServiceId,
    /// Version of the service that the update is based on. Must be the current version.
    pub version: Version,
    pub to: UpdateTo,
    /// How a changed image is resolved.
    pub image: ImageOptions,
}

/// The target of an update.
#[derive(Clone, Debug)]
pub enum UpdateTo {
    Spec(Box<ServiceSpec>),
    Previous,
    /// The spec of the earlier deployment with this number.
    Deployment(u64),
}

impl UpdateService {
    /// Creates an update to `spec`.
    #[must_use]
    pub fn to(id: ServiceId, version: Version, spec: ServiceSpec) -> Self {
        Self { id, version, to: UpdateTo::Spec(Box::new(spec)), image: ImageOptions::default() }
    }

    /// Creates a rollback to the previous spec.
    #[must_use]
    pub fn rollback(id: ServiceId, version: Version) -> Self {
        Self { id, version, to: UpdateTo::Previous, image: ImageOptions::default() }
    }
}

impl ControlApi {
    /// Updates, scales or rolls back a service.
    ///
    /// # Errors
    /// Fails if the spec is invalid, the name or mode would change, or the service changed since it
    /// was read.
    pub async fn update_service(&self, update: UpdateService) -> Result<ServiceChanged, Error> {
        self.check_service_update(&update)?;
        let (mut changed, warnings) = self.changed_service(&update).await?;
        // The client of a rollback selects its login for the present image, not for the target.
        if let UpdateTo::Spec(requested) = &update.to {
            self.store_requested_login(&mut changed, requested, &update.image).await?;
        } else if let Some(present) = self.state().service(update.id) {
            self.store_requested_login(&mut changed, &present.spec, &update.image).await?;
        }
        crate::image::forget_unused_logins(&self.store.state(), &mut changed);
        let actions = self.update_actions(changed);
        let risks = self.accepted_risks(&actions)?;
        self.propose(actions).await?;
        Ok(ServiceChanged::new(self.stored_service(update.id)?, warnings, risks))
    }

    /// The actions that update a service, and restart those whose `depends_on` requests that.
    pub(crate) fn update_actions(&self, changed: Service) -> Vec<Action> {
        let state = self.state();
        // During a trial, the dependent services already wait for their restart.
        let restarts_dependents = state.service(changed.id).is_some_and(|stored| {
            stored.open_trial().is_none() && !stored.spec.task.is_same_work(&changed.spec.task)
        });
        let mut services = vec![];
        if restarts_dependents {
            services.extend(dependencies::restarted_dependents(&state, &changed.spec.name));
        }
        services.push(changed);
        services.into_iter().map(|service| Action::Update(Object::from(service))).collect()
    }

    /// Validates an update. Returns the changed service, and warnings.
    pub(crate) async fn changed_service(
        &self,
        update: &UpdateService,
    ) -> Result<(Service, Vec<String>), Error> {
        let state = self.state();
        let stored = key::service(&state, update.id.as_str())?;
        if stored.meta.version != update.version {
            return Err(Error::Stale { object: format!("service {}", stored.spec.name) });
        }
        let spec = match &update.to {
            UpdateTo::Spec(spec) => spec,
            UpdateTo::Previous => {
                let previous = self.previous_release(&state, stored).await?;
                return self.rolled_back_service(&state, stored, &previous);
            }
            UpdateTo::Deployment(number) => {
                let earlier = self.earlier_spec(&state, stored, *number).await?;
                let (changed, mut warnings) = self.rolled_back_service(&state, stored, &earlier)?;
                warnings.extend(scale_warning(&stored.spec, &changed.spec));
                return Ok((changed, warnings));
            }
        };
        let mut spec = ServiceSpec::clone(spec);
        keep_rules(&stored.spec, &mut spec)?;
        crate::network::fixed::keep(&state, &stored.spec.task, &mut spec);
        // This call only reports errors before the slow query of the registry.
        self.with_new_spec(&state, stored, spec.clone(), Service::with_spec)?;
        // Only a changed image is resolved. The stored image is pinned to a digest, so a plain tag
        // always differs from it, and gets the newest image.
        let image_warning = if spec.task.container.image == stored.spec.task.container.image {
            None
        } else {
            self.resolve_image(&mut spec, Some(stored), &update.image).await?
        };
        // Scaling must not replace tasks, even if more is known about their image by now.
        let volume_warning = self.keep_volumes(&mut spec, Some(&stored.spec), |spec| {
            self.replaces_tasks(&state, stored, spec)
        });
        let requested_mode = spec.mode;
        let changed = self.with_new_spec(&state, stored, spec, Service::with_spec)?;
        let mut warnings = validate::warnings(&changed.spec);
        warnings.extend(image_warning.into_iter().chain(volume_warning));
        warnings.extend(trial_warning(stored, &changed));
        warnings.extend(crate::backup::omission_warnings(Some(&stored.spec), &changed.spec));
        warnings.extend(files_warning(&state, &stored.spec, &changed.spec));
        if stored.job_status != changed.job_status || migration::removes_tasks(stored, &changed) {
            warnings.extend(migration::interruptions(&state, [stored]));
        }
        // The user has changed the number of replicas, but that of the autoscaler was kept.
        if requested_mode != stored.spec.mode && requested_mode != changed.spec.mode {
            warnings.push(format!(
                "service {} scales automatically, so the number of replicas is ignored: change min \
                 and max in its label {AUTOSCALE}",
                stored.spec.name
            ));
        }
        warnings.extend(crate::route::check::plaintext_warning(&state, &changed.spec));
        Ok((changed, warnings))
    }

    /// Whether a spec that can refer to other objects by name gives a service other work.
    pub(crate) fn replaces_tasks(
        &self,
        state: &State,
        stored: &Service,
        spec: &ServiceSpec,
    ) -> bool {
        let changed = self.with_new_spec(state, stored, spec.clone(), Service::with_spec);
        !changed.is_ok_and(|changed| changed.spec.task.is_same_work(&stored.spec.task))
    }

    fn rolled_back_service(
        &self,
        state: &State,
        stored: &Service,
        earlier: &ServiceSpec,
    ) -> Result<(Service, Vec<String>), Error> {
        let restored = state.restored_spec(stored, earlier);
        let exposure = state.exposure_after_rollback(&[stored], &[restored]).remove(0);
        let (changed, mut warnings) =
            history::rolled_back(state, stored, earlier, &exposure, self.system.now())?;
        warnings.extend(history::kept_protections(restored, &exposure));
        if changed.is_migration() {
            warnings.push(migration::skipping_warning(state, &changed));
            warnings.extend(migration::withdrawal_warning(state, &changed));
        } else if migration::removes_tasks(stored, &changed) {
            warnings.extend(migration::interruptions(state, state.service(stored.id)));
        }
        warnings.extend(validate::warnings(&changed.spec));
        let conflict = crate::backup::check_shared_volumes(state, &changed).err();
        warnings.extend(conflict.map(|error| error.to_string()));
        Ok((changed, warnings))
    }

    /// The service with a new spec, which can refer to other objects by name.
    pub(crate) fn with_new_spec(
        &self,
        state: &State,
        stored: &Service,
        mut spec: ServiceSpec,
        write: fn(&Service, ServiceSpec) -> Service,
    ) -> Result<Service, Error> {
        check_change(&stored.spec, &spec)?;
        super::resolve(state, &mut spec)?;
        crate::backup::note_paths(Some(&stored.spec), &mut spec);
        let changed =
            write(&with_proven_spec_marked(state, stored, &spec, self.system.now()), spec);
        settings::check(state, Some(stored), &changed)?;
        crate::network::fixed::check(state, &changed)?;
        state.check_route_conflicts(changed.id, &changed.spec).map_err(Error::from_check)?;
        // `secret update` also changes the spec of a job, but only this path starts a new run.
        let job_status = stored.updated_job(&changed.spec, self.system.now());
        Ok(changed.with_run(job_status))
    }
}

/// Gives the update of a single service the stored rules, which most clients do not know.
fn keep_rules(stored: &ServiceSpec, spec: &mut ServiceSpec) -> Result<(), Error> {
    let old = &stored.task;
    // `docker stack deploy` sends the paths of the laptop as bind mounts.
    let mut paths = old.container.mounts.iter().filter(|mount| old.is_project_path(mount));
    let replaced = paths.find(|mount| {
        !spec.task.rules().sends_paths()
            && spec
                .task
                .container
                .mount_at(&mount.target)
                .is_some_and(|new| new.kind == MountKind::Bind)
    });
    if let Some(mount) = replaced {
        return Err(Error::Precondition(format!(
            "service {} has the rules compose, and a bind mount would replace its volume {}: \
             deploy its stack with `swarmctl deploy`",
            stored.name, mount.source
        )));
    }
    if spec.task.compose != old.compose {
        Arc::make_mut(&mut spec.task).compose.clone_from(&old.compose);
    }
    Ok(())
}

/// Users expect variables and backups to last, but in a stack only the files do. Docker's CLI
/// deploys with updates like this one, and leaves no record of the stack.
fn files_warning(state: &State, old: &ServiceSpec, new: &ServiceSpec) -> Option<String> {
    let stack = state.stack_by_name(old.labels.get(types::stack::STACK_LABEL)?)?;
    let key = if old.labels.get(BACKUP) != new.labels.get(BACKUP) {
        format!("the label {BACKUP}")
    } else if old.task.container.env != new.task.container.env {
        "the variables".to_owned()
    } else {
        return None;
    };
    Some(format!("the next deployment of stack {} takes {key} from its files", stack.name))
}

/// Describes the effect on a canary or blue-green deployment in progress. Scaling has none.
pub(crate) fn trial_warning(stored: &Service, changed: &Service) -> Option<String> {
    let old = stored.open_trial()?;
    let effect = match changed.open_trial() {
        Some(new) if new.withdrawn_version != old.withdrawn_version => {
            "this change stops its new tasks, and begins again at step 1"
        }
        Some(_) if changed.spec == stored.spec => "it continues unchanged",
        Some(_) => return None,
        None => "this change ends it",
    };
    let position = stored.trial_position()?;
    Some(format!("a release of service {} is in progress ({position}): {effect}", stored.spec.name))
}

/// Returns the stored service before an update to `new`. If its deployment has no result yet, but a
/// running task shows that its spec works, that spec is marked as working, so that it becomes the
/// fallback of `new`.
fn with_proven_spec_marked(
    state: &State,
    stored: &Service,
    new: &ServiceSpec,
    now: Timestamp,
) -> Service {
    let rollout = stored.rollout();
    let task_spec = &stored.spec.task;
    let is_job = stored.job_status.is_some();
    // How long a task must have run to show that the stored spec works; `None` if no time suffices.
    let required_run_time = match stored.fallback() {
        // Only a dependency has made the deployment fail.
        None if rollout.stage == Stage::Blocked && !is_job => Some(Duration::ZERO),
        _ if rollout.outcome != Outcome::Unfinished || is_job => None,
        // There is no fallback, so there is no better spec to return to.
        None => Some(Duration::ZERO),
        // Only the result of its trial can show that the spec works.
        Some(_) if stored.trial.is_some() => None,
        // The stored spec has passed its trial, and `new` differs only in ways that need none, such
        // as the placement. The trial must not be repeated.
        Some(_) if !stored.spec.update_steps().is_empty() && stored.spec.is_same_release(new) => {
            Some(Duration::ZERO)
        }
        // The stored spec only adds newer secrets or a restart to the fallback. If `new` fails,
        // its rollback should not bring the old secrets back.
        Some(fallback)
            if fallback.task.is_only_behind(task_spec) && fallback.needs_other_tasks(new) =>
        {
            Some(stored.spec.update_config.monitor)
        }
        Some(_) => None,
    };
    // Without a fallback, a task that only lacks newer secrets or a restart also proves the spec.
    let runs_spec = |task: &Task| {
        task.spec == *task_spec
            || (stored.fallback().is_none() && task.spec.is_only_behind(task_spec))
    };
    let has_run_for = |duration: Duration| {
        state.tasks_of_service(stored.id).any(|task| {
            let has_run_long_enough =
                task.status.applied_at.unless_ahead(now).plus(duration) <= now;
            task.is_healthy() && runs_spec(task) && has_run_long_enough
        })
    };
    let mut service = stored.clone();
    // Scaling to zero also ends the tasks, which are the only proof that the spec works.
    let scales_first_spec_to_zero = stored.fallback().is_none() && new.mode.replicas() == Some(0);
    if (stored.spec.needs_other_tasks(new) || scales_first_spec_to_zero)
        && required_run_time.is_some_and(has_run_for)
    {
        service.rollout = Some(Rollout { working: Working::Spec, ..rollout });
    }
    service
}

/// The warning if a rollback changes the number of replicas, which the history does not show.
pub(crate) fn scale_warning(present: &ServiceSpec, earlier: &ServiceSpec) -> Option<String> {
    match (present.mode, earlier.mode) {
        (Replicated { replicas: from }, Replicated { replicas: to }) if from != to => {
            Some(format!("the rollback also scales service {} from {from} to {to}", present.name))
        }
        _ => None,
    }
}

/// Fails if an update changes the name or the mode, as in Docker Swarm.
pub(crate) fn check_change(old: &ServiceSpec, new: &ServiceSpec) -> Result<(), Error> {
    if old.name != new.name {
        return Err(Error::Unsupported(format!(
            "renaming services is not supported: service {} cannot become {:?}",
            old.name, new.name
        )));
    }
    // The names of the modes are compared, so that the number of replicas can change.
    if old.mode.as_str() == new.mode.as_str() {
        return Ok(());
    }
    Err(Error::Unsupported(format!(
        "service mode change is not allowed: create a new service instead of {}",
        old.name
    )))
}
