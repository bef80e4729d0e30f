//! Containers on a test node, whose daemon ends and starts again.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use background::TaskGroup;
use executor::Executor as _;
use test_machine::{until, with_timeout};
use types::TaskSpec;
use types::container_spec::Signal;
use types::id::SHORT_ID_LEN;
use types::local::{LocalSpec, NetworkMode, RestartCondition, RestartPolicy};

use crate::container::{Goal, LocalContainer};
use crate::{Error, LocalContainers, RemoveOptions, State, StopOptions, WaitCondition};
use machine::{Machine, sh};

mod ending;
mod files;
mod limits;

#[path = "../../containers/tests/tasks/machine.rs"]
#[expect(dead_code, reason = "other tests use the rest")]
mod machine;

const FORCE_WITH_VOLUMES: RemoveOptions = RemoveOptions { force: true, with_volumes: true };

struct Node {
    machine: Machine,
    daemon: Option<(LocalContainers, Arc<TaskGroup>)>,
}

impl Node {
    /// `None` if this machine cannot run containers; the test is then skipped.
    fn new() -> Option<Self> {
        let mut node = Self { machine: Machine::new()?, daemon: None };
        node.open();
        Some(node)
    }

    fn open(&mut self) {
        let tasks = Arc::new(TaskGroup::default());
        let dir = self.machine.dir.path().join("local");
        let local = LocalContainers::open(&dir, self.machine.executor().clone(), &tasks).unwrap();
        self.daemon = Some((local, tasks));
    }

    fn local(&self) -> &LocalContainers {
        self.daemon.as_ref().map(|(local, _)| local).unwrap()
    }

    /// Ends the daemon without notice, and starts the next one.
    async fn restart(&mut self) {
        let (local, tasks) = self.daemon.take().unwrap();
        drop(local);
        tasks.stop(Duration::ZERO).await;
        drop(tasks);
        self.machine.reopen();
        self.open();
        // As at the start of swarmd, remove leftovers of tasks. Local containers must survive this.
        self.machine.executor().retain(&BTreeSet::new()).await.unwrap();
        self.local().resume();
    }

    /// PID of a running container's program.
    async fn pid(&self, name: &str) -> i32 {
        self.handle(name).await.pid()
    }

    /// The runtime's handle of a container.
    async fn handle(&self, name: &str) -> runtime::Container {
        let container = self.local().get(name).unwrap();
        let runtime = self.machine.executor().runtime();
        runtime.attach(container.id.as_str()).await.unwrap().unwrap()
    }

    /// Starts a container, and returns its output after its end.
    async fn output(&self, name: &str) -> Vec<String> {
        let ended = self.local().wait(name, WaitCondition::NextExit);
        let (_, started) =
            tokio::join!(with_timeout(ended), async { self.local().start(name).await.unwrap() });
        assert!(started);
        log_lines(&self.handle(name).await.log_dir())
    }

    async fn remove_all(&self) {
        for container in self.local().list() {
            self.local().remove(&container.name, FORCE_WITH_VOLUMES).await.unwrap();
        }
    }

    /// Checks that nothing is left of removed containers.
    fn check_clean(&self, context: &str) {
        assert!(self.local().list().is_empty(), "{context}");
        assert!(self.machine.containers().is_empty(), "{context}");
        assert!(self.machine.files("records").is_empty(), "{context}");
        let files = std::fs::read_dir(self.machine.dir.path().join("local")).unwrap();
        assert_eq!(files.count(), 0, "{context}");
        assert!(self.machine.volumes().list().is_empty(), "{context}");
        assert!(!self.machine.executor().image_in_use(&self.machine.image), "{context}");
    }
}

fn with_task(mut spec: LocalSpec, change: impl FnOnce(&mut TaskSpec)) -> LocalSpec {
    change(Arc::make_mut(&mut spec.task));
    spec
}

/// A container that runs a shell script.
fn spec(script: &str) -> LocalSpec {
    LocalSpec {
        task: sh(1, script).spec,
        // With the default mode, the test would create a bridge on the host.
        network_mode: NetworkMode::None,
        ..LocalSpec::default()
    }
}

fn log_lines(dir: &Path) -> Vec<String> {
    use runtime::log::{Reader, Start};
    let since_epoch_ns = 0;
    let mut reader = Reader::open(dir, Start::Oldest, since_epoch_ns).unwrap();
    let mut lines = vec![];
    while let Some(record) = reader.next().unwrap() {
        lines.push(String::from_utf8(record.text).unwrap());
    }
    lines
}

#[tokio::test]
async fn containers_keep_their_files_and_logs() {
    let Some(mut node) = Node::new() else { return };
    let script = "echo run >> /runs; cat /runs | wc -l; exit 7";
    node.local().create("job", spec(script)).await.unwrap();
    for run in 1..=3 {
        let local = node.local();
        let ended = local.wait("job", WaitCondition::NextExit);
        let (started, exit) = tokio::join!(local.start("job"), with_timeout(ended));
        assert!(started.unwrap());
        assert_eq!(exit.unwrap().code, 7);
        let dir = node.handle("job").await.log_dir();
        assert_eq!(log_lines(&dir), (1..=run).map(|count| count.to_string()).collect::<Vec<_>>());
        assert!(local.size(local.get("job").unwrap().id) > 0);
        node.restart().await;
        assert_eq!(node.local().get("job").unwrap().state(), State::Exited);
    }
    node.local().remove("job", RemoveOptions::default()).await.unwrap();
    node.check_clean("removed");
}

#[tokio::test]
async fn restart_policies_survive_the_daemon() {
    use RestartCondition::{Always, OnFailure, UnlessStopped};
    use State::{Created, Exited, Running};
    let Some(mut node) = Node::new() else { return };
    for (name, condition, max_retries, script) in [
        ("failing", OnFailure, 2, "exit 3"),
        ("steady", UnlessStopped, 0, "exec sleep 1000"),
        ("stopped", UnlessStopped, 0, "exec sleep 1000"),
        ("always", Always, 0, "exec sleep 1000"),
        ("new", Always, 0, "exec sleep 1000"),
    ] {
        let restart = RestartPolicy { condition, max_retries };
        node.local().create(name, LocalSpec { restart, ..spec(script) }).await.unwrap();
    }
    for name in ["failing", "steady", "stopped", "always"] {
        node.local().start(name).await.unwrap();
    }
    let local = node.local().clone();
    let is_over = async || local.get("failing").unwrap().state() == State::Exited;
    until("the last attempt", is_over).await;
    let failing = local.get("failing").unwrap();
    assert_eq!((failing.status.restart_count, failing.status.exit.code), (2, 3));
    // After a restart of the daemon, `always` starts again although a user has killed it. `stopped`
    // stays stopped, and `steady` keeps running.
    let options = StopOptions { grace: Some(Duration::ZERO), ..StopOptions::default() };
    local.stop("stopped", options).await.unwrap();
    local.kill("always", Signal::KILL).await.unwrap();
    let started_at = local.get("steady").unwrap().status.started_at;
    let pid = node.pid("steady").await;
    let states = |local: &LocalContainers| {
        ["failing", "steady", "stopped", "always", "new"]
            .map(|name| local.get(name).unwrap().state())
    };
    assert_eq!(states(&local), [Exited, Running, Exited, Exited, Created]);
    drop(local);
    node.restart().await;
    let local = node.local().clone();
    until("the start of the container", async || local.get("always").unwrap().state() == Running)
        .await;
    assert_eq!(states(&local), [Exited, Running, Exited, Running, Created]);
    assert_eq!(local.get("steady").unwrap().status.started_at, started_at, "it was not touched");
    assert_eq!(node.pid("steady").await, pid);
    let (removed, _) = local.prune(&[], types::Timestamp::now()).await.unwrap();
    assert_eq!(removed.len(), 3, "failing, stopped and new are pruned");
    for name in ["steady", "always"] {
        let refused = local.remove(name, RemoveOptions::default()).await.unwrap_err();
        assert!(refused.to_string().contains("stop the container before"), "{refused}");
        local.remove(name, RemoveOptions { force: true, with_volumes: false }).await.unwrap();
    }
    node.check_clean("removed");
}

#[tokio::test]
async fn prefix_that_also_matches_a_task_removes_nothing() {
    let Some(node) = Node::new() else { return };
    let created = node.local().create("db", spec("true")).await.unwrap();
    let prefix = &created.id[..1];
    // Find a task of a service whose container ID starts with the same digit.
    let mut tasks = (1..).map(|number| sh(number, "true"));
    let task = tasks.find(|task| containers::container_id(task.id).starts_with(prefix));
    let controller = node.machine.controller(&task.unwrap());
    with_timeout(controller.prepare()).await.unwrap();
    let removed = node.local().remove(prefix, FORCE_WITH_VOLUMES).await;
    assert!(matches!(removed, Err(Error::Ambiguous { .. })), "{removed:?}");
    with_timeout(controller.remove()).await.unwrap();
    node.local().remove(prefix, FORCE_WITH_VOLUMES).await.unwrap();
    node.check_clean("removed");
}

#[tokio::test]
async fn names_and_prefixes_select_one_container() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    // Of several concurrent creations with one name, only one succeeds.
    let creations = (0..8).map(|_| local.create("same", spec("true")));
    let created = futures::future::join_all(creations).await;
    let mut ids: Vec<_> = created.iter().flatten().map(|container| container.id.clone()).collect();
    assert_eq!(ids.len(), 1, "{created:?}");
    let conflict = created.into_iter().find_map(Result::err).unwrap();
    assert!(conflict.to_string().contains("is already in use by container"), "{conflict}");
    // With these randomly named ones, there are more containers than hex digits.
    for _ in 0..17 {
        ids.push(local.create("", spec("true")).await.unwrap().id);
    }
    // A name has precedence over an ID that starts with it.
    local.rename("same", &ids[1][..SHORT_ID_LEN]).await.unwrap();
    assert_eq!(local.get(&ids[1][..SHORT_ID_LEN]).unwrap().container_id(), ids[0]);
    assert_eq!(local.get(&ids[1][..=SHORT_ID_LEN]).unwrap().container_id(), ids[1]);
    assert!(matches!(local.get("same"), Err(Error::NoSuchContainer(_))));
    // Users never see the task ID, so a prefix of it selects nothing.
    let task_id = local.get(&ids[1]).unwrap().id;
    let removed = local.remove(&task_id.as_str()[..20], FORCE_WITH_VOLUMES).await;
    assert!(matches!(removed, Err(Error::NoSuchContainer(_))), "{removed:?}");
    // At least two of the IDs start with the same hex digit.
    let mut lookups = (0..16).map(|digit| local.get(&format!("{digit:x}")));
    assert!(lookups.any(|found| matches!(found, Err(Error::Ambiguous { .. }))));
    let removals = ids.iter().map(|id| local.remove(id, RemoveOptions::default()));
    let removals = futures::future::join_all(removals).await;
    assert!(removals.iter().all(Result::is_ok), "{removals:?}");
    node.check_clean("removed");
}

#[tokio::test]
async fn stop_that_cannot_be_recorded_fails_and_is_recorded_later() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    // This starts the task that retries failed writes.
    local.resume();
    local.create("db", spec("exec sleep 1000")).await.unwrap();
    local.start("db").await.unwrap();
    // A directory in place of the container's file makes every write fail.
    let path = local.path(local.get("db").unwrap().id);
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    let options = StopOptions { grace: Some(Duration::ZERO), ..StopOptions::default() };
    let failed = local.stop("db", options).await.unwrap_err();
    assert!(matches!(failed, Error::Unrecorded { .. }), "{failed}");
    assert_eq!(local.get("db").unwrap().state(), State::Exited);
    std::fs::remove_dir(&path).unwrap();
    until("the next attempt", async || path.exists()).await;
    let mut stored = LocalContainer::read(&path).unwrap();
    assert_eq!(stored.status.goal, Goal::Stopped);

    // Overwriting in place works if the status outgrows the file, and if it shrinks again.
    for length in [2000, 0] {
        stored.status.exit.error = "x".repeat(length);
        stored.overwrite(&path).unwrap();
        assert_eq!(LocalContainer::read(&path).unwrap(), stored);
    }
    local.remove("db", RemoveOptions::default()).await.unwrap();
    node.check_clean("removed");
}
