//! The states of a task, its errors, repeated or canceled requests, and the node's description.
//!
//! `sh(id, script)` makes a task, and `advance_to` drives its controller to a state.

use std::collections::BTreeSet;

use executor::Executor as _;
use futures::future::join_all;
use test_machine::with_timeout;
use types::TaskState;
use types::logs::LogStreamName;

use crate::machine::{Machine, advance_to, bind, run, sh, texts, with_spec};

/// The exit code after SIGKILL.
const KILLED: i32 = 137;

#[tokio::test]
async fn task_runs_to_completion() {
    let Some(machine) = Machine::new() else { return };
    let mut task = sh(1, "echo out; echo err >&2");
    let controller = machine.controller(&task);
    assert_eq!(controller.status(), None);
    advance_to(&*controller, &mut task, TaskState::Ready).await;
    let created = task.status.container_status.clone().unwrap();
    assert_eq!(created.container_id, task.id.to_string());
    assert!(created.pid > 0 && created.exit_code.is_none());
    assert!(machine.executor().image_in_use(&machine.image));
    // `run` continues the task to its end with a new controller, and removes the container.
    let (status, lines) = run(&machine, task.clone()).await;
    assert_eq!((status.state, status.message.as_str()), (TaskState::Complete, "finished"));
    let ended = status.container_status.unwrap();
    assert_eq!(ended.exit_code, Some(0));
    assert_eq!(ended.pid, 0, "no process remains");
    assert!(!ended.oom_killed);
    let (stderr, stdout): (Vec<_>, Vec<_>) =
        lines.into_iter().partition(|line| line.stream == LogStreamName::Stderr);
    assert_eq!(texts(&stdout), ["out"]);
    assert_eq!(texts(&stderr), ["err"]);
    assert!(!machine.executor().image_in_use(&machine.image));
}

#[tokio::test]
async fn image_provides_default_command() {
    let Some(machine) = Machine::new() else { return };
    // The command of the test image is `true`.
    let task = with_spec(sh(1, ""), |spec| spec.container.command = vec![]);
    let (status, _) = run(&machine, task).await;
    assert_eq!(status.state, TaskState::Complete, "{status:?}");
}

#[tokio::test]
async fn errors_contain_the_reason() {
    let Some(machine) = Machine::new() else { return };
    let missing = machine.dir.path().join("missing");
    let missing_source_error = format!(
        "invalid mount config for type \"bind\": bind source path does not exist: {}",
        missing.display()
    );
    let missing_mount = bind(&missing, "/data");
    // Each task has its expected state, exit code and error.
    let cases = [
        (sh(1, "exit 3"), TaskState::Failed, Some(3), "task: non-zero exit (3)"),
        // The OOM killer causes this code too, but the code alone does not mean "out of memory".
        (sh(2, "exit 137"), TaskState::Failed, Some(KILLED), "task: non-zero exit (137)"),
        (
            with_spec(sh(3, ""), |spec| spec.container.command = vec!["/nope".to_owned()]),
            TaskState::Failed,
            // As in shells, this code means that the program was not found.
            Some(127),
            "starting container failed: exec /nope: No such file or directory (os error 2)",
        ),
        (
            with_spec(sh(4, ""), |spec| spec.container.image = "nope:1".into()),
            TaskState::Rejected,
            None,
            "No such image: nope:1",
        ),
        (
            with_spec(sh(5, ""), |spec| spec.container.mounts = vec![missing_mount]),
            TaskState::Rejected,
            None,
            &missing_source_error,
        ),
        (
            with_spec(sh(6, ""), |spec| spec.container.user = "unknown".to_owned()),
            TaskState::Rejected,
            None,
            "creating container failed: find user unknown: \
             the image's /etc/passwd has no such user",
        ),
        (
            with_spec(sh(7, ""), |spec| spec.container.hostname = "{{.Nope}}".to_owned()),
            TaskState::Rejected,
            None,
            "expanding hostname failed: unknown placeholder {{.Nope}}",
        ),
    ];
    for (task, state, exit_code, err) in cases {
        let id = task.id;
        let (status, _) = run(&machine, task).await;
        assert_eq!((status.state, status.err.as_str()), (state, err), "{id}");
        let reported = status.container_status.and_then(|status| status.exit_code);
        assert_eq!(reported, exit_code, "{id}");
        assert!(!machine.executor().image_in_use(&machine.image), "{id}");
    }
}

#[tokio::test]
async fn image_in_use_is_not_removed() {
    let Some(machine) = Machine::new() else { return };
    let mut task = sh(1, "sleep 1000");
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Running).await;
    let images = machine.executor().images().clone();
    let executor = machine.executor().clone();
    let in_use = move |image: &image::ImageId| executor.image_in_use(image);
    let force = false;
    let refused = images.remove("busybox", force, &in_use).unwrap_err();
    assert!(matches!(refused, image::Error::InUse { .. }), "{refused}");
    with_timeout(controller.terminate()).await.unwrap();
    // Until the container is removed, it uses the files of the image.
    assert!(images.remove("busybox", force, &in_use).is_err());
    with_timeout(controller.remove()).await.unwrap();
    images.remove("busybox", force, &in_use).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_tasks_start_concurrently() {
    let Some(machine) = Machine::new() else { return };
    let started = join_all((1..=50).map(|number| {
        let mut task = sh(number, "echo $HOSTNAME; exec sleep 1000");
        let controller = machine.controller(&task);
        async move {
            advance_to(&*controller, &mut task, TaskState::Running).await;
            (task, controller)
        }
    }))
    .await;
    let pids: BTreeSet<u32> = started
        .iter()
        .map(|(task, _)| {
            assert_eq!(task.status.state, TaskState::Running, "{:?}", task.status);
            task.status.container_status.as_ref().unwrap().pid
        })
        .collect();
    assert_eq!(pids.len(), started.len(), "each task has its own process");
    join_all(started.iter().map(|(_, controller)| async move {
        with_timeout(controller.terminate()).await.unwrap();
        with_timeout(controller.remove()).await.unwrap();
    }))
    .await;
    assert!(machine.containers().is_empty());
}

#[tokio::test]
async fn requests_are_idempotent() {
    let Some(machine) = Machine::new() else { return };
    let task = sh(1, "sleep 1000");
    let controller = machine.controller(&task);
    // Nothing exists yet.
    for _ in 0..2 {
        with_timeout(controller.shutdown()).await.unwrap();
        with_timeout(controller.terminate()).await.unwrap();
        with_timeout(controller.remove()).await.unwrap();
    }
    let lost = with_timeout(controller.start()).await.unwrap_err();
    assert_eq!(lost.to_string(), format!("No such container: {}", task.id));
    for _ in 0..2 {
        with_timeout(controller.prepare()).await.unwrap();
    }
    for _ in 0..2 {
        with_timeout(controller.start()).await.unwrap();
    }
    let pid = controller.status().unwrap().pid;
    with_timeout(controller.prepare()).await.unwrap();
    assert_eq!(controller.status().unwrap().pid, pid);
    for _ in 0..2 {
        with_timeout(controller.terminate()).await.unwrap();
        with_timeout(controller.shutdown()).await.unwrap();
        assert_eq!(with_timeout(controller.wait()).await.unwrap().code, KILLED);
    }
    for _ in 0..2 {
        with_timeout(controller.remove()).await.unwrap();
    }
    // The status is still available.
    assert_eq!(controller.status().unwrap().exit_code, Some(KILLED));
    let lost = with_timeout(controller.wait()).await.unwrap_err();
    assert_eq!(lost.to_string(), format!("No such container: {}", task.id));
}

#[tokio::test]
async fn canceled_prepare_leaves_no_resources() {
    let Some(machine) = Machine::new() else { return };
    for polls in 1..=8 {
        let task = sh(polls, "sleep 1000");
        let controller = machine.controller(&task);
        let mut prepare = Box::pin(controller.prepare());
        // Each round polls the creation once more, so that it is canceled at different points.
        for _ in 0..polls {
            tokio::select! {
                biased;
                _ = &mut prepare => break,
                () = tokio::task::yield_now() => {}
            }
        }
        drop(prepare);
        with_timeout(controller.shutdown()).await.unwrap();
        with_timeout(controller.remove()).await.unwrap();
        assert!(!machine.container_dir(&task).exists(), "{polls}");
    }
    assert!(machine.files("records").is_empty(), "the daemon keeps no record of a container");
}

#[tokio::test]
async fn node_description_has_hostname_and_platform() {
    let Some(machine) = Machine::new() else { return };
    let described = machine.executor().describe().await.unwrap();
    assert_eq!(described.hostname, "m1", "the hostname of every `Machine`");
    assert_eq!(described.platform.os, "linux");
}
