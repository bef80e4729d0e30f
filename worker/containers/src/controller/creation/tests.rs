//! Errors and crashes at each request to the resources of a container.

use std::collections::BTreeSet;
use std::sync::Arc;

use executor::{Content, Contents, Data, Error, Executor as _, NodeNetworks as _};
use image::ImportChanges;
use parking_lot::Mutex;
use runtime::Container;
use test_machine::{busybox, until};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use types::container_spec::{Mount, MountKind};
use types::logs::LogOptions;
use types::network::{MANAGER_PORT_DEFAULT, PublishMode, PublishedPort};
use types::resources::GenericResources;
use types::secret::{ConfigReference, ContentId, ContentKey, FileTarget, ReferenceTarget};
use types::{ConfigId, NodeId, SecretBytes, Task, TaskId, TaskState};
use volume::VolumeSummary;

use super::super::{ContainerController, Inner};
use crate::resources::{Preparation, RESOURCES, Resource};
use crate::shared::Shared;
use machine::{Machine, advance_to, lines, sh, texts, with_spec};

#[path = "../../../tests/tasks/machine.rs"]
#[expect(dead_code, reason = "other tests use the rest")]
mod machine;

/// The message of a [`Fault::Error`].
const INJECTED_ERROR: &str = "on purpose";

/// The name of a method of [`Resource`], and the index of the resource in [`RESOURCES`].
type Request = (&'static str, usize);

/// Observes the requests to all resources, and interferes with one of them.
struct Requests {
    seen: Mutex<Vec<Request>>,
    fault: Fault,
    /// Notified when the request of a [`Fault::Crash`] is reached.
    has_crashed: Notify,
}

/// The fault to inject at the request with this index, counted over all resources.
#[derive(Clone, Copy)]
enum Fault {
    /// The request takes effect, but returns an error.
    Error(usize),
    /// The daemon crashes before the request takes effect.
    Crash(usize),
}

/// A resource with its index in [`RESOURCES`].
struct ObservedResource {
    index: usize,
    resource: &'static dyn Resource,
    requests: &'static Requests,
}

impl ObservedResource {
    async fn intercept(
        &self,
        method: &'static str,
        request: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let request_index = {
            let mut seen = self.requests.seen.lock();
            seen.push((method, self.index));
            seen.len() - 1
        };
        match self.requests.fault {
            Fault::Crash(at) if at == request_index => {
                self.requests.has_crashed.notify_one();
                std::future::pending().await
            }
            Fault::Error(at) if at == request_index => {
                request.await?;
                Err(Error::Fatal(INJECTED_ERROR.to_owned()))
            }
            Fault::Crash(_) | Fault::Error(_) => request.await,
        }
    }
}

#[boxed::future]
impl Resource for ObservedResource {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        self.intercept("acquire", self.resource.acquire(preparation)).await
    }

    async fn connect(
        &self,
        preparation: &mut Preparation,
        container: &Container,
    ) -> Result<(), Error> {
        self.intercept("connect", self.resource.connect(preparation, container)).await
    }

    async fn disconnect(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        self.intercept("disconnect", self.resource.disconnect(shared, task)).await
    }

    async fn release(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        self.intercept("release", self.resource.release(shared, task)).await
    }
}

/// A node with a volume plugin.
struct Node {
    machine: Machine,
    plugin_calls: Arc<Mutex<Vec<String>>>,
}

impl Node {
    fn new() -> Option<Self> {
        let mut machine = Machine::new()?;
        machine.isolate_network();
        let files = [("data/", ""), ("data/seed", "from the image")];
        let name = Some("application".parse().unwrap());
        let archive = busybox::archive(&files).unwrap();
        let images = machine.executor().images();
        images.import(&*archive, name, ImportChanges::default(), &mut |_progress| {}).unwrap();
        let remote = machine.dir.path().join("remote");
        std::fs::create_dir(&remote).unwrap();
        let plugin_calls = machine.start_plugin("remote", &remote);
        let node = Self { machine, plugin_calls };
        node.send_cluster_state();
        Some(node)
    }

    /// Sends the daemon what it needs from the managers.
    fn send_cluster_state(&self) {
        let networks = self.machine.networks();
        let address = "192.0.2.1".parse().unwrap();
        // The tasks of `sh` are assigned to node 3.
        networks.set_node_addresses(NodeId::from_number(3), vec![address], MANAGER_PORT_DEFAULT);
        networks.set_endpoints(Arc::default());
        let contents = Contents::new();
        let key =
            ContentKey { id: ContentId::Config(ConfigId::from_number(1)), version: 1, task: None };
        let content = Content {
            data: Data::Clear(SecretBytes::new(b"configured".to_vec())),
            is_template: false,
        };
        contents.put(key, content);
        self.machine.executor().set_contents(contents);
    }

    fn restart(&mut self) {
        self.machine.reopen();
        self.send_cluster_state();
    }

    /// A controller without local options. It needs static resources, so the observers are leaked.
    fn observed_controller(&self, task: &Task, fault: Fault) -> (Arc<Inner>, &'static Requests) {
        let requests: &Requests = Box::leak(Box::new(Requests {
            seen: Mutex::default(),
            fault,
            has_crashed: Notify::new(),
        }));
        let observe = |(index, resource): (usize, &&'static dyn Resource)| {
            let observed: &dyn Resource =
                Box::leak(Box::new(ObservedResource { index, resource: *resource, requests }));
            observed
        };
        let resources: Vec<_> = RESOURCES.iter().enumerate().map(observe).collect();
        let shared = Arc::clone(&self.machine.executor().shared);
        let controller =
            ContainerController::new(shared, Arc::new(task.clone()), resources.leak(), None);
        (Arc::clone(&controller.inner), requests)
    }

    /// Checks that nothing of a task is left except its named volumes.
    async fn check_released(&self, case: &str) {
        let machine = &self.machine;
        assert!(machine.containers().is_empty(), "{case}");
        assert!(machine.files("records").is_empty(), "{case}");
        assert!(machine.files("network/sandboxes").is_empty(), "{case}");
        assert!(!machine.executor().image_in_use(&machine.image), "{case}");
        let volumes = machine.volumes().list();
        let is_named_and_unused = |summary: &VolumeSummary| {
            ["db", "media"].contains(&summary.volume.name.as_str()) && summary.tasks.is_empty()
        };
        assert!(volumes.iter().all(is_named_and_unused), "{case}: {volumes:?}");
        // After a crash, the next daemon can repeat a request to unmount, which the plugin rejects.
        let open_mounts_after = |mounts: usize, request: &String| match request.as_str() {
            "/VolumeDriver.Mount" => mounts + 1,
            "/VolumeDriver.Unmount" => mounts.saturating_sub(1),
            _ => mounts,
        };
        let is_unmounted = async || self.plugin_calls.lock().iter().fold(0, open_mounts_after) == 0;
        until("the plugin to unmount", is_unmounted).await;
    }
}

/// A task that uses each resource. A [`Machine`] has only one GPU and one port 8080, so a leak
/// fails the next task.
fn task(number: u128) -> Task {
    let volume = |source: &str, target: &str| Mount {
        kind: MountKind::Volume,
        source: source.to_owned(),
        target: target.into(),
        ..Mount::default()
    };
    let mut plugin_volume = volume("media", "/media");
    plugin_volume.volume.driver_config.name = "remote".to_owned();
    let image_mount = Mount { kind: MountKind::Image, ..volume("busybox", "/other") };
    let file = FileTarget {
        name: "/config".to_owned(),
        uid: "0".to_owned(),
        gid: "0".to_owned(),
        mode: 0o444,
    };
    let config = ConfigReference {
        config_id: ConfigId::from_number(1),
        config_name: "app".to_owned(),
        version: 1,
        target: ReferenceTarget::File(file),
    };
    let script = "cat /config /data/seed; echo; echo $DOCKER_RESOURCE_GPU; ls /other/bin/sh";
    let mut task = with_spec(sh(number, script), |spec| {
        // Without networks, the task is attached to the default bridge.
        spec.networks = vec![];
        spec.resources.reservations.generic = GenericResources([("gpu".to_owned(), 1)].into());
        spec.container.image = "application".into();
        spec.container.configs = vec![config];
        let anonymous = volume("", "/own");
        spec.container.mounts = vec![volume("db", "/data"), plugin_volume, anonymous, image_mount];
    });
    task.host_ports = vec![PublishedPort {
        target_port: 80,
        published_port: 8080,
        mode: PublishMode::Host,
        ..PublishedPort::default()
    }];
    task
}

/// The output of [`task`]: the config and the seed file without a separator, the GPU, and a path.
const OUTPUT: [&str; 3] = ["configuredfrom the image", "gpu0", "/other/bin/sh"];

/// A request for `method` to each resource, in reverse order.
fn backward(method: &'static str) -> impl Iterator<Item = Request> {
    (0..RESOURCES.len()).rev().map(move |index| (method, index))
}

#[tokio::test]
async fn errors_release_everything_in_reverse_order() {
    let Some(node) = Node::new() else { return };
    for request_index in 0.. {
        let task = task(1 + request_index as u128);
        let (inner, requests) = node.observed_controller(&task, Fault::Error(request_index));
        let created = inner.create_or_resume().await;
        let seen = requests.seen.lock().clone();
        if created.is_ok() {
            // No request has failed. Resources are acquired in order, and connected in reverse.
            let acquired = (0..RESOURCES.len()).map(|index| ("acquire", index));
            assert!(seen.into_iter().eq(acquired.chain(backward("connect"))));
            node.machine.controller(&task).remove().await.unwrap();
            break;
        }
        assert_eq!(created, Err(Error::Fatal(INJECTED_ERROR.to_owned())));
        let released = backward("disconnect").chain(backward("release"));
        assert!(seen[request_index + 1..].iter().copied().eq(released), "{seen:?}");
        node.check_released(&format!("{:?}", seen[request_index])).await;
    }
    node.check_released("the container").await;
}

/// Creates, runs and removes a container. Dropping the future simulates a crash of the daemon.
async fn run_lifecycle(inner: &Arc<Inner>) {
    inner.create_or_resume().await.unwrap();
    let container = inner.find().await.unwrap().unwrap();
    inner.start(&container).await.unwrap();
    let exit = container.wait().await.unwrap();
    inner.note_exit(&exit).await;
    inner.remove(Some(container)).await.unwrap();
}

#[tokio::test]
async fn next_daemon_continues_after_a_crash_at_each_request() {
    let Some(mut node) = Node::new() else { return };
    for request_index in 0.. {
        let mut task = task(1 + request_index as u128);
        let (inner, requests) = node.observed_controller(&task, Fault::Crash(request_index));
        tokio::select! {
            () = run_lifecycle(&inner) => break,
            () = requests.has_crashed.notified() => {}
        }
        let seen = requests.seen.lock().clone();
        let case = format!("{request_index}: {:?}", seen[request_index]);
        drop(inner);
        node.restart();
        let machine = &node.machine;
        let controller = machine.controller(&task);
        // Resource 0 is the last to be disconnected after the exit.
        let is_disconnected = seen.contains(&("disconnect", 0));
        if is_disconnected {
            controller.remove().await.unwrap();
        } else if request_index % 2 == 0 {
            // In half of the remaining cases, the task is still assigned, and runs to its end.
            advance_to(&*controller, &mut task, TaskState::Complete).await;
            assert_eq!(task.status.state, TaskState::Complete, "{case}: {:?}", task.status);
            assert_eq!(machine.containers(), [task.id.to_string()], "{case}");
            let output = lines(&*controller, LogOptions::default()).await;
            assert_eq!(texts(&output), OUTPUT, "{case}");
            controller.remove().await.unwrap();
        } else {
            // In the other half, the managers have removed the task in the meantime.
            machine.executor().retain(&BTreeSet::new()).await.unwrap();
        }
        node.check_released(&case).await;
    }
    node.check_released("the last container").await;
}

#[tokio::test]
async fn requests_to_resources_can_be_repeated() {
    let Some(node) = Node::new() else { return };
    let mut task = task(1);
    let controller = node.machine.controller(&task);
    let shared = &node.machine.executor().shared;
    let preparation = |task: &Task| {
        let stopping = CancellationToken::new();
        Preparation::new(Arc::clone(shared), Arc::new(task.clone()), None, stopping)
    };
    // The controller later repeats these requests, as after a crash.
    let mut first = preparation(&task);
    for resource in RESOURCES {
        resource.acquire(&mut first).await.unwrap();
    }
    drop(first);
    let mut second = preparation(&task);
    advance_to(&*controller, &mut task, TaskState::Ready).await;
    let container = shared.runtime.attach(&task.id.to_string()).await.unwrap().unwrap();
    for resource in RESOURCES {
        resource.connect(&mut second, &container).await.unwrap();
    }
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    let output = lines(&*controller, LogOptions::default()).await;
    assert_eq!(texts(&output), OUTPUT);
    // Each resource is disconnected twice.
    for resource in RESOURCES.iter().chain(RESOURCES) {
        resource.disconnect(shared, task.id).await.unwrap();
    }
    controller.remove().await.unwrap();
    for resource in RESOURCES {
        resource.release(shared, task.id).await.unwrap();
    }
    node.check_released("a repeated release").await;
}

/// The second task needs the port and the GPU of the first, which has not been removed.
#[tokio::test]
async fn container_that_does_not_start_is_disconnected() {
    let Some(node) = Node::new() else { return };
    for number in [1, 2] {
        let mut task = with_spec(task(number), |spec| {
            spec.container.command = vec!["/nope".to_owned()];
        });
        let controller = node.machine.controller(&task);
        advance_to(&*controller, &mut task, TaskState::Complete).await;
        let err = &task.status.err;
        assert!(err.starts_with("starting container failed: exec /nope"), "{err}");
    }
}
