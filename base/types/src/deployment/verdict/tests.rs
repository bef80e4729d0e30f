//! Tests the verdicts. Times are in seconds, and the monitor period is the default of 5.

use std::sync::Arc;

use TaskState::{Complete, Failed, Pending, Preparing, Ready, Running, Shutdown, Starting};
use UpdateState::{Completed, RollbackCompleted, RollbackPaused, RollbackStarted, Updating};
use Verdict::{Monitored, Progressing, Succeeded};

use super::*;
use crate::dependency::Dependency;
use crate::deployment::Rollout;
use crate::deployment::progress::{Failures, TaskProgress};
use crate::service::ServiceMode;
use crate::stack::{ComposeOptions, Rules};
use crate::trial::Trial;
use crate::update::UpdateStatus;
use crate::{TaskId, TaskState, testing};

const CRASHING: Verdict = Verdict::Failed(Cause::Crashing);

fn at(secs: u64) -> Timestamp {
    Timestamp::from_secs(1000 + secs)
}

/// A task that has had its state since second 0.
fn task(slot: u64, state: TaskState, desired_state: TaskState) -> TaskProgress {
    TaskProgress {
        id: TaskId::MIN,
        slot,
        node_id: None,
        state,
        desired_state,
        message: String::new(),
        err: String::new(),
        current: true,
        changed_at: at(0),
        failures: None,
        longer_watch: Duration::ZERO,
    }
}

fn running(slot: u64) -> TaskProgress {
    task(slot, Running, Running)
}

fn old(task: TaskProgress) -> TaskProgress {
    TaskProgress { current: false, ..task }
}

fn with_error(task: TaskProgress, error: &str) -> TaskProgress {
    TaskProgress { err: error.to_owned(), ..task }
}

/// The task that waits for its restart after this many failures.
fn restart(count: u32, last_secs: u64) -> TaskProgress {
    let failures = Some(Failures { count, last_at: at(last_secs) });
    TaskProgress { failures, ..task(1, Ready, Ready) }
}

/// The name of the service is its number, and it depends on the one before it.
fn service(number: u128, rules: Rules, update: Option<UpdateState>) -> Service {
    let mut service = testing::service(number);
    service.spec.name = number.to_string();
    service.spec.mode = ServiceMode::Replicated { replicas: 1 };
    let needed = Dependency { service: (number - 1).to_string(), ..Dependency::default() };
    service.spec.depends_on = vec![needed];
    Arc::make_mut(&mut service.spec.task).compose =
        (rules == Rules::Compose).then(ComposeOptions::default);
    service.update_status = update.map(|state| UpdateStatus::begin(state, at(0)));
    service.meta.updated_at = at(0);
    service
}

fn progress(service: Service, tasks: &[TaskProgress]) -> Progress {
    let stopping_tasks = 0;
    Progress::new(Arc::new(service), tasks, stopping_tasks)
}

fn alone(progress: &Progress, goal: Goal, secs: u64) -> Verdict {
    judge(progress, &[progress], goal, at(0), at(secs)).verdict
}

#[test]
fn verdict_depends_on_tasks_and_update() {
    let [paused, rolled_back, ended] =
        [Cause::Paused, Cause::RolledBack, Cause::Ended].map(Verdict::Failed);
    let complete = |slot| task(slot, Complete, Shutdown);
    let preparing = |slot| task(slot, Preparing, Running);
    let failed = |slot| with_error(task(slot, Failed, Shutdown), "x");
    // The verdicts are those at once, and after the monitor period.
    let open = [Progressing; 2];
    for (name, replicas, update, tasks, expected) in [
        ("nothing yet", 2, None, vec![], open),
        ("one of two", 2, None, vec![running(1)], open),
        ("both", 2, None, vec![running(1), running(2)], [Monitored, Succeeded]),
        ("scaled to nothing", 0, None, vec![], [Succeeded; 2]),
        ("one above the limit", 1, None, vec![running(1), running(2)], open),
        ("old spec", 1, None, vec![old(running(1))], open),
        ("old beside new", 1, None, vec![old(running(1)), running(1)], open),
        ("preparing", 1, None, vec![preparing(1)], open),
        ("replacement waits", 1, None, vec![failed(1), task(1, Pending, Ready)], open),
        ("updating", 1, Some(Updating), vec![running(1)], open),
        ("updated", 1, Some(Completed), vec![running(1)], [Succeeded; 2]),
        ("updated, then failed", 1, Some(Completed), vec![], open),
        ("paused", 2, Some(UpdateState::Paused), vec![running(1)], [paused; 2]),
        ("rolling back", 1, Some(RollbackStarted), vec![running(1)], open),
        ("rolled back", 1, Some(RollbackCompleted), vec![running(1)], [rolled_back; 2]),
        ("rolled back and done", 1, Some(RollbackCompleted), vec![complete(1)], [rolled_back; 2]),
        ("rollback paused", 1, Some(RollbackPaused), vec![], [paused; 2]),
        ("done", 1, None, vec![complete(1)], [Succeeded; 2]),
        ("failed", 1, Some(Completed), vec![failed(1)], [Monitored, ended]),
        ("failed before the update", 1, None, vec![old(failed(1))], open),
        ("ended before the update", 1, None, vec![old(complete(1))], open),
        ("update waits", 1, Some(Updating), vec![old(failed(1))], open),
        ("update is tried again", 1, Some(Updating), vec![failed(1)], open),
        ("ended, to be replaced", 1, None, vec![task(1, Failed, Running)], open),
        ("stopped from outside", 1, None, vec![task(1, Running, Shutdown)], open),
        ("one ended, one starts", 2, None, vec![complete(1), preparing(2)], open),
        ("four crashes", 1, None, vec![restart(4, 1)], open),
        ("five crashes", 1, None, vec![restart(5, 1)], [CRASHING; 2]),
        ("crashes before the wait", 1, None, vec![restart(50, 0)], open),
    ] {
        let mut service = service(1, Rules::Docker, update);
        service.spec.mode = ServiceMode::Replicated { replicas };
        let progress = progress(service, &tasks);
        assert_eq!([4, 5].map(|secs| alone(&progress, Goal::Update, secs)), expected, "{name}");
    }
}

#[test]
fn goal_decides_about_rollbacks_and_the_monitoring_of_a_proven_spec() {
    for (update, expected) in [
        (Some(RollbackCompleted), [Verdict::Failed(Cause::RolledBack), Succeeded, Succeeded]),
        (None, [Monitored, Monitored, Succeeded]),
    ] {
        let rollout = Some(Rollout::default().succeeded());
        let proven = Service { rollout, ..service(1, Rules::Docker, update) };
        let progress = progress(proven, &[running(1)]);
        let goals = [Goal::Update, Goal::OtherChange, Goal::Unchanged];
        assert_eq!(goals.map(|goal| alone(&progress, goal, 1)), expected, "{update:?}");
    }
}

#[test]
fn task_that_a_deployment_restarts_is_monitored_although_its_spec_is_proven() {
    let rollout = Some(Rollout::default().succeeded());
    let restarted = Service { rollout, ..service(1, Rules::Compose, Some(Completed)) };
    let progress = progress(restarted, &[TaskProgress { changed_at: at(3), ..running(1) }]);
    assert_eq!([7, 8].map(|secs| alone(&progress, Goal::Update, secs)), [Monitored, Succeeded]);
}

#[test]
fn update_that_ignores_failures_is_monitored_until_the_longer_watch_ends() {
    let rollout = Some(Rollout::default());
    let updated = Service { rollout, ..service(1, Rules::Compose, Some(Completed)) };
    let early = TaskProgress { longer_watch: Duration::from_secs(30), ..running(1) };
    let progress = progress(updated, &[early]);
    assert_eq!([29, 30].map(|secs| alone(&progress, Goal::Update, secs)), [Monitored, Succeeded]);
    assert_eq!(progress.monitor_ends_at(at(1)), at(5));
}

#[test]
fn global_service_without_tasks_does_not_succeed_at_once() {
    let mut global = service(1, Rules::Docker, None);
    global.spec.mode = ServiceMode::Global {};
    global.spec.update_config.monitor = Duration::ZERO;
    let progress = progress(global, &[]);
    assert_eq!([4, 5].map(|secs| alone(&progress, Goal::Update, secs)), [Monitored, Succeeded]);
}

#[test]
fn slots_report_why_they_do_not_run_or_restarted() {
    let tasks = [
        with_error(task(1, Pending, Running), "no suitable node"),
        with_error(task(2, Pending, Running), "no suitable node"),
        with_error(task(3, Failed, Shutdown), "exit 1"),
        task(3, Ready, Ready),
        with_error(running(4), "was slow"),
        with_error(task(5, Failed, Shutdown), "exit 2"),
        running(5),
        old(with_error(task(6, Failed, Shutdown), "exit of the previous version")),
        running(6),
        old(running(7)),
        task(7, Starting, Running),
    ];
    let progress = progress(service(1, Rules::Docker, None), &tasks);
    // The most frequent reason comes first. Slot 4 has none, because the error of a running task is
    // outdated, and slot 6 has none, because its failed task had an older spec.
    let expected = [
        (SlotStage::Progressing, "no suitable node"),
        (SlotStage::Running, "exit 2"),
        (SlotStage::Progressing, "exit 1"),
    ];
    assert_eq!(progress.reasons(), expected);
    assert_eq!([progress.running(), progress.running_old()], [3, 1]);
    // In the third slot, the replacement represents the slot instead of the failed task.
    assert_eq!(progress.slots[2].state, Ready);
}

#[test]
fn crashes_only_count_once_the_services_that_may_be_needed_have_started() {
    // A task crashes every 5 s. The other service has had its state since the given second.
    for (rules, crashing, other, state, secs, expected) in [
        (Rules::Compose, 2, 1, Preparing, 0, None),
        (Rules::Compose, 2, 1, Starting, 0, None),
        (Rules::Compose, 2, 1, Running, 0, Some(12)),
        (Rules::Compose, 2, 1, Running, 50, Some(21)),
        (Rules::Compose, 2, 1, Running, 200, Some(40)),
        (Rules::Compose, 2, 1, Pending, 0, Some(12)),
        (Rules::Compose, 1, 3, Starting, 0, Some(12)),
        (Rules::Docker, 2, 1, Starting, 0, Some(5)),
    ] {
        let is_fatal = |count: &u32| {
            let now = u64::from(*count) * 5;
            let stack = [3, 2, 1].map(|number| {
                let task = match number {
                    _ if number == crashing => restart(*count, now),
                    _ if number == other => {
                        TaskProgress { changed_at: at(secs), ..task(1, state, Running) }
                    }
                    _ => task(1, Ready, Ready),
                };
                progress(service(number, rules, None), &[task])
            });
            let mut wait = Wait::new([Goal::Update; 3], at(0));
            wait.judge(&stack.each_ref().map(Some), at(now)).verdict == CRASHING
        };
        assert_eq!((1..100).find(is_fatal), expected, "{rules}: {other} is {state:?} at {secs}");
    }
}

#[test]
fn wait_keeps_a_success_unless_the_service_may_be_a_migration() {
    for (rules, expected) in [(Rules::Docker, Succeeded), (Rules::Compose, Progressing)] {
        let mut wait = Wait::new([Goal::Update], at(0));
        let mut verdict = |task, secs| {
            let rollout = Some(Rollout::default());
            let progress = progress(Service { rollout, ..service(1, rules, None) }, &[task]);
            let judgment = wait.judge(&[Some(&progress)], at(secs));
            (judgment.services[0], judgment.review_at)
        };
        assert_eq!(verdict(running(1), 0), (Monitored, Some(at(5))));
        assert_eq!(verdict(running(1), 5), (Monitored, Some(at(6))), "the leader may store it");
        assert_eq!(verdict(running(1), 6), (Succeeded, None));
        assert_eq!(verdict(restart(1, 7), 7), (expected, None), "{rules}");
    }
}

#[test]
fn failure_of_a_stack_names_the_dependency_that_has_caused_it() {
    let mut blocked = service(2, Rules::Compose, None);
    let cause = Some(UpdateCause::DependencyFailed(testing::service(1).id));
    blocked.update_status = Some(UpdateStatus::default().with_state(UpdateState::Paused, cause));
    let blocked = progress(blocked, &[old(running(1))]);
    for (update, task, expected) in [
        (None, task(1, Failed, Shutdown), Some((1, Cause::Ended))),
        (None, restart(5, 1), Some((1, Cause::Crashing))),
        (Some(RollbackStarted), running(1), None),
        (Some(RollbackCompleted), running(1), Some((1, Cause::RolledBack))),
        (None, running(1), Some((0, Cause::Paused))),
    ] {
        let needed = progress(service(1, Rules::Compose, update), &[task]);
        let mut wait = Wait::new([Goal::Update; 2], at(0));
        let judgment = wait.judge(&[Some(&blocked), Some(&needed)], at(9));
        assert_eq!(judgment.culprit, expected.map(|(culprit, _)| culprit), "{update:?}");
        assert_eq!(judgment.verdict, expected.map_or(Progressing, |(_, why)| Verdict::Failed(why)));
    }
    let removed = Wait::new([Goal::Update], at(0)).judge(&[None], at(0));
    assert_eq!(removed.verdict, Verdict::Failed(Cause::Removed));
}

#[test]
fn stack_awaits_a_promotion_if_the_other_updates_wait_for_it() {
    let trial = Some(Trial { state: TrialState::Waiting, ..Trial::default() });
    let canary = Service { trial, ..service(1, Rules::Docker, Some(Updating)) };
    let canary = progress(canary, &[old(running(1)), running(1)]);
    for (restart, expected) in [(true, Verdict::AwaitsPromotion), (false, Progressing)] {
        let mut follower = service(2, Rules::Docker, Some(Updating));
        follower.spec.depends_on[0].restart = restart;
        let follower = progress(follower, &[old(running(1))]);
        let mut wait = Wait::new([Goal::Update; 2], at(0));
        assert_eq!(wait.judge(&[Some(&canary), Some(&follower)], at(9)).verdict, expected);
    }
}

#[test]
fn failure_of_an_optional_dependency_ends_the_wait_after_its_dependents() {
    let crashing = progress(service(1, Rules::Docker, None), &[restart(9, 8)]);
    for (required, state, expected) in
        [(true, Starting, CRASHING), (false, Starting, Progressing), (false, Running, CRASHING)]
    {
        let mut dependent = service(2, Rules::Docker, None);
        dependent.spec.depends_on[0].required = required;
        let dependent = progress(dependent, &[task(1, state, Running)]);
        let mut wait = Wait::new([Goal::Update; 2], at(0));
        let judged = wait.judge(&[Some(&crashing), Some(&dependent)], at(9));
        assert_eq!(judged.verdict, expected, "{required} {state}");
        assert_eq!(judged.services[1], if state == Running { Succeeded } else { Progressing });
    }
}
