//! The executor of containers. For the agent, it describes the node, creates controllers and cleans
//! up. For the node's API, it provides the logs, health and description of containers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use executor::{
    ContainerStatistics, Contents, Controller, Executor, ImageSources, LogStream, RemovedTask,
};
use files::failed_to;
use futures::{StreamExt as _, stream};
use image::{ImageConfig, ImageId, ImageStore};
use image_transfer::node_image;
use network_services::Networks;
use parking_lot::Mutex;
use runtime::{Container, Runtime, RuntimeOptions};
use tokio_util::task::TaskTracker;
use types::container_spec::ContainerSpec;
use types::finding::{Check, Finding};
use types::image_copies::ImageCopy;
use types::logs::{LogOptions, LogSelector};
use types::memory::NodeMemory;
use types::node::{NODE_IMAGES_MAX, NodeDescription, NodeImage};
use types::{Event, NodeId, Task, TaskId, Timestamp};
use volume::{HasRun, VolumeStore};

use crate::HealthStatus;
use crate::attended::Attended;
use crate::controller::ContainerController;
use crate::disk::Disk;
use crate::health::Probe;
use crate::health_log::HealthLogs;
use crate::kept_logs::KeptLogs;
use crate::local_keys::LocalKeys;
use crate::records::Records;
use crate::resources::RESOURCES;
use crate::shared::Shared;
use crate::turns::Turns;
use crate::usage::UsageHistory;
use crate::volume_tasks::VolumeTasks;
use crate::{Error, Options, machine};

/// The directory of the runtime, in the state directory.
pub(crate) const CONTAINERS_DIR: &str = "containers";
/// The directory of the records, in the run directory.
pub(crate) const RECORDS_DIR: &str = "records";

/// Number of unknown containers removed in parallel; each one mostly waits for the kernel.
const REMOVALS_MAX: usize = 16;

/// Runs tasks as containers. Clones share all state.
#[derive(Clone)]
pub struct ContainerExecutor {
    pub(crate) shared: Arc<Shared>,
}

impl ContainerExecutor {
    /// Opens the state directory and loads the shim. Blocks for some milliseconds.
    pub fn open(options: Options) -> Result<Self, Error> {
        let Options { state_dir, images, volumes, .. } = options;
        files::create_private_dir(&state_dir).map_err(failed_to("create", &state_dir))?;
        let local_keys = LocalKeys::open(&state_dir, options.puller.as_ref())?;
        let runtime = Runtime::new(RuntimeOptions {
            shim: options.shim,
            state_dir: state_dir.join(CONTAINERS_DIR),
            cgroup_parent: options.cgroup_parent,
            userns_remap: options.userns_remap,
            selinux_enabled: options.selinux_enabled,
        })
        .and_then(|runtime| runtime.remove_unfinished().map(|()| runtime));
        let records = Records::open(&options.run_dir.join(RECORDS_DIR))?;
        inform_stores(&records, &volumes, &images);
        let shared = Shared {
            disk: Disk::examine(&state_dir),
            kept_logs: KeptLogs::open(&state_dir, crate::logs::ended_log_stream),
            usage_history: UsageHistory::new(&state_dir),
            state_dir,
            runtime: runtime.map_err(|error| Error::Runtime(Box::new(error)))?,
            image_changes: Mutex::new(images.watch()),
            images,
            puller: options.puller,
            local_keys,
            image_permissions: options.image_permissions,
            records,
            volume_changes: Mutex::new(volumes.watch()),
            volumes,
            volume_tasks: VolumeTasks::default(),
            sidecars: crate::sidecars::Sidecars::default(),
            attended: Attended::default(),
            health: HealthLogs::default(),
            networks: options.networks,
            tracker: TaskTracker::new(),
            turns: Turns::new(),
            hostname: options.hostname,
            platform: machine::platform(),
            engine_labels: options.engine_labels,
            resources: options.resources,
            log_driver: options.log_driver,
            warnings: options.warnings,
            events: options.events,
            contents: Mutex::default(),
            unassigned_ids: Mutex::default(),
            reported_networks: Mutex::default(),
            network_locks: Mutex::default(),
            cleanup_lock: tokio::sync::Mutex::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Lets the program of a one-off task start, because its client has attached.
    pub fn note_attached(&self, task: TaskId) {
        self.shared.attended.add(task);
    }

    pub fn images(&self) -> &ImageStore {
        &self.shared.images
    }

    pub fn disk(&self) -> &Disk {
        &self.shared.disk
    }

    pub fn kept_logs(&self) -> &KeptLogs {
        &self.shared.kept_logs
    }

    /// Notes that the machine is in no swarm, so that no service can need its images.
    pub fn set_standalone(&self) {
        if let Some(puller) = &self.shared.puller {
            puller.set_standalone();
        }
    }

    pub fn runtime(&self) -> &Runtime {
        &self.shared.runtime
    }

    pub fn volumes(&self) -> &VolumeStore {
        &self.shared.volumes
    }

    /// A task of this node, if it has named volumes or writes to a path.
    pub fn task_with_data(&self, id: TaskId) -> Option<Arc<Task>> {
        self.shared.volume_tasks.get(id)
    }

    /// The tasks that should run, and have named volumes or write to a path.
    pub fn tasks_with_data(&self) -> Vec<Arc<Task>> {
        self.shared.volume_tasks.runnable()
    }

    pub fn networks(&self) -> &Networks {
        &self.shared.networks
    }

    /// Logs of a container. With `options.follow`, an empty batch marks the end of existing lines.
    pub async fn logs(&self, task: TaskId, container: Container, options: LogOptions) -> LogStream {
        self.shared.logs(task, container, options).await
    }

    /// The log driver of a container with this spec.
    pub fn log_driver(&self, spec: &types::TaskSpec) -> types::LogDriver {
        types::LogDriver::of_task(spec.log_driver.as_ref(), &self.shared.log_driver)
    }

    /// The latest result of a running container's health check, if it has one.
    pub fn health(
        &self,
        task: TaskId,
        spec: &ContainerSpec,
        image: &ImageConfig,
    ) -> Option<HealthStatus> {
        let has_healthcheck = Probe::new(spec.healthcheck.as_ref(), image).is_some();
        has_healthcheck.then(|| self.shared.health.get(task).status)
    }

    /// The event for `action`, such as `start`, on the container of a task, with the current time.
    /// The event gets the labels of `image`. `None` selects the container's own, while it exists.
    pub fn event(&self, task: &Task, image: Option<ImageId>, action: &str) -> Event {
        self.shared.event(task, image, action)
    }

    /// Reports an event of a local container.
    pub fn report(&self, event: Event) {
        self.shared.events.report(event);
    }

    /// Restores the DNS of running containers after a restart of the daemon. This is a part of
    /// [`Executor::retain`], which also removes the containers that no daemon has recorded.
    pub async fn resume_networks(&self) -> Result<(), executor::Error> {
        let known = self.shared.records.tasks().into_iter().collect();
        self.retain(&known).await
    }

    /// Whether a container on this node uses `image` or is about to. Takes no lock of the image
    /// store, so the store may call it while it is locked.
    pub fn image_in_use(&self, image: &ImageId) -> bool {
        self.shared.records.uses(image)
    }

    /// All containers of this node, also those that are being created, with their images.
    pub fn container_images(&self) -> BTreeMap<TaskId, Vec<ImageId>> {
        self.shared.records.images()
    }
}

#[boxed::future]
impl Executor for ContainerExecutor {
    async fn describe(&self) -> Result<NodeDescription, executor::Error> {
        // The changes are marked as seen first. Otherwise, after an error below,
        // `description_changed` would return at once, and the agent would retry without a pause.
        self.shared.image_changes.lock().mark_unchanged();
        self.shared.volume_changes.lock().mark_unchanged();
        let disk = *self.shared.disk.changes.lock().borrow_and_update();
        let shared = Arc::clone(&self.shared);
        blocking(move || {
            let mut description = machine::describe(
                shared.hostname.clone(),
                shared.platform.clone(),
                shared.engine_labels.clone(),
                shared.resources.counts(),
            )?;
            description.disk = disk;
            let trash_bytes = shared.volumes.known_trash_bytes(shared.disk.dir());
            description.is_disk_filling = shared.disk.is_filling(trash_bytes);
            description.images = node_images(&shared.images);
            description.volume_moves = shared.volumes.describe_moves();
            description.volumes = shared.volumes.describe();
            let removed = shared.volumes.removed();
            description.removed_volumes = removed.all.into();
            description.given_up_volumes = removed.given_up.into();
            description.pruned_volumes = shared.volumes.pruned();
            description.shared_paths = shared.volumes.shared_paths();
            description.volume_drivers = shared.volumes.drivers();
            description.has_unreadable_logs = !shared.log_driver.keeps_logs();
            Ok(description)
        })
        .await
    }

    async fn description_changed(&self) {
        let mut images = self.shared.image_changes.lock().clone();
        let mut volumes = self.shared.volume_changes.lock().clone();
        let mut disk = self.shared.disk.changes.lock().clone();
        tokio::select! {
            Ok(()) = disk.changed() => {}
            Ok(()) = images.changed() => {}
            Ok(()) = volumes.changed() => {}
            else => std::future::pending().await,
        }
    }

    async fn check_host(&self) -> Vec<Finding> {
        let shared = Arc::clone(&self.shared);
        blocking(move || {
            let mut findings = host_check::check(&shared.state_dir, Timestamp::now());
            findings.extend_from_slice(&shared.warnings);
            findings.extend(shared.disk.defect());
            if shared.runtime.lacks_selinux_labels() {
                findings.push(Finding::warning(
                    Check::Selinux,
                    "containers run without SELinux labels",
                    "start swarmd with --selinux-enabled; its log names the problem if that fails",
                ));
            }
            // If the node's addresses cannot be read, no conflict is known.
            if let Ok(Some((bridge_subnet, used_subnet))) = network::outbound_conflict() {
                findings.push(Finding::warning(
                    Check::Addresses,
                    format!(
                        "subnet {bridge_subnet} of the containers' outbound bridge overlaps with \
                         {used_subnet}, which this machine uses: connections there fail"
                    ),
                    "drain the node, restart swarmd, and activate the node again: the bridge gets \
                     another subnet",
                ));
            }
            for volume in shared.volumes.paused() {
                findings.push(Finding::warning(
                    Check::Volumes,
                    format!("the containers of volume {volume} are paused for its export"),
                    "wait, or end the export; with room for a copy on the disk, the pause is short",
                ));
            }
            for conflict in shared.networks.port_conflicts() {
                let port = conflict.port;
                let container = &conflict.container;
                findings.push(Finding::warning(
                    Check::Ports,
                    format!(
                        "clients of port {port}/{} reach container {container} on this node, and \
                         not service {}",
                        conflict.protocol, conflict.service
                    ),
                    "publish another port for one of them",
                ));
            }
            for (port, program) in network::programs_on_node_ports() {
                findings.push(Finding::error(
                    Check::Ports,
                    format!("{program} uses {port}, but this node needs it"),
                    "stop this program, and restart swarmd",
                ));
            }
            findings
        })
        .await
    }

    fn set_contents(&self, contents: Contents) {
        *self.shared.contents.lock() = contents;
    }

    fn set_image_sources(&self, sources: Arc<dyn ImageSources>) {
        if let Some(puller) = &self.shared.puller {
            puller.set_sources(sources);
        }
    }

    fn allow_image(&self, node: NodeId, digest: &str) {
        // An invalid digest names no image, so there is nothing to allow.
        if let Ok(digest) = digest.parse() {
            self.shared.image_permissions.allow(node, digest);
        }
    }

    fn keep_images(&self, copies: Vec<ImageCopy>) {
        if let Some(puller) = &self.shared.puller {
            puller.keep(copies);
        }
    }

    fn set_local_keys(&self, keys: Vec<types::trust::TrustedKey>) {
        if let Some(puller) = &self.shared.puller {
            self.shared.local_keys.set(puller, keys);
        }
    }

    fn set_log_retention(&self, retention: Duration) {
        self.shared.kept_logs.set_retention(retention);
    }

    async fn removed_tasks(&self, selector: LogSelector) -> Vec<RemovedTask> {
        let is_selected = move |service, task| selector.selects_removed(service, task);
        self.shared.blocking(move |shared| shared.kept_logs.tasks(is_selected)).await
    }

    async fn statistics(&self) -> Vec<ContainerStatistics> {
        self.shared.statistics().await
    }

    async fn node_memory(&self) -> Option<NodeMemory> {
        self.shared.blocking(Shared::node_memory).await
    }

    async fn task_memory(&self) -> BTreeMap<TaskId, u64> {
        self.shared.task_memory().await
    }

    async fn cpu_times(&self) -> BTreeMap<TaskId, Duration> {
        self.shared.cpu_times().await
    }

    fn set_paused(&self, is_paused: bool) {
        self.shared.runtime.set_paused(is_paused);
    }

    fn controller(&self, task: Arc<Task>) -> Arc<dyn Controller> {
        self.shared.volumes.restore_paths(&task);
        // The paths of a task that runs already get their notes here.
        if task.status.state == types::TaskState::Running {
            let volumes = self.shared.volumes.clone();
            let running = Arc::clone(&task);
            tokio::task::spawn_blocking(move || volumes.note_written_paths(&running));
        }
        let local_options = None;
        Arc::new(ContainerController::new(Arc::clone(&self.shared), task, RESOURCES, local_options))
    }

    async fn retain(&self, known: &BTreeSet<TaskId>) -> Result<(), executor::Error> {
        let _cleanup_guard = self.shared.cleanup_lock.lock().await;
        // The agent does not know the local containers, which must stay too.
        let kept = known | &*self.shared.unassigned_ids.lock();
        let failed = |error: runtime::Error| executor::Error::fatal(&error);
        let runtime = self.shared.runtime.clone();
        let mut unknown = blocking(move || runtime.list()).await.map_err(failed)?;
        unknown.retain(|id| !id.parse().is_ok_and(|task: TaskId| kept.contains(&task)));
        if !unknown.is_empty() {
            tracing::info!(containers = unknown.len(), "removing containers of unknown tasks");
        }
        let mut removals = stream::iter(unknown)
            .map(|id| remove_container(&self.shared, id))
            .buffer_unordered(REMOVALS_MAX);
        let mut all_removed = Ok(());
        while let Some(removed) = removals.next().await {
            all_removed = all_removed.and(removed.map_err(failed));
        }
        // A container without a record gets the default DNS settings.
        let dns_of = |task| self.shared.records.get(task).unwrap_or_default().dns;
        // Retaining the networks also configures DNS, so it happens even after a failed removal.
        // Any recorded container may then still exist, so all of them keep their networks.
        let mut existing = kept.clone();
        if all_removed.is_err() {
            existing.extend(self.shared.records.tasks());
        }
        self.shared.networks.retain(&existing, dns_of).await?;
        // After a failed removal, all records stay: they protect the images of existing containers.
        all_removed?;
        let shared = Arc::clone(&self.shared);
        blocking(move || {
            let is_kept = |task: TaskId| kept.contains(&task);
            shared.records.retain(is_kept).map_err(|error| executor::Error::fatal(&error))?;
            shared.volumes.retain(is_kept).map_err(|error| executor::Error::fatal(&error))?;
            if kept.is_empty() {
                // The next container creates the parent cgroup again.
                shared.runtime.remove_cgroup_parent().map_err(failed)?;
            }
            Ok(())
        })
        .await
    }
}

/// Tells the stores which containers an earlier daemon has left, whose programs may have run.
fn inform_stores(records: &Records, volumes: &VolumeStore, images: &ImageStore) {
    let tasks = records.tasks();
    if tasks.is_empty() {
        images.remove_damaged_layers();
    }
    for task in tasks {
        if let Some(record) = records.get(task) {
            volumes.restore(task, record.task_name(task), record.volumes, HasRun::Possibly);
        }
    }
}

/// The images to report to the managers. If there are too many, the images that the managers want
/// on this node come first, and then the most recently used.
fn node_images(store: &ImageStore) -> Vec<NodeImage> {
    /// Images can declare any number of volumes, and the managers refuse a large description.
    const VOLUME_PATH_BYTES_MAX: usize = 8 << 10;
    /// The tag and the length that precede each text in protobuf.
    const FRAMING_BYTES: usize = 3;

    let mut images = store.list();
    if images.len() > NODE_IMAGES_MAX {
        // If the wanted images cannot be read, only the use of the images counts.
        let wanted = store.kept().unwrap_or_default();
        images.sort_by_cached_key(|image| {
            Reverse((wanted.contains(&image.id), store.used_at(&image.id)))
        });
        images.truncate(NODE_IMAGES_MAX);
        // The order must not depend on the use, because managers store each changed description.
        images.sort_by_key(|image| Reverse((wanted.contains(&image.id), image.created, image.id)));
    }
    let mut free_bytes = VOLUME_PATH_BYTES_MAX;
    let described = images.into_iter().map(|image| {
        let mut described = node_image(&image);
        let paths = image.volumes.iter().chain(&image.data_variables);
        let bytes: usize = paths.map(|path| FRAMING_BYTES + path.len()).sum();
        if bytes <= free_bytes {
            free_bytes -= bytes;
            described.volumes = image.volumes;
            described.data_variables = image.data_variables;
        }
        described
    });
    described.collect()
}

/// Opens the container `id` and removes it, unless it is already gone. Its log is kept, because
/// after a reboot the containers of all tasks are unknown.
async fn remove_container(shared: &Arc<Shared>, id: String) -> Result<(), runtime::Error> {
    let Some(container) = shared.runtime.attach(&id).await? else { return Ok(()) };
    if let Ok(task) = id.parse() {
        let log_dir = container.log_dir();
        shared.blocking(move |shared| shared.kept_logs.keep(task, &log_dir)).await;
    }
    container.remove().await
}
