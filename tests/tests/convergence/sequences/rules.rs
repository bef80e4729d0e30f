//! The rules for a sequence. They only use its commands, what `inspect`, `ps` and `history` show,
//! and the answers that visitors would get. Versions are the tags of images, and later ones have
//! higher numbers. A visitor is a client of a route, and a task serves if it answers visitors. In a
//! trial, a new version (the candidate) gets a growing share of the requests, step by step.

mod visitors;

use std::collections::{BTreeMap, BTreeSet};

use manager::control_api::ControlApi;
use store::State;
use swarm_tests::scenario::{Behavior, World};
use types::deployment::{DeploymentView, Outcome};
use types::update::{FailureAction, UpdateState};
use types::{Service, ServiceId, ServiceSpec, TaskSpec};

use self::visitors::{Visitors, check_stops, check_writers};
use super::Violation;
use super::command::{Command, Target};

pub(super) const STACK: &str = "s";
pub(super) const SECOND_HOST: &str = "admin.example";

#[derive(Default)]
pub(super) struct Rules {
    /// The state at the previous check.
    last: State,
    services: BTreeMap<ServiceId, Observations>,
    /// The results of replaced deployments of the stack.
    stack_results: Results,
    /// Whether nodes have lost their label, which can fail any task.
    has_relabeled: bool,
}

/// The observations of one service.
#[derive(Default)]
struct Observations {
    /// The versions that received all requests at some time while they were the current or previous
    /// spec. A candidate only counts with a share of 100 %.
    worked: BTreeSet<u64>,
    /// Versions that may have served, but to which no rollback has to return: faulty ones that were
    /// rolled back, and any that a rollback has given up for a version that never worked.
    rejected: BTreeSet<u64>,
    /// Whether any task served at the previous check.
    is_up: bool,
    /// The versions that were in a trial.
    tried: BTreeSet<u64>,
    /// The versions with steps that were rolled out, after a trial or before they got the steps.
    passed: BTreeSet<u64>,
    /// The slots that have served since they were added, or since their node has returned.
    served: BTreeSet<visitors::SlotName>,
    /// The last good version that served all visitors. A rollback resets it to 0, for no limit.
    oldest_allowed: u64,
    /// Whether its present version has arrived with a rollback.
    has_returned: bool,
    /// Whether the second route was removed during a deployment, so a rollback must not restore it.
    is_route_removed: bool,
    /// The version of a secret rotated during a deployment, or 0. No rollback may go below it.
    oldest_secret: u64,
    /// The deployments by their number.
    deployments: BTreeMap<u64, Deployment>,
    results: Results,
}

struct Deployment {
    version: u64,
    /// Whether it had to run tasks. If not, its success does not show that its version works.
    has_tasks: bool,
}

fn ensure(
    holds: bool,
    rule: &'static str,
    problem: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err((rule, problem())) }
}

pub(super) fn target_of(service: &Service) -> Option<Target> {
    match service.spec.name.as_str() {
        "s_web" => Some(Target::Web),
        "s_db" | "s_pg" => Some(Target::Database),
        _ => None,
    }
}

fn version(spec: &TaskSpec) -> u64 {
    spec.container.image.trim_start_matches("app:").parse().unwrap()
}

/// The version of the secret that a task uses; the maximum if it uses none.
fn secret_version(spec: &TaskSpec) -> u64 {
    spec.container.secrets.first().map_or(u64::MAX, |secret| secret.version)
}

/// Whether its tasks keep running and answer. The first variable lists their simulated faults.
fn is_good(spec: &TaskSpec) -> bool {
    let faults = ["crash", "fail", "hang", "port@1"];
    !faults.iter().any(|fault| spec.container.env[0].contains(fault))
}

fn has_second_route(spec: &ServiceSpec) -> bool {
    spec.routes().iter().any(|route| route.host == SECOND_HOST)
}

fn update_state(service: &Service) -> Option<UpdateState> {
    service.update_status.as_ref().map(|status| status.state)
}

/// Whether the status shows the update to another version.
fn is_deploying(service: &Service) -> bool {
    let previous = service.previous_spec.as_ref();
    matches!(update_state(service), Some(UpdateState::Updating | UpdateState::Paused))
        && previous.is_some_and(|previous| version(&previous.task) < version(&service.spec.task))
}

/// Whether its secret is part of the deployment, and is rolled back with it.
fn deploys_secret(service: &Service) -> bool {
    let previous = service.previous_spec.as_ref();
    previous.is_some_and(|old| secret_version(&old.task) < secret_version(&service.spec.task))
}

impl Rules {
    /// Checks what the leader or the workers have just done.
    pub(super) fn watch(&mut self, world: &World) -> Result<(), Violation> {
        let state = world.state();
        if state.version() == self.last.version() {
            return Ok(());
        }
        check_writers(world)?;
        for service in state.services().filter(|service| target_of(service).is_some()) {
            let seen = self.services.entry(service.id).or_default();
            if let Some(old) = self.last.service(service.id) {
                check_stops(world, &self.last, service, &seen.served)?;
                if old.spec != service.spec
                    && update_state(service) == Some(UpdateState::RollbackStarted)
                    && old.spec_version != service.spec_version
                {
                    seen.check_rollback(old, service)?;
                }
                seen.check_status(state, old, service, self.has_relabeled)?;
            }
            seen.check_kept_changes(service)?;
            seen.check_visitors(service, &Visitors::of(world, service))?;
        }
        self.last = state.clone();
        Ok(())
    }

    /// Checks the result of a command, and notes what it permits.
    pub(super) fn note(
        &mut self,
        command: Command,
        is_accepted: bool,
        before: &State,
        world: &World,
    ) -> Result<(), Violation> {
        let state = world.state();
        let is_unchanged = state.services().eq(before.services());
        ensure(is_accepted || is_unchanged, "a refused command changes nothing", || {
            format!("{command:?}")
        })?;
        self.has_relabeled |= matches!(command, Command::NodeLabel(_));
        let present = before.stack_by_name(STACK).and_then(|stack| stack.deployment.as_ref());
        let returns_to_success = present.is_some_and(|deployment| deployment.restores.is_none())
            && (self.stack_results.values()).any(|outcome| *outcome == Outcome::Succeeded);
        for service in state.services().filter(|service| target_of(service).is_some()) {
            let seen = self.services.entry(service.id).or_default();
            if let Some(old) =
                before.service(service.id).filter(|old| old.meta.version != service.meta.version)
            {
                if matches!(command, Command::StackRollback) && returns_to_success {
                    seen.check_rollback(old, service)?;
                }
                seen.note(command, old, service)?;
            }
            seen.note_deployment(service);
        }
        self.last = state.clone();
        Ok(())
    }

    pub(super) fn check_histories(
        &mut self,
        api: &ControlApi,
        state: &State,
    ) -> Result<(), Violation> {
        for service in state.services() {
            let Some(seen) = self.services.get_mut(&service.id) else { continue };
            let history = api.service_history(&service.spec.name).unwrap();
            check_results_stay(&history, &mut seen.results)?;
            for view in history.iter().filter(|view| view.outcome == Outcome::Succeeded) {
                let Deployment { version, has_tasks } = seen.deployments[&view.number];
                let has_served = seen.worked.contains(&version) || !has_tasks;
                ensure(has_served, "a deployment only succeeds if its version has served", || {
                    format!(
                        "deployment {} of {}, version {version}",
                        view.number, service.spec.name
                    )
                })?;
            }
        }
        let history = api.stack_history(STACK).unwrap_or_default();
        // A stack without objects begins again.
        self.stack_results
            .retain(|(number, _), _| history.last().is_some_and(|last| *number < last.number));
        check_results_stay(&history, &mut self.stack_results)
    }

    /// Checks that a rotated secret has reached all tasks, if all of them run a good version.
    pub(super) fn check_secrets(&self, world: &World) -> Result<(), Violation> {
        let state = world.state();
        let runs = |task: &types::Task| {
            task.status.state == types::TaskState::Running && is_good(&task.spec)
        };
        let is_at_rest = state.tasks().all(|task| !task.is_runnable() || runs(task));
        if !is_at_rest {
            return Ok(());
        }
        for task in state.tasks().filter(|task| task.is_runnable()) {
            let oldest = self.services.get(&task.service_id).map_or(0, |seen| seen.oldest_secret);
            ensure(secret_version(&task.spec) >= oldest, "a new secret reaches all tasks", || {
                task.name()
            })?;
        }
        Ok(())
    }

    /// Checks that each service fully runs one version from `oldest` on, and that its status and
    /// the history of the stack report success.
    pub(super) fn check_end(
        history: &[DeploymentView],
        world: &World,
        oldest: u64,
    ) -> Result<(), Violation> {
        const RULE: &str = "a good version can always be deployed";
        let state = world.state();
        for service in state.services() {
            let visitors = Visitors::of(world, service);
            // A global service has a task on each of the three nodes.
            let is_complete = visitors.sole_version.is_some_and(|version| version >= oldest)
                && service.spec.mode.replicas().unwrap_or(3) == visitors.slots.len() as u64;
            ensure(is_complete && !service.is_changing(), RULE, || {
                format!("{}: {visitors:?} {:?}", service.spec.name, service.update_status)
            })?;
        }
        let outcome = history.last().unwrap().outcome;
        ensure(outcome == Outcome::Succeeded, RULE, || format!("the history says {outcome:?}"))
    }
}

/// The results of deployments, by their number and time. The number alone is ambiguous: a stack
/// that is removed and deployed again between two checks starts with 1.
type Results = BTreeMap<(u64, types::Timestamp), Outcome>;

/// Checks that the outcome of a deployment never changes once a later one exists.
fn check_results_stay(history: &[DeploymentView], results: &mut Results) -> Result<(), Violation> {
    for view in history.iter().rev().skip(1) {
        let first = *results.entry((view.number, view.created_at)).or_insert(view.outcome);
        ensure(first == view.outcome, "results stay", || format!("{view:?} was {first:?}"))?;
    }
    Ok(())
}

impl Observations {
    fn note(&mut self, command: Command, old: &Service, new: &Service) -> Result<(), Violation> {
        let has_other_version = version(&old.spec.task) != version(&new.spec.task);
        // A first version whose tasks have all failed when it is replaced is no target of a rollback.
        if has_other_version
            && old.previous_spec.is_none()
            && !self.is_up
            && !is_good(&old.spec.task)
        {
            self.rejected.insert(version(&old.spec.task));
        }
        match command {
            // The command was for the other service, and this one only restarts as its dependent.
            Command::Rollback(target)
            | Command::RollbackTo(target, _)
            | Command::UpdateBack(target, _)
                if target_of(new) != Some(target) => {}
            Command::Rollback(_) => self.check_rollback(old, new)?,
            Command::RollbackTo(..) | Command::StackRollback | Command::UpdateBack(..) => {
                // These commands choose an earlier version explicitly, so old settings may return.
                self.is_route_removed = false;
                self.oldest_secret = 0;
                self.oldest_allowed = 0;
                self.has_returned = true;
            }
            Command::Deploy(..) | Command::DeployAgain | Command::RenameDatabase => {
                self.is_route_removed = false;
                self.oldest_allowed = self.oldest_allowed.min(version(&new.spec.task));
                if has_other_version {
                    let deployed = version(&new.spec.task);
                    self.has_returned =
                        deployed < version(&old.spec.task) || self.worked.contains(&deployed);
                }
            }
            Command::Route => {
                self.is_route_removed = is_deploying(old) && !has_second_route(&new.spec)
            }
            Command::RotateSecret
                if is_deploying(old)
                    && !self.worked.contains(&version(&old.spec.task))
                    && !deploys_secret(old) =>
            {
                self.oldest_secret = secret_version(&new.spec.task);
            }
            _ => self.has_returned &= !has_other_version,
        }
        if old.spec.task != new.spec.task && new.spec.mode.replicas() == Some(0) {
            // Without tasks, there is no version to keep.
            self.worked.clear();
            self.tried.clear();
            self.deployments.values_mut().for_each(|deployment| deployment.has_tasks = false);
        }
        Ok(())
    }

    /// Whether a deployment of this version did not have to run tasks.
    fn is_unproven(&self, version: u64) -> bool {
        self.deployments.values().any(|other| other.version == version && !other.has_tasks)
    }

    fn note_deployment(&mut self, service: &Service) {
        let number = service.present_deployment().number;
        let version = version(&service.spec.task);
        let new = Deployment { version, has_tasks: !self.is_unproven(version) };
        let has_tasks = &mut self.deployments.entry(number).or_insert(new).has_tasks;
        *has_tasks &= service.spec.mode.replicas() != Some(0) && !service.spec.mode.is_global();
        if service.open_trial().is_some() {
            self.tried.insert(version);
        }
    }

    fn check_rollback(&mut self, old: &Service, new: &Service) -> Result<(), Violation> {
        let target = version(&new.spec.task);
        let has_worked = self.worked.contains(&target);
        let undoes_rollback = std::mem::replace(&mut self.has_returned, true);
        let had_no_replicas = self.is_unproven(target) && !new.spec.mode.is_global();
        let present = version(&old.spec.task);
        let has_no_choice =
            self.worked.difference(&self.rejected).all(|version| *version == present);
        if !is_good(&old.spec.task) || !has_worked {
            self.rejected.insert(present);
        }
        // A rollback within the same version only undoes a placement change made during its update.
        let keeps_passed = target == present && self.passed.contains(&target);
        let has_worked = has_worked || keeps_passed;
        let has_stopped_early =
            !self.is_up && !self.results.values().any(|result| *result == Outcome::Succeeded);
        ensure(
            has_worked || undoes_rollback || had_no_replicas || has_no_choice || has_stopped_early,
            "a rollback returns to a version that has worked",
            || format!("from {present} to {target}, but {:?} have worked", self.worked),
        )?;
        let needs_trial = !has_worked
            && !self.worked.is_empty()
            && self.tried.contains(&target)
            && target != present
            && !new.spec.update_steps().is_empty()
            && [old, new].iter().all(|side| side.spec.mode.replicas() != Some(0));
        ensure(
            !needs_trial || new.trial.is_some(),
            "a rejected version never skips its trial",
            || format!("version {target}"),
        )?;
        self.oldest_allowed = 0;
        Ok(())
    }

    fn check_kept_changes(&mut self, service: &Service) -> Result<(), Violation> {
        const RULE: &str = "what was removed or replaced does not return";
        self.note_deployment(service);
        ensure(!self.is_route_removed || !has_second_route(&service.spec), RULE, || {
            "the route".to_owned()
        })?;
        ensure(secret_version(&service.spec.task) >= self.oldest_secret, RULE, || {
            "the secret".to_owned()
        })
    }

    fn check_status(
        &mut self,
        state: &State,
        old: &Service,
        new: &Service,
        has_relabeled: bool,
    ) -> Result<(), Violation> {
        const RULE: &str = "the status agrees with the tasks";
        let present = version(&new.spec.task);
        let tasks = || state.tasks_of_service(new.id);
        match update_state(new).filter(|state| Some(*state) != update_state(old)) {
            Some(UpdateState::Completed | UpdateState::RollbackCompleted) => {
                let mut others =
                    tasks().filter(|task| task.is_runnable() && version(&task.spec) != present);
                ensure(others.next().is_none(), RULE, || {
                    "an update has completed with old tasks".to_owned()
                })
            }
            Some(
                UpdateState::Paused | UpdateState::RollbackPaused | UpdateState::RollbackStarted,
            ) => {
                if self.oldest_allowed == version(&old.spec.task) {
                    self.oldest_allowed = 0;
                }
                ensure(!is_good(&old.spec.task) || has_relabeled, RULE, || {
                    format!("a good version: {:?}", new.update_status)
                })
            }
            Some(UpdateState::Updating) | None => {
                let has_passed = new
                    .trial
                    .zip(old.trial)
                    .is_some_and(|(new, old)| new.passed_steps > old.passed_steps);
                let is_judged = old.spec.update_config.failure_action != FailureAction::Continue
                    && !Behavior::of(&old.stable_spec().task).hangs;
                let passes_hang = has_passed && is_judged && Behavior::of(&new.spec.task).hangs;
                ensure(!passes_hang, RULE, || "a version that hangs has passed a step".to_owned())
            }
        }
    }

    fn check_visitors(&mut self, service: &Service, visitors: &Visitors) -> Result<(), Violation> {
        ensure(!visitors.has_wrong_port, "a task that does not listen gets no requests", || {
            format!("{visitors:?}")
        })?;
        if visitors.lacks_candidates {
            self.oldest_allowed = 0;
        }
        let oldest = visitors.versions.first().copied().unwrap_or(u64::MAX);
        ensure(
            oldest >= self.oldest_allowed,
            "no visitor returns to an older version without a rollback",
            || format!("from {} to {oldest}", self.oldest_allowed),
        )?;
        self.served.extend(&visitors.slots);
        self.served.retain(|slot| visitors.filled.contains(slot));
        if !service.spec.update_steps().is_empty()
            && service.open_trial().is_none()
            && is_deploying(service)
        {
            self.passed.insert(version(&service.spec.task));
        }
        self.is_up = !visitors.slots.is_empty();
        let is_candidate = service.open_trial().is_some_and(|trial| trial.share < 100);
        let deployed = (!is_candidate).then_some(&service.spec);
        let mut sides = service.previous_spec.iter().chain(deployed);
        if visitors.versions.len() == 1 && sides.any(|side| version(&side.task) == oldest) {
            self.worked.insert(oldest);
        }
        if visitors.sole_version == Some(version(&service.spec.task))
            && is_good(&service.spec.task)
            && visitors.is_settled
            && !is_candidate
        {
            self.oldest_allowed = oldest;
        }
        Ok(())
    }
}
