//! Dependencies of services: their validation, and restarts after an update.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::{Kind, State};
use types::dependency::{Dependency, DependencyCondition};
use types::task::RestartCondition;
use types::{Service, ServiceSpec};

use crate::{Error, Invalid, key};

/// The field of the dependencies, for error messages.
const FIELD: &str = "DependsOn";

/// Checks that the required dependencies of a service exist, except for those in `exempt`.
pub(crate) fn check_existence(
    state: &State,
    spec: &ServiceSpec,
    exempt: &[Dependency],
) -> Result<(), Error> {
    let required = spec
        .depends_on
        .iter()
        .filter(|dependency| dependency.required && !exempt.contains(dependency));
    let mut names = required.map(|dependency| &dependency.service);
    let missing = names.find(|name| **name != spec.name && state.service_by_name(name).is_none());
    missing.map_or(Ok(()), |name| Err(key::not_found(Kind::Service, name)))
}

/// Checks the dependencies of a service. A new one must exist unless it is optional. Each must be
/// able to meet its condition, and must not lead back to the service.
pub(crate) fn check(state: &State, spec: &ServiceSpec) -> Result<(), Error> {
    // A service can still be scaled and repaired after a user has removed its dependency.
    let stored =
        state.service_by_name(&spec.name).map(|service| service.spec.depends_on.as_slice());
    check_existence(state, spec, stored.unwrap_or_default())?;
    for dependency in &spec.depends_on {
        let name = &dependency.service;
        // `check_cycle` reports a service that depends on itself.
        if *name == spec.name {
            continue;
        }
        let Some(needed) = state.service_by_name(name) else { continue };
        let problem = match dependency.condition {
            DependencyCondition::Healthy if dependency.required && disables_healthcheck(needed) => {
                "has no health check: add one, or wait until the service has started"
            }
            DependencyCondition::Completed if is_endless(needed) => {
                "never completes: make it a job, or use another restart condition than \"any\""
            }
            _ => continue,
        };
        return Err(Invalid::new(FIELD, format!("service {name} {problem}")).into());
    }
    // The new spec takes the place of the stored one with its name.
    check_cycle(&spec.name, |name| {
        let current = if name == spec.name { spec } else { &state.service_by_name(name)?.spec };
        Some(current.depends_on.as_slice())
    })
}

/// Checks that the service `name` does not depend on itself, directly or indirectly.
pub(crate) fn check_cycle<'s>(
    name: &str,
    dependencies_of: impl Fn(&str) -> Option<&'s [Dependency]>,
) -> Result<(), Error> {
    // A depth-first search. Each service is visited once, so that other cycles cannot trap it.
    let mut seen = BTreeSet::new();
    let mut paths = vec![vec![name.to_owned()]];
    while let Some(path) = paths.pop() {
        let last = path.last().expect("every path starts with the service");
        for next in dependencies_of(last).into_iter().flatten() {
            let mut extended = path.clone();
            extended.push(next.service.clone());
            if next.service == name {
                let problem = format!("the service waits for itself: {}", extended.join(" → "));
                return Err(Invalid::new(FIELD, problem).into());
            }
            if seen.insert(&next.service) {
                paths.push(extended);
            }
        }
    }
    Ok(())
}

fn disables_healthcheck(service: &Service) -> bool {
    let check = service.spec.task.container.healthcheck.as_ref();
    check.is_some_and(|check| check.test.first().is_some_and(|word| word == "NONE"))
}

fn is_endless(service: &Service) -> bool {
    let condition = service.spec.task.restart_policy.condition;
    !service.spec.mode.is_job() && condition == RestartCondition::Any
}

/// The services that restart after an update of the service `updated`, directly or through other
/// dependencies, each with its restart applied.
pub(crate) fn restarted_dependents(state: &State, updated: &str) -> impl Iterator<Item = Service> {
    let mut found: Vec<&Arc<Service>> = vec![];
    let mut pending = vec![updated];
    while let Some(name) = pending.pop() {
        let restarts_with_it = |dependent: &&Arc<Service>| {
            let mut dependencies = dependent.spec.depends_on.iter();
            dependencies.any(|dependency| dependency.restart && dependency.service == name)
        };
        for service in state.dependents(name).filter(restarts_with_it) {
            if !found.iter().any(|known| known.id == service.id) {
                found.push(service);
                pending.push(&service.spec.name);
            }
        }
    }
    found.into_iter().map(|service| service.restarted())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, service_named};

    /// A spec that depends on the services `on`. A `!` after a name sets the option `restart`.
    fn depending(name: &str, on: &[&str]) -> ServiceSpec {
        let dependency = |name: &&str| Dependency {
            service: name.trim_end_matches('!').to_owned(),
            restart: name.ends_with('!'),
            ..Dependency::default()
        };
        ServiceSpec { depends_on: on.iter().map(dependency).collect(), ..service_named(name) }
    }

    async fn update(fixture: &Fixture, new_spec: ServiceSpec) -> Result<(), Error> {
        let stored = fixture.api.get_service(&new_spec.name).unwrap().service;
        let update = crate::UpdateService::to(stored.id, stored.meta.version, new_spec);
        fixture.api.update_service(update).await.map(drop)
    }

    #[tokio::test]
    async fn unknown_endless_and_circular_dependencies_are_rejected() {
        let fixture = Fixture::single_manager().await;
        let api = &fixture.api;
        for (name, on) in [("db", vec![]), ("api", vec!["db"]), ("web", vec!["api"])] {
            api.create_service(depending(name, &on)).await.unwrap();
        }
        let mut endless = depending("job", &["db"]);
        endless.depends_on[0].condition = DependencyCondition::Completed;
        for (spec, expected) in [
            (depending("new", &["cache"]), "service cache not found"),
            (depending("new", &["new"]), "waits for itself: new → new"),
            (endless, "service db never completes"),
        ] {
            let error = api.create_service(spec).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let error = update(&fixture, depending("db", &["web"])).await.unwrap_err().to_string();
        assert!(error.contains("db → web → api → db"), "{error}");

        let mut optional = depending("new", &["cache"]);
        optional.depends_on[0].required = false;
        api.create_service(optional).await.expect("only a required dependency must exist");

        api.remove_service("db").await.unwrap();
        update(&fixture, depending("api", &["db"])).await.expect("the dependency is not new");
        update(&fixture, depending("web", &["db"])).await.unwrap_err();
    }

    #[tokio::test]
    async fn updates_restart_dependent_services_that_request_it() {
        let fixture = Fixture::single_manager().await;
        let api = &fixture.api;
        for (name, on) in
            [("db", vec![]), ("api", vec!["db!"]), ("web", vec!["api!"]), ("other", vec!["db"])]
        {
            api.create_service(depending(name, &on)).await.unwrap();
        }
        let mut db = service_named("db");
        db.labels.insert("a".into(), "b".into());
        update(&fixture, db.clone()).await.unwrap();
        let restart_count =
            |name: &str| api.get_service(name).unwrap().service.spec.task.force_update;
        let restart_counts = || ["db", "api", "web", "other"].map(restart_count);
        assert_eq!(restart_counts(), [0; 4], "a new label replaces no task, so nothing restarts");
        Arc::make_mut(&mut db.task).container.env = vec!["A=1".into()];
        update(&fixture, db).await.unwrap();
        assert_eq!(restart_counts(), [0, 1, 1, 0], "only `api` and `web` request restarts");
    }
}
