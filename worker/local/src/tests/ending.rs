//! Requests to containers that end, restart or lose a process, and some special settings.

use std::pin::pin;
use std::time::Duration;

use test_machine::cgroup::{Controller, has_controllers};
use test_machine::{until, with_timeout};
use types::container_spec::Signal;
use types::local::{LocalSpec, RestartCondition, RestartPolicy};

use super::{FORCE_WITH_VOLUMES, Node, spec, with_task};
use crate::{Error, State, StopOptions};

/// A container that fails and restarts forever: zero retries mean no limit.
fn crashing() -> LocalSpec {
    let restart = RestartPolicy { condition: RestartCondition::Always, max_retries: 0 };
    LocalSpec { restart, ..spec("exit 1") }
}

#[tokio::test]
async fn ending_container_can_be_renamed() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    let id = local.create("", spec("true")).await.unwrap().id;
    local.start(&id).await.unwrap();
    // One of these renames coincides with the exit, when the networks disappear. None may fail.
    let mut number = 0;
    while local.get(&id).unwrap().state() != State::Exited {
        number += 1;
        local.rename(&id, &format!("n{number}")).await.unwrap();
    }
    node.remove_all().await;
}

#[tokio::test]
async fn start_leaves_a_restarting_container_alone() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    local.create("job", crashing()).await.unwrap();
    local.start("job").await.unwrap();
    let status = || local.get("job").unwrap().status.clone();
    // Wait until the delay has doubled twice from 100 ms.
    until("a long delay", async || status().restart_delay >= Duration::from_millis(400)).await;
    let has_started = local.start("job").await.unwrap();
    assert!(!has_started);
    assert!(status().restart_count >= 2);
    node.remove_all().await;
}

#[tokio::test]
async fn restart_does_not_undo_a_stop_that_waits_for_the_disk() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    local.create("job", crashing()).await.unwrap();
    local.start("job").await.unwrap();
    let entry = local.entry("job").unwrap();
    with_timeout(entry.until(|job| job.state() == State::Restarting)).await;
    // Polled once, the stop stays in its write while the restart begins, unless it is already done.
    let mut stop = pin!(local.stop_entry(&entry, StopOptions::default()));
    if futures::poll!(&mut stop).is_pending() {
        let is_locked = || entry.operation_lock.try_lock().is_err();
        let has_begun = async || is_locked() || entry.get().state() == State::Exited;
        until("the restart", has_begun).await;
        let has_stopped = with_timeout(stop).await.unwrap();
        assert!(has_stopped);
    }
    // The lock is free once the restart has given up.
    drop(with_timeout(entry.operation_lock.lock()).await);
    assert_eq!(entry.get().state(), State::Exited);
    node.remove_all().await;
}

#[tokio::test]
async fn kill_ends_a_crashing_container_in_each_phase() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    local.create("job", crashing()).await.unwrap();
    let entry = local.entry("job").unwrap();
    // Kill after 0 to 5 state changes, which span the first run to the end of the second one.
    for changes in 0..6 {
        local.start("job").await.unwrap();
        let mut updates = entry.watch();
        for _ in 0..changes {
            with_timeout(updates.changed()).await.unwrap();
        }
        local.kill("job", Signal::KILL).await.unwrap();
        assert_eq!(entry.get().state(), State::Exited, "{changes}");
        // Otherwise the delay would double from round to round.
        entry.set_in_memory(|job| job.status.restart_delay = Duration::ZERO).await;
    }
    node.remove_all().await;
}

#[tokio::test]
async fn concurrent_removal_fails_with_the_message_of_docker() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    local.create("job", spec("exec sleep 1000")).await.unwrap();
    local.start("job").await.unwrap();
    let remove = || local.remove("job", FORCE_WITH_VOLUMES);
    let (first, second) = tokio::join!(remove(), remove());
    let error = first.and(second).unwrap_err().to_string();
    assert_eq!(error, "removal of container job is already in progress");
}

#[tokio::test]
async fn missing_container_is_an_invalid_setting() {
    let Some(node) = Node::new() else { return };
    let inheriting_volumes = LocalSpec { volumes_from: vec!["missing".to_owned()], ..spec("true") };
    let joining_pid = LocalSpec { pid_mode: "container:missing".parse().unwrap(), ..spec("true") };
    for spec in [inheriting_volumes, joining_pid] {
        let created = node.local().create("", spec).await;
        assert!(matches!(created, Err(Error::Invalid(_))), "{created:?}");
    }
}

#[tokio::test]
async fn oom_kill_of_a_child_is_noticed_while_the_container_runs() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(node) = Node::new() else { return };
    // The subshell doubles a string until the OOM killer ends it, and its parent continues.
    let script = "(a=x; while :; do a=$a$a; done); exec sleep 1000";
    let hungry = with_task(spec(script), |task| {
        task.resources.limits.memory_bytes = 20 << 20;
    });
    let local = node.local();
    local.create("job", hungry).await.unwrap();
    local.start("job").await.unwrap();
    let is_noticed = async || local.get("job").unwrap().status.exit.is_oom_killed;
    until("the kill", is_noticed).await;
    assert_eq!(local.get("job").unwrap().state(), State::Running);
    node.remove_all().await;
}

#[tokio::test]
async fn privileged_container_has_all_capabilities() {
    let Some(node) = Node::new() else { return };
    let mut capability_sets = vec![];
    for (name, dropped) in [("all", vec![]), ("dropping", vec!["NET_RAW".into()])] {
        let probe = spec("grep CapEff /proc/self/status");
        let privileged = LocalSpec {
            privileged: true,
            ..with_task(probe, |task| {
                task.container.capability_drop = dropped.into_iter().collect()
            })
        };
        node.local().create(name, privileged).await.unwrap();
        capability_sets.push(node.output(name).await);
    }
    assert_eq!(capability_sets[0].len(), 1, "one line of output");
    // Dropping a capability has no effect on a privileged container.
    assert_eq!(capability_sets[0], capability_sets[1]);
    node.remove_all().await;
}
