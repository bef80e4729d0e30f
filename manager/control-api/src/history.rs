//! Records and shows the deployments of services, and checks whether a rollback can return to one.
//! A deployment is one change of what the tasks run. Deployments are numbered from 1.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::{Action, Earlier, Exposure, Object, ObjectId, State};
use transport::authorize::Caller;
use types::change_plan::ChangePlan;
use types::deployment::{Deployment, DeploymentView, Moment, Outcome};
use types::image::{ImageName, Reference};
use types::image_copies::Holders;
use types::network::PublishedPort;
use types::route::{Route, differ_only_in_protections};
use types::secret::ContentId;
use types::{Node, Service, ServiceSpec, Timestamp};

use crate::{ControlApi, Error};

/// A deployment with its stored result.
pub(crate) struct HistoryEntry {
    pub(crate) deployment: Deployment,
    pub(crate) outcome: Outcome,
    /// Whether it has failed because a user has rolled it back.
    pub(crate) is_rejected: bool,
}

/// The earlier deployments of a service or stack, and then the present one.
pub(crate) fn entries(earlier: &[Earlier], present: HistoryEntry) -> Vec<HistoryEntry> {
    let successors =
        earlier.iter().skip(1).map(|next| &next.deployment).chain([&present.deployment]);
    let entry = |(old, next): (&Earlier, &Deployment)| HistoryEntry {
        deployment: old.deployment.clone(),
        outcome: old.outcome,
        // The history can have gaps, and a rollback only rejects its direct predecessor.
        is_rejected: next.rejects && next.number == old.deployment.number + 1,
    };
    let mut entries: Vec<_> = earlier.iter().zip(successors).map(entry).collect();
    entries.push(present);
    for index in 0..entries.len() {
        let restores = entries[index].deployment.restores;
        if let Some(restored) = entries.iter().find(|old| Some(old.deployment.number) == restores) {
            entries[index].deployment.commit = restored.deployment.commit.clone();
        }
    }
    entries
}

pub(crate) fn service_entries(state: &State, service: &Service) -> Vec<HistoryEntry> {
    let present = HistoryEntry {
        deployment: service.present_deployment(),
        outcome: service.rollout().outcome,
        is_rejected: false,
    };
    entries(state.history(ObjectId::Service(service.id)), present)
}

impl ControlApi {
    /// Records the user and the time in each deployment of a service that these actions begin.
    pub(crate) fn record_deployments(&self, state: &State, actions: &mut [Action], now: Timestamp) {
        for action in actions {
            let (Action::Create(Object::Service(service))
            | Action::Update(Object::Service(service))) = action
            else {
                continue;
            };
            let begun = service.deployment.clone().unwrap_or_default();
            let stored = state.service(service.id);
            let is_unchanged = stored.is_some_and(|stored| stored.deployment == service.deployment);
            // The time is already set if the service is deployed as part of a stack.
            if begun.created_at.is_set() || is_unchanged {
                continue;
            }
            let changed = Arc::make_mut(service);
            // Without a stored rollout, `rollout()` derives one, which is stored from now on.
            changed.rollout = Some(changed.rollout());
            changed.deployment = Some(Deployment {
                restores: begun.restores,
                replaced: begun.replaced,
                rejects: begun.rejects,
                // A new service has no deployment yet, so its number is 0.
                ..self.new_deployment(begun.number.max(1), state.moment(now))
            });
        }
    }

    /// A deployment by the user of this request.
    pub(crate) fn new_deployment(&self, number: u64, now: Moment) -> Deployment {
        let user = self.author.as_ref().map(|author| author.user.clone());
        Deployment {
            number,
            created_at: now.time,
            created_index: now.version.index,
            user: user.unwrap_or_default(),
            commit: self.commit.clone(),
            source: self.source.clone(),
            ..Deployment::default()
        }
    }

    /// A deployment for users, whose `trial` the caller fills in. The name of the user belongs to
    /// the audit log, so it is empty for callers that may not read that.
    pub(crate) fn deployment_view(
        &self,
        stack: Option<&str>,
        entry: &HistoryEntry,
        changes: ChangePlan,
    ) -> DeploymentView {
        let deployment = &entry.deployment;
        let reads_audit_log = matches!(self.caller, Caller::Local | Caller::Operator);
        DeploymentView {
            number: deployment.number,
            created_at: deployment.created_at,
            user: if reads_audit_log { deployment.user.clone() } else { String::new() },
            // A rollback has the settings of an earlier deployment, but data of its own.
            restores: deployment.data.as_ref().map(|data| data.target).or(deployment.restores),
            is_automatic: deployment.is_automatic,
            outcome: entry.outcome,
            is_rejected: entry.is_rejected,
            changes: self.shown_changes(stack, changes),
            trial: String::new(),
            commit: deployment.commit.clone(),
            returns_data: deployment.data.is_some(),
            source: deployment.source.clone(),
        }
    }

    /// Fails if neither a running node nor the registry still has the pinned image of an earlier
    /// spec. Only a name with a digest is pinned, and its check needs a client for registries.
    pub(crate) async fn check_earlier_image(&self, spec: &ServiceSpec) -> Result<(), Error> {
        let Ok(ImageName::Reference(name)) = spec.task.container.image.value() else {
            return Ok(());
        };
        let Some(client) = self.registry.as_ref().filter(|_| name.digest().is_some()) else {
            return Ok(());
        };
        if check_holders(&self.state(), name).is_ok() {
            return Ok(());
        }
        let logins = self.store.state().logins(None, name).map_err(Error::Seal)?;
        // The box keeps the future of this function small.
        let reason = match Box::pin(self.query_registry(client, name, &logins)).await {
            Some(Ok(_)) => return Ok(()),
            Some(Err(error)) => error.to_string(),
            None => format!("the registry {} does not respond", name.domain()),
        };
        // A node may have reported the image in the meantime.
        let problem = match check_holders(&self.store.state(), name) {
            Ok(()) => return Ok(()),
            Err(hostnames) if hostnames.is_empty() => format!("no node has: {reason}"),
            Err(hostnames) => format!("only unavailable nodes have: {}", hostnames.join(", ")),
        };
        Err(Error::Precondition(format!(
            "the earlier deployment needs a version of image {} that {problem}",
            name.clone().without_digest()
        )))
    }
}

/// Succeeds if an available node has the image. The error has the hostnames of unavailable holders.
fn check_holders(state: &State, name: &Reference) -> Result<(), Vec<String>> {
    let holders = Holders::of(name, state.nodes().map(Arc::as_ref));
    if holders.available().next().is_some() {
        return Ok(());
    }
    Err(holders.nodes().map(Node::hostname).collect())
}

/// The service after a rollback to an earlier spec with this `exposure`, and warnings. Fails if the
/// rollback would replace the present tasks with tasks that cannot run.
pub(crate) fn rolled_back(
    state: &State,
    stored: &Service,
    earlier: &ServiceSpec,
    exposure: &Exposure,
    now: Timestamp,
) -> Result<(Service, Vec<String>), Error> {
    let had_backup = earlier.backup().is_some();
    let mut changed = state.rolled_back(stored, earlier, exposure, now);
    crate::deployer::release_earlier(state, stored, &mut changed.spec);
    let name = &stored.spec.name;
    // A rollback to a spec that has not passed its trial repeats that trial.
    if changed.open_trial().is_some() {
        crate::service::settings::check(state, Some(stored), &changed)?;
        crate::network::fixed::check(state, &changed)?;
    } else if stored.spec.needs_other_tasks(&changed.spec)
        && let Some(obstacle) = scheduler::rollback_obstacle(state, stored, &changed.spec)
    {
        return Err(Error::Precondition(format!(
            "cannot roll back service {name}, because its earlier tasks could not run: {obstacle}"
        )));
    }
    let restored_secrets = &changed.spec.task.container.secrets;
    let older_secrets = stored.spec.task.container.secrets.iter().filter_map(|present| {
        restored_secrets.iter().find(|secret| {
            secret.secret_id == present.secret_id && secret.version < present.version
        })
    });
    let mut warnings: Vec<String> = older_secrets
        .map(|secret| {
            format!(
                "the rollback returns service {name} to version {} of secret {}",
                secret.version, secret.secret_name
            )
        })
        .collect();
    if !had_backup && changed.spec.backup().is_some() {
        warnings.push(format!("service {name} keeps its backups, which a rollback does not end"));
    }
    if changed.open_trial().is_some() && changed.deployment != stored.deployment {
        warnings.push(format!(
            "this version of service {name} has not passed its trial, which begins again"
        ));
    }
    Ok((changed, warnings))
}

/// Tells where a rollback admits fewer visitors with this `exposure` than the `earlier` spec did.
pub(crate) fn kept_protections(earlier: &ServiceSpec, exposure: &Exposure) -> Vec<String> {
    let kept = &exposure.routes;
    let own = earlier.routes();
    let is_stricter = |route: &&Route| {
        route.refuses_visitors() && {
            let was = own.iter().find(|old| old.has_name_of(route));
            was.is_none_or(|old| {
                let as_before =
                    Route { is_in_maintenance: old.is_in_maintenance, ..Route::clone(route) };
                as_before != *old || (route.is_in_maintenance && !old.is_in_maintenance)
            })
        }
    };
    let stricter = kept.iter().filter(is_stricter).map(|route| {
        format!(
            "route {} keeps its protection ({}), because a rollback opens nothing: to open it, \
             deploy the files of the restored release with other options for the route",
            route.name(),
            route.protection().join(", ")
        )
    });
    let dropped = own.iter().filter(|old| {
        !kept.iter().chain(&exposure.removed_routes).any(|route| route.has_name_of(old))
    });
    let omitted = dropped.map(|route| {
        format!(
            "route {} does not return, because another service protects it now: remove the route \
             there, and deploy it again",
            route.name()
        )
    });
    let closed = exposure.closed_routes.iter().map(|route| {
        format!(
            "route {} gets its earlier protection again ({}), and refuses all other visitors: to \
             open it, deploy the files of the restored release without that protection",
            route.name(),
            route.protection().join(", ")
        )
    });
    stricter.chain(omitted).chain(closed).chain(kept_removals(earlier, exposure)).collect()
}

/// Names the routes and ports of the `earlier` spec that stay removed or bound to an address.
fn kept_removals(earlier: &ServiceSpec, exposure: &Exposure) -> Vec<String> {
    const REASON: &str = "because a rollback opens nothing: to open it, deploy it again";
    let service = &earlier.name;
    let port_name = |port: &PublishedPort| {
        let number = if port.published_port == 0 { port.target_port } else { port.published_port };
        format!("port {number}/{} of service {service}", port.protocol)
    };
    let routes = exposure.removed_routes.iter().map(|route| {
        format!(
            "route {} stays removed, {REASON}, or run `swarmctl service update --route-add \
             '{route}' {service}`",
            route.name()
        )
    });
    let ports = exposure.removed_ports.iter();
    let bound = exposure.ports.iter().filter(|port| !earlier.endpoint.ports.contains(port));
    routes
        .chain(ports.map(|port| format!("{} stays closed, {REASON}", port_name(port))))
        .chain(bound.map(|port| format!("{} keeps its address, {REASON}", port_name(port))))
        .collect()
}

/// Whether two specs only differ in the protections and the maintenance of their routes, which are
/// no part of a release.
pub(crate) fn is_same_but_for_protections(earlier: &ServiceSpec, later: &ServiceSpec) -> bool {
    let without_routes = |spec: &ServiceSpec| {
        let mut rest = spec.clone();
        rest.set_routes(&[]);
        rest
    };
    differ_only_in_protections(&earlier.routes(), &later.routes())
        && without_routes(earlier) == without_routes(later)
}

/// The earlier deployment with this number. `present` is the number of the present deployment.
pub(crate) fn find_earlier(
    history: &[Earlier],
    present: u64,
    number: u64,
) -> Result<&Earlier, Error> {
    if let Some(earlier) = history.iter().find(|earlier| earlier.deployment.number == number) {
        return Ok(earlier);
    }
    let problem = if number == present { "is the present one" } else { "is not in the history" };
    let numbers: Vec<String> =
        history.iter().map(|earlier| earlier.deployment.number.to_string()).collect();
    let hint = if numbers.is_empty() {
        "there is no earlier one".to_owned()
    } else {
        format!("earlier ones are {}", numbers.join(", "))
    };
    Err(Error::Precondition(format!("deployment {number} {problem}: {hint}")))
}

/// The error for an earlier deployment whose settings the history does not have.
pub(crate) fn too_large_error(earlier: &Earlier) -> Error {
    Error::Precondition(format!(
        "deployment {} was too large to keep, or was removed with its stack: deploy its settings \
         again; `swarmctl volume trash` lists the volumes that were removed",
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
            // A secret without stored versions gets its content from a driver.
            Some(versions) if versions.is_empty() => {}
            Some(versions) if versions.iter().any(|kept| kept.number == used.version) => {}
            Some(_) => gone.push(format!("version {} of {name}", used.version)),
        }
    }
    for name in BTreeSet::from_iter(spec.routes().into_iter().filter_map(|route| route.auth)) {
        if state.secret_by_name(&name).is_none() {
            gone.push(format!("secret {name}"));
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
        "the earlier deployment needs objects that were removed since: {}; deploy its settings \
         again instead",
        gone.join(", ")
    )))
}
