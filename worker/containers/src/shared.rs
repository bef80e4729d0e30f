//! State of the node that all tasks share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use events::Journal;
use executor::Contents;
use futures::future::BoxFuture;
use image::{ImageId, ImageStore};
use image_transfer::{ImagePermissions, ImagePuller};
use network_services::Networks;
use parking_lot::Mutex;
use runtime::Runtime;
use template::task::TaskNode;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use types::finding::Finding;
use types::{Event, EventKind, Labels, LogDriver, NetworkId, Platform, Task, TaskId, Timestamp};
use volume::VolumeStore;

use crate::NodeResources;
use crate::attended::Attended;
use crate::container_event::{container_event, container_id};
use crate::disk::Disk;
use crate::health_log::HealthLogs;
use crate::kept_logs::KeptLogs;
use crate::local_keys::LocalKeys;
use crate::records::Records;
use crate::sidecars::Sidecars;
use crate::turns::Turns;
use crate::usage::UsageHistory;
use crate::volume_tasks::VolumeTasks;

pub(crate) struct Shared {
    /// Directory of the containers' writable layers.
    pub(crate) state_dir: PathBuf,
    pub(crate) disk: Disk,
    pub(crate) kept_logs: KeptLogs,
    pub(crate) usage_history: UsageHistory,
    /// The keys that must have signed the images of local containers.
    pub(crate) local_keys: LocalKeys,
    pub(crate) runtime: Runtime,
    pub(crate) images: ImageStore,
    /// Downloads missing images. The daemon always has one; `None` is for tests.
    pub(crate) puller: Option<ImagePuller>,
    /// The images that other nodes may download from this one.
    pub(crate) image_permissions: ImagePermissions,
    /// Shows whether the images have changed since the last description of the node.
    pub(crate) image_changes: Mutex<watch::Receiver<()>>,
    /// The facts about each container that a restarted daemon needs.
    pub(crate) records: Records,
    pub(crate) volumes: VolumeStore,
    /// Shows whether the volumes have changed since the last description of the node.
    pub(crate) volume_changes: Mutex<watch::Receiver<()>>,
    /// Lets a new task wait until an earlier one with the same named volumes has stopped.
    pub(crate) volume_tasks: VolumeTasks,
    pub(crate) sidecars: Sidecars,
    pub(crate) attended: Attended,
    pub(crate) health: HealthLogs,
    pub(crate) networks: Arc<Networks>,
    /// Owns work that must not be canceled with its caller, such as creating a container.
    pub(crate) tracker: TaskTracker,
    /// Permits that limit how many containers are created, started and removed at once.
    pub(crate) turns: Turns,
    pub(crate) hostname: String,
    pub(crate) platform: Platform,
    pub(crate) engine_labels: Labels,
    pub(crate) resources: NodeResources,
    /// Log driver of tasks without their own.
    pub(crate) log_driver: LogDriver,
    /// Problems of the daemon's configuration, which `swarmctl doctor` reports.
    pub(crate) warnings: Vec<Finding>,
    pub(crate) events: Journal,
    /// Secrets and configs from the managers.
    pub(crate) contents: Mutex<Contents>,
    /// IDs that the agent does not know, but that must survive the removal of unknown containers:
    /// those of local containers, and those under which `docker cp` requests attach volumes.
    pub(crate) unassigned_ids: Mutex<BTreeSet<TaskId>>,
    /// The last reported networks of running containers, from which later events are derived.
    pub(crate) reported_networks: Mutex<BTreeMap<TaskId, BTreeSet<NetworkId>>>,
    /// Held while the networks of a running container are adjusted.
    pub(crate) network_locks: Mutex<BTreeMap<TaskId, Arc<tokio::sync::Mutex<()>>>>,
    /// Locked while unknown containers are removed.
    pub(crate) cleanup_lock: tokio::sync::Mutex<()>,
}

impl Shared {
    /// The event for `action` on the container of a task. `image` defaults to the recorded one.
    pub(crate) fn event(&self, task: &Task, image: Option<ImageId>, action: &str) -> Event {
        let image_id = image.or_else(|| self.records.image_of(task.id));
        // The image of an ended task may have been removed. The event then lacks its labels.
        let config = image_id.and_then(|id| self.images.config(&id).ok());
        container_event(task, &config.unwrap_or_default(), action)
    }

    /// Reports that a container which has ended no longer uses its anonymous and named volumes.
    pub(crate) fn report_unmounts(&self, task: TaskId) {
        // The store knows the anonymous volumes, and the record the named ones.
        let mut names = self.volumes.anonymous_of(task);
        names.extend(self.records.get(task).unwrap_or_default().volumes);
        for name in names {
            self.events.report(self.volume_event(task, &name, "unmount"));
        }
    }

    /// An event of a volume in a container. The driver is empty if the volume no longer exists.
    pub(crate) fn volume_event(&self, task: TaskId, name: &str, action: &str) -> Event {
        let driver = self.volumes.get(name).map(|found| found.volume.driver);
        Event::local(Timestamp::now(), EventKind::Volume, action, name)
            .with("container", container_id(task))
            .with("driver", driver.unwrap_or_default())
    }

    /// The values for placeholders such as `{{.Node.Hostname}}`.
    pub(crate) fn node(&self) -> TaskNode<'_> {
        TaskNode { hostname: &self.hostname, platform: &self.platform }
    }

    /// Runs `work` with this state on a thread that may block.
    pub(crate) fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let shared = Arc::clone(self);
        background::blocking(move || work(&shared))
    }
}
