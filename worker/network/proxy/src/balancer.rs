//! Selects a task of a service for each request.
//!
//! A request goes to the less busy of two random tasks, or with affinity to the task that the hash
//! of the client's address selects. Only the tasks with the best rank take part. The rank avoids,
//! in this order: lost tasks (gossip cannot reach their node), the side of a trial that was not
//! chosen in the [`Decision`], silent tasks (they recently left packets unanswered), and nodes on
//! which the request has failed.

use std::collections::HashMap;
use std::sync::Arc;

use proxy_client::{Route, RoutedService};

use crate::hash::mix;
use crate::task::Task;
use crate::trial::{Decision, PerSide, Side};

pub(crate) struct Balancer {
    /// The service, without its routes.
    pub(crate) spec: RoutedService,
    sides: PerSide<Vec<Arc<Task>>>,
    /// The routes for which tasks have their own port or protocol, by the ID of the task.
    route_overrides: HashMap<String, Vec<Route>>,
}

impl Balancer {
    /// Returns `previous` if nothing has changed. Otherwise, tasks that stay keep their state.
    pub(crate) fn new(spec: RoutedService, previous: Option<&Arc<Self>>) -> Arc<Self> {
        if let Some(unchanged) = previous.filter(|previous| previous.spec == spec) {
            return Arc::clone(unchanged);
        }
        let previous_tasks: HashMap<_, _> = previous
            .into_iter()
            .flat_map(|previous| previous.tasks())
            .map(|task| ((&task.id, u32::from(task.address)), task))
            .collect();
        let mut sides = PerSide { stable: Vec::new(), candidate: Vec::new() };
        for backend in &spec.tasks {
            let task = match previous_tasks.get(&(&backend.task, backend.address)) {
                Some(task) => Arc::clone(task),
                None => Arc::new(Task::new(backend)),
            };
            let is_candidate = backend.is_candidate && spec.trial.is_some();
            let side = if is_candidate { &mut sides.candidate } else { &mut sides.stable };
            side.push(task);
        }
        let overriding = spec.tasks.iter().filter(|backend| !backend.other_routes.is_empty());
        let overrides =
            overriding.map(|backend| (backend.task.clone(), backend.other_routes.clone()));
        Arc::new(Self { route_overrides: overrides.collect(), spec, sides })
    }

    /// A route with the port and protocol that this task has for it.
    pub(crate) fn route_for<'r>(&'r self, task: &Task, route: &'r Route) -> &'r Route {
        let mut overrides = self.route_overrides.get(&task.id).into_iter().flatten();
        overrides.find(|own| own.host == route.host && own.path == route.path).unwrap_or(route)
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.sides.stable.iter().chain(&self.sides.candidate)
    }

    pub(crate) fn task_count(&self, decision: Decision) -> usize {
        decision.sides().map(|side| self.sides.get(side).len()).sum()
    }

    /// Returns the task with which a client has an authenticated connection (NTLM or Negotiate),
    /// and its side. `None` if that task may not serve this request.
    pub(crate) fn select_login_task(
        &self,
        decision: Decision,
        login_task: &Arc<Task>,
    ) -> Option<(Arc<Task>, Side)> {
        let is_candidate = self.sides.candidate.iter().any(|task| Arc::ptr_eq(task, login_task));
        let side = if is_candidate { Side::Candidate } else { Side::Stable };
        let may_serve = side == decision.side() || decision.falls_back;
        (may_serve && !login_task.is_lost()).then(|| (Arc::clone(login_task), side))
    }

    /// Selects a task that has not `failed`. `selector` is the hash of the client's address if the
    /// service has affinity, and otherwise random.
    pub(crate) fn select(
        &self,
        decision: Decision,
        selector: u64,
        failed: &[Arc<Task>],
    ) -> Option<(Arc<Task>, Side)> {
        let preferred = decision.side();
        // The common case needs no ranking: a first attempt that draws two healthy tasks.
        if failed.is_empty()
            && !self.spec.hashes_source
            && let Some(pair) = two_of(self.sides.get(preferred).as_slice(), selector)
            && pair.iter().all(|task| !task.is_lost() && !task.is_silent())
        {
            return Some((Arc::clone(less_busy(pair)), preferred));
        }
        // Tuples are compared in order, and `false` comes first, so the lowest rank is the best.
        let rank_of = |task: &Task, side: Side| {
            let has_node_failed = failed.iter().any(|tried| tried.node == task.node);
            (task.is_lost(), side != preferred, task.is_silent(), has_node_failed, side)
        };
        let ranked: Vec<_> = decision
            .sides()
            .flat_map(|side| self.sides.get(side).iter().map(move |task| (task, side)))
            .filter(|(task, _)| !failed.iter().any(|tried| Arc::ptr_eq(tried, task)))
            .map(|(task, side)| (rank_of(task, side), task))
            .collect();
        let best = ranked.iter().map(|&(rank, _)| rank).min()?;
        let (.., best_side) = best;
        let tasks = ranked.into_iter().filter_map(|(rank, task)| (rank == best).then_some(task));
        let task = if self.spec.hashes_source {
            // Rendezvous hashing: a task that comes or goes moves only its own clients.
            tasks.max_by_key(|task| mix(task.hash ^ selector))?
        } else {
            let best_tasks: Vec<_> = tasks.collect();
            less_busy(two_of(&best_tasks, selector)?.map(|task| *task))
        };
        Some((Arc::clone(task), best_side))
    }
}

/// Two different elements, or the only one twice; `None` without any. The low 32 bits of `random`
/// select the first, and the high ones its distance to the second.
fn two_of<T>(all: &[T], random: u64) -> Option<[&T; 2]> {
    let first = (random as u32 as usize).checked_rem(all.len())?;
    let distance = 1 + (random >> 32) as usize % (all.len() - 1).max(1);
    Some([&all[first], &all[(first + distance) % all.len()]])
}

fn less_busy([first, second]: [&Arc<Task>; 2]) -> &Arc<Task> {
    std::cmp::min_by_key(first, second, |task| task.open_requests())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(tasks: u32, hashes_source: bool) -> Arc<Balancer> {
        let tasks = (0..tasks)
            .map(|number| proxy_client::Backend { task: number.to_string(), ..Default::default() })
            .collect();
        Balancer::new(RoutedService { tasks, hashes_source, ..Default::default() }, None)
    }

    fn selections(balancer: &Balancer) -> impl Iterator<Item = String> {
        (0..1000).map(|seed| {
            let (task, _) = balancer.select(Decision::default(), mix(seed), &[]).unwrap();
            task.id.clone()
        })
    }

    #[test]
    fn busiest_task_is_avoided() {
        let hashes_source = false;
        let balancer = balancer(3, hashes_source);
        let _open_request = crate::task::Load::new(&balancer.sides.stable[1]);
        assert!(selections(&balancer).all(|task| task != "1"));
    }

    #[test]
    fn new_task_takes_only_its_share_of_sources() {
        let hashes_source = true;
        let before = balancer(3, hashes_source);
        let after = balancer(4, hashes_source);
        let moved: Vec<_> =
            selections(&before).zip(selections(&after)).filter(|(old, new)| old != new).collect();
        assert!((200..300).contains(&moved.len()), "about a quarter of 1000 clients move");
        assert!(moved.iter().all(|(_, new)| new == "3"));
    }
}
