//! The rules that a random sequence of commands must keep. They use only the commands, what
//! `inspect`, `ps` and `history` show, and the answers that visitors (clients of a route) get.
//! Here, a version is the number in the tag of an image. A task serves if it answers visitors. In a
//! trial, a new version (the candidate) gets a growing share of the requests, step by step.

mod visitors;

use std::collections::{BTreeMap, BTreeSet};

use manager::control_api::ControlApi;
use store::State;
use swarm_tests::scenario::{Behavior, World};
use types::deployment::{DeploymentView, Outcome};
use types::update::{FailureAction, UpdateCause, UpdateState};
use types::{Service, ServiceId, ServiceSpec, TaskSpec};

use self::visitors::{VisitorView, check_stops, check_writers};
use super::command::{Command, Target};
use crate::convergence::search::{Verdict, ensure};

/// The stack has the service `s_web`, and a database that is renamed between `s_db` and `s_pg`.
pub(super) const STACK: &str = "s";
/// The host of the web service's second route, which commands remove and add.
pub(super) const SECOND_HOST: &str = "admin.example";

#[derive(Default)]
pub(super) struct Rules {
    /// The state at the previous check.
    last: State,
    services: BTreeMap<ServiceId, Observations>,
    /// The outcomes of replaced deployments of the stack.
    stack_outcomes: Outcomes,
    /// Whether a node may have lost the label that a constraint requires, which can fail any task.
    has_relabeled: bool,
}

#[derive(Default)]
struct Observations {
    /// The versions that received all requests at some time while they were the current or previous
    /// spec. A candidate only counts with a share of 100 %.
    worked: BTreeSet<u64>,
    /// The versions to which no rollback has to return, even if they have worked: those that were
    /// rolled back because of their faults, or in favor of a version that never worked.
    rejected: BTreeSet<u64>,
    /// Whether any task served at the previous check.
    is_up: bool,
    /// The versions that were in a trial.
    tried: BTreeSet<u64>,
    /// The versions of a service with steps that were seen rolling out, with no trial still open.
    passed: BTreeSet<u64>,
    /// The slots that have served since they were added, or since their node has returned.
    served: BTreeSet<visitors::SlotName>,
    /// The last good version that served all visitors. A rollback resets it to 0, for no limit.
    oldest_allowed: u64,
    /// Whether its present version has arrived with a rollback.
    is_rolled_back: bool,
    /// Whether the second route was removed during a deployment, so a rollback must not restore it.
    is_route_removed: bool,
    /// The version of a secret rotated during a deployment, or 0. No rollback may go below it.
    oldest_secret: u64,
    deployments: BTreeMap<u64, Deployment>,
    outcomes: Outcomes,
}

struct Deployment {
    version: u64,
    /// Whether it had to run tasks. If not, its success does not show that its version works.
    has_tasks: bool,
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

/// Whether its tasks keep running and answer. Its only variable, `DOES`, lists simulated faults;
/// with `port@1`, no route leads to the port on which it listens.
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

/// Whether the status blames a dependency whose update is really paused or rolled back.
fn names_failed_dependency(state: &State, service: &Service) -> bool {
    let cause = service.update_status.as_ref().and_then(|status| status.cause);
    let Some(UpdateCause::DependencyFailed(id)) = cause else { return false };
    state
        .service(id)
        .is_some_and(|needed| needed.is_paused() || needed.present_deployment().restores.is_some())
}

/// Whether its secret is part of the deployment, and is rolled back with it.
fn deploys_secret(service: &Service) -> bool {
    let previous = service.previous_spec.as_ref();
    previous.is_some_and(|old| secret_version(&old.task) < secret_version(&service.spec.task))
}

impl Rules {
    /// Checks what the leader or the workers have just done.
    pub(super) fn check_step(&mut self, world: &World) -> Verdict {
        let state = world.state();
        if state.version() == self.last.version() {
            return Ok(());
        }
        check_writers(world)?;
        for service in state.services().filter(|service| target_of(service).is_some()) {
            let observations = self.services.entry(service.id).or_default();
            if let Some(old) = self.last.service(service.id) {
                check_stops(world, &self.last, service, &observations.served)?;
                let has_started_rollback = old.spec != service.spec
                    && update_state(service) == Some(UpdateState::RollbackStarted)
                    && old.spec_version != service.spec_version;
                if has_started_rollback {
                    observations.check_rollback(old, service)?;
                }
                observations.check_status(state, old, service, self.has_relabeled)?;
            }
            observations.note_deployment(service);
            observations.check_removals_stay(service)?;
            observations.check_visitors(service, &VisitorView::of(world, service))?;
        }
        self.last = state.clone();
        Ok(())
    }

    /// Checks the result of a command, and notes what it permits.
    pub(super) fn check_command(
        &mut self,
        command: Command,
        is_accepted: bool,
        before: &State,
        world: &World,
    ) -> Verdict {
        let state = world.state();
        let is_unchanged = state.services().eq(before.services());
        ensure(is_accepted || is_unchanged, "a refused command changes nothing", || {
            format!("{command:?}")
        })?;
        self.has_relabeled |= matches!(command, Command::ToggleNodeLabel(_));
        // A stack rollback is only checked if it undoes no other one and can return to a success.
        let deployment = before.stack_by_name(STACK).and_then(|stack| stack.deployment.as_ref());
        let returns_to_success = deployment.is_some_and(|present| present.restores.is_none())
            && self.stack_outcomes.values().any(|outcome| *outcome == Outcome::Succeeded);
        for service in state.services().filter(|service| target_of(service).is_some()) {
            let observations = self.services.entry(service.id).or_default();
            if let Some(old) =
                before.service(service.id).filter(|old| old.meta.version != service.meta.version)
            {
                if matches!(command, Command::StackRollback) && returns_to_success {
                    observations.check_rollback(old, service)?;
                }
                observations.apply_command(command, old, service)?;
            }
            observations.note_deployment(service);
        }
        self.last = state.clone();
        Ok(())
    }

    pub(super) fn check_histories(&mut self, api: &ControlApi, state: &State) -> Verdict {
        for service in state.services() {
            let Some(observations) = self.services.get_mut(&service.id) else { continue };
            let history = api.service_history(&service.spec.name).unwrap();
            check_outcomes_stay(&history, &mut observations.outcomes)?;
            for view in history.iter().filter(|view| view.outcome == Outcome::Succeeded) {
                let Deployment { version, has_tasks } = observations.deployments[&view.number];
                let has_served = observations.worked.contains(&version) || !has_tasks;
                ensure(has_served, "a deployment only succeeds if its version has served", || {
                    let name = &service.spec.name;
                    format!("deployment {} of {name}, version {version}", view.number)
                })?;
            }
        }
        // A removed stack has no history, and its numbers start again, so forget the reused ones.
        let history = api.stack_history(STACK).unwrap_or_default();
        self.stack_outcomes
            .retain(|(number, _), _| history.last().is_some_and(|last| *number < last.number));
        check_outcomes_stay(&history, &mut self.stack_outcomes)
    }

    /// Checks that a rotated secret has reached all tasks, if all of them run a good version.
    pub(super) fn check_secrets(&self, world: &World) -> Verdict {
        let state = world.state();
        let runs = |task: &types::Task| {
            task.status.state == types::TaskState::Running && is_good(&task.spec)
        };
        let is_at_rest = state.tasks().all(|task| !task.is_runnable() || runs(task));
        if !is_at_rest {
            return Ok(());
        }
        for task in state.tasks().filter(|task| task.is_runnable()) {
            let observations = self.services.get(&task.service_id);
            let oldest = observations.map_or(0, |service| service.oldest_secret);
            ensure(secret_version(&task.spec) >= oldest, "a new secret reaches all tasks", || {
                task.name()
            })?;
        }
        Ok(())
    }

    /// Checks that each service fully runs one version from `oldest` on, and that its status and
    /// the history of the stack report success.
    pub(super) fn check_end(history: &[DeploymentView], world: &World, oldest: u64) -> Verdict {
        const RULE: &str = "a good version can always be deployed";
        let state = world.state();
        for service in state.services() {
            let visitors = VisitorView::of(world, service);
            // A global service has a task on each of the three nodes.
            let has_all_tasks =
                service.spec.mode.replicas().unwrap_or(3) == visitors.slots.len() as u64;
            let is_complete =
                has_all_tasks && visitors.sole_version.is_some_and(|sole| sole >= oldest);
            ensure(is_complete && !service.is_changing(), RULE, || {
                format!("{}: {visitors:?} {:?}", service.spec.name, service.update_status)
            })?;
        }
        let outcome = history.last().unwrap().outcome;
        ensure(outcome == Outcome::Succeeded, RULE, || format!("the history says {outcome:?}"))
    }
}

/// The outcomes of deployments, by their number and time. The number alone is ambiguous: a stack
/// that is removed and deployed again between two checks starts with 1.
type Outcomes = BTreeMap<(u64, types::Timestamp), Outcome>;

/// Checks that the outcome of a deployment never changes once a later one exists.
fn check_outcomes_stay(history: &[DeploymentView], outcomes: &mut Outcomes) -> Verdict {
    for view in history.iter().rev().skip(1) {
        let first = *outcomes.entry((view.number, view.created_at)).or_insert(view.outcome);
        ensure(first == view.outcome, "results stay", || format!("{view:?} was {first:?}"))?;
    }
    Ok(())
}

impl Observations {
    /// Records what a command permits or forbids from now on, and checks it if it is a rollback.
    fn apply_command(&mut self, command: Command, old: &Service, new: &Service) -> Verdict {
        let has_other_version = version(&old.spec.task) != version(&new.spec.task);
        // Scaling also gives the first deployment a previous spec.
        let is_first = old.previous_spec.is_none() || old.present_deployment().number == 1;
        // No rollback has to return to a first version whose tasks had all failed.
        if has_other_version && is_first && !self.is_up && !is_good(&old.spec.task) {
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
                self.is_rolled_back = true;
            }
            Command::Deploy(..) | Command::DeployAgain | Command::RenameDatabase => {
                self.is_route_removed = false;
                self.oldest_allowed = self.oldest_allowed.min(version(&new.spec.task));
                if has_other_version {
                    let deployed = version(&new.spec.task);
                    self.is_rolled_back =
                        deployed < version(&old.spec.task) || self.worked.contains(&deployed);
                }
            }
            // A route removed or a secret rotated during a deployment must outlast its rollback.
            Command::ToggleRoute => {
                self.is_route_removed = is_deploying(old) && !has_second_route(&new.spec)
            }
            Command::RotateSecret
                if is_deploying(old)
                    && !self.worked.contains(&version(&old.spec.task))
                    && !deploys_secret(old) =>
            {
                self.oldest_secret = secret_version(&new.spec.task);
            }
            _ => self.is_rolled_back &= !has_other_version,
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
        // A global service has no tasks if no node is suitable.
        let needs_tasks = service.spec.mode.replicas() != Some(0) && !service.spec.mode.is_global();
        let new = Deployment { version, has_tasks: !self.is_unproven(version) };
        self.deployments.entry(number).or_insert(new).has_tasks &= needs_tasks;
        if service.open_trial().is_some() {
            self.tried.insert(version);
        }
    }

    /// Checks the target of a rollback, and records the rollback.
    fn check_rollback(&mut self, old: &Service, new: &Service) -> Verdict {
        let target = version(&new.spec.task);
        let present = version(&old.spec.task);
        // A rollback within the same version only undoes a placement change made during its update.
        let stays_at_passed_version = target == present && self.passed.contains(&target);
        let has_worked = self.worked.contains(&target) || stays_at_passed_version;
        // In each of these four cases, the target need not have worked.
        let undoes_rollback = self.is_rolled_back;
        let had_no_replicas = self.is_unproven(target) && !new.spec.mode.is_global();
        let no_other_worked = self.worked.difference(&self.rejected).all(|other| *other == present);
        let has_succeeded = self.outcomes.values().any(|outcome| *outcome == Outcome::Succeeded);
        let is_down_without_success = !self.is_up && !has_succeeded;
        self.is_rolled_back = true;
        if !is_good(&old.spec.task) || !self.worked.contains(&target) {
            self.rejected.insert(present);
        }
        let is_exempt =
            undoes_rollback || had_no_replicas || no_other_worked || is_down_without_success;
        ensure(has_worked || is_exempt, "a rollback returns to a version that has worked", || {
            format!("from {present} to {target}, but {:?} have worked", self.worked)
        })?;
        let has_failed_trial = target != present && self.tried.contains(&target) && !has_worked;
        let has_replicas = [old, new].iter().all(|service| service.spec.mode.replicas() != Some(0));
        let can_run_trial =
            has_replicas && !self.worked.is_empty() && !new.spec.update_steps().is_empty();
        let skips_trial = has_failed_trial && can_run_trial && new.trial.is_none();
        ensure(!skips_trial, "a rejected version never skips its trial", || {
            format!("version {target}")
        })?;
        self.oldest_allowed = 0;
        Ok(())
    }

    fn check_removals_stay(&self, service: &Service) -> Verdict {
        const RULE: &str = "what was removed or replaced does not return";
        let has_route_returned = self.is_route_removed && has_second_route(&service.spec);
        ensure(!has_route_returned, RULE, || "the route".to_owned())?;
        let has_secret_returned = secret_version(&service.spec.task) < self.oldest_secret;
        ensure(!has_secret_returned, RULE, || "the secret".to_owned())
    }

    fn check_status(
        &mut self,
        state: &State,
        old: &Service,
        new: &Service,
        has_relabeled: bool,
    ) -> Verdict {
        const RULE: &str = "the status agrees with the tasks";
        let present = version(&new.spec.task);
        let tasks = || state.tasks_of_service(new.id);
        match update_state(new).filter(|changed| Some(*changed) != update_state(old)) {
            Some(UpdateState::Completed | UpdateState::RollbackCompleted) => {
                let has_old_tasks =
                    tasks().any(|task| task.is_runnable() && version(&task.spec) != present);
                ensure(!has_old_tasks, RULE, || "an update has completed with old tasks".to_owned())
            }
            Some(
                UpdateState::Paused | UpdateState::RollbackPaused | UpdateState::RollbackStarted,
            ) => {
                // Visitors may leave a version whose update has failed.
                if self.oldest_allowed == version(&old.spec.task) {
                    self.oldest_allowed = 0;
                }
                let has_reason = !is_good(&old.spec.task)
                    || has_relabeled
                    || names_failed_dependency(state, new);
                ensure(has_reason, RULE, || format!("a good version: {:?}", new.update_status))
            }
            Some(UpdateState::Updating) | None => {
                let trials = old.trial.zip(new.trial);
                let has_passed =
                    trials.is_some_and(|(then, now)| now.passed_steps > then.passed_steps);
                // A step is not judged if failures are ignored, or the stable version hangs too.
                let is_judged = old.spec.update_config.failure_action != FailureAction::Continue
                    && !Behavior::of(&old.stable_spec().task).hangs;
                let passes_hang = has_passed && is_judged && Behavior::of(&new.spec.task).hangs;
                ensure(!passes_hang, RULE, || "a version that hangs has passed a step".to_owned())
            }
        }
    }

    /// Checks the versions that visitors get, and records which versions and slots have served.
    fn check_visitors(&mut self, service: &Service, visitors: &VisitorView) -> Verdict {
        ensure(!visitors.has_wrong_port, "a task that does not listen gets no requests", || {
            format!("{visitors:?}")
        })?;
        if visitors.lacks_candidates {
            self.oldest_allowed = 0; // Without a running candidate, the older version may answer.
        }
        let oldest = visitors.versions.first().copied().unwrap_or(u64::MAX);
        ensure(
            oldest >= self.oldest_allowed,
            "no visitor returns to an older version without a rollback",
            || format!("from {} to {oldest}", self.oldest_allowed),
        )?;
        self.served.extend(&visitors.slots);
        self.served.retain(|slot| visitors.filled_slots.contains(slot));
        if !service.spec.update_steps().is_empty()
            && service.open_trial().is_none()
            && is_deploying(service)
        {
            self.passed.insert(version(&service.spec.task));
        }
        self.is_up = !visitors.slots.is_empty();
        let is_partial_trial = service.open_trial().is_some_and(|trial| trial.share < 100);
        let current_spec = (!is_partial_trial).then_some(&service.spec);
        let mut specs = service.previous_spec.iter().chain(current_spec);
        if visitors.versions.len() == 1 && specs.any(|spec| version(&spec.task) == oldest) {
            self.worked.insert(oldest);
        }
        // A failed dependency can pause a good version in all slots, which visitors may then leave.
        let cause = service.update_status.as_ref().and_then(|status| status.cause);
        let is_blocked =
            service.is_paused() && matches!(cause, Some(UpdateCause::DependencyFailed(_)));
        if visitors.sole_version == Some(version(&service.spec.task))
            && !(is_blocked && service.fallback().is_some())
            && is_good(&service.spec.task)
            && visitors.is_settled
            && !is_partial_trial
        {
            self.oldest_allowed = oldest;
        }
        Ok(())
    }
}
