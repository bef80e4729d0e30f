//! Stops the tasks of removed services, those of one stack in the reverse order of `depends_on`.
//!
//! ```text
//! db and worker are removed    the task of worker gets its signal, and that of db keeps running
//! the task of worker ends      the task of db gets its signal
//! ```
//!
//! The store no longer has these services, so only the leader that has seen their removal knows their
//! dependencies. A new leader stops the remaining tasks at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store::State;
use types::stack::STACK_LABEL;
use types::{Service, ServiceId, TaskState, Timestamp};

use crate::service_plan::{ServicePlan, set_desired};

/// Docker's `stack rm` removes the services one by one, in the order of their names. A service that
/// others still depend on therefore waits this long after each removal in its stack for the next one.
const NEXT_REMOVAL_WAIT: Duration = Duration::from_secs(2);

/// The removed services of each stack, until none of them has a task.
#[derive(Debug, Default)]
pub(crate) struct Removals(BTreeMap<String, Removed>);

#[derive(Debug, Default)]
struct Removed {
    services: Vec<Arc<Service>>,
    /// The time of the first plan after the latest removal. `None` until that plan.
    changed_at: Option<Timestamp>,
}

impl Removals {
    pub(crate) fn note(&mut self, service: &Arc<Service>) {
        if let Some(stack) = service.spec.labels.get(STACK_LABEL) {
            let removed = self.0.entry(stack.clone()).or_default();
            removed.services.push(Arc::clone(service));
            removed.changed_at = None;
        }
    }

    /// Dates the new removals, and forgets the finished ones.
    pub(crate) fn update(&mut self, state: &State, now: Timestamp) {
        self.0.retain(|_, removed| {
            removed.changed_at = Some(removed.changed_at.filter(|at| *at <= now).unwrap_or(now));
            removed.services.iter().any(|service| state.tasks_count_of(service.id) > 0)
        });
    }

    /// Plans the tasks of a removed service. Those of local containers have no service, and stay.
    pub(crate) fn plan(
        &self,
        state: &State,
        id: ServiceId,
        now: Timestamp,
        plan: &mut ServicePlan<'_>,
    ) {
        let tasks = state.tasks_of_service(id);
        let open = tasks.filter(|task| task.desired_state < TaskState::Remove && !task.is_local());
        let is_needed = self.is_needed(state, id, now, plan);
        for task in open {
            if is_needed && scheduler::is_at_work(state, task) {
                plan.awaits_task = true;
            } else {
                plan.add(vec![set_desired(task, TaskState::Remove)]);
            }
        }
    }

    /// Whether a task that depends on the service is stopping, or may be about to.
    fn is_needed(
        &self,
        state: &State,
        id: ServiceId,
        now: Timestamp,
        plan: &mut ServicePlan<'_>,
    ) -> bool {
        let found = self.0.iter().find_map(|(stack, removed)| {
            Some((stack, removed, removed.services.iter().find(|service| service.id == id)?))
        });
        let Some((stack, removed, service)) = found else { return false };
        let last_removal_at = removed.changed_at.unwrap_or(now).plus(NEXT_REMOVAL_WAIT);
        let mut candidates = Vec::from_iter(removed.services.iter().map(Arc::as_ref));
        if now < last_removal_at {
            candidates.extend(state.services_of_stack(stack).map(Arc::as_ref));
        }
        let is_at_work = |other: &Service| {
            state.tasks_of_service(other.id).any(|task| scheduler::is_at_work(state, task))
        };
        // Services from different deployments can depend on each other, and must not wait forever.
        let is_mutual = |other: &Service| dependents(other, &candidates).contains(&id);
        let waiting = dependents(service, &candidates);
        let is_needed = candidates
            .iter()
            .any(|other| waiting.contains(&other.id) && is_at_work(other) && !is_mutual(other));
        if is_needed && now < last_removal_at {
            plan.wake(last_removal_at);
        }
        is_needed
    }
}

/// Those of the `candidates` that depend on a service, directly or through each other.
fn dependents(service: &Service, candidates: &[&Service]) -> BTreeSet<ServiceId> {
    let mut found = BTreeSet::new();
    let mut names = vec![&service.spec.name];
    while let Some(name) = names.pop() {
        for other in candidates {
            let mut needs = other.spec.depends_on.iter();
            if needs.any(|needed| needed.service.eq_ignore_ascii_case(name))
                && found.insert(other.id)
            {
                names.push(&other.spec.name);
            }
        }
    }
    found
}
