//! Interface between the agent and its machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use types::finding::Finding;
use types::image_copies::ImageCopy;
use types::logs::LogSelector;
use types::memory::NodeMemory;
use types::node::NodeDescription;
use types::trust::TrustedKey;
use types::{NodeId, Task, TaskId};

use crate::{ContainerStatistics, Contents, Controller, Error, ImageSources, RemovedTask};

/// Creates controllers, describes the machine and cleans up.
///
/// There are no default implementations, so that no executor ignores a request by mistake.
#[boxed::future]
pub trait Executor: Send + Sync + 'static {
    /// Describes this node for the cluster. The agent adds the part from [`crate::NodeNetworks`].
    ///
    /// # Errors
    /// If the description cannot be determined. The agent then reports the previous one.
    async fn describe(&self) -> Result<NodeDescription, Error>;

    /// Waits until [`Self::describe`] has changed in a way that must be reported immediately. The
    /// agent also polls.
    async fn description_changed(&self);

    /// Checks the requirements of a node, and returns the problems with their remedies.
    async fn check_host(&self) -> Vec<Finding>;

    /// Sets the secrets and configs that the agent receives for the tasks.
    fn set_contents(&self, contents: Contents);

    /// Sets the handle through which the managers select the registry or node for each download.
    fn set_image_sources(&self, sources: Arc<dyn ImageSources>);

    /// Allows another node to read an image, given by the digest of its index or manifest.
    fn allow_image(&self, node: NodeId, digest: &str);

    /// Sets the images that the node must keep, and downloads the missing ones in the background.
    fn keep_images(&self, copies: Vec<ImageCopy>);

    /// Sets the trusted keys, one of which must have signed the images of builds and of local
    /// containers. They are stored, so they also apply after a restart without managers.
    fn set_local_keys(&self, keys: Vec<TrustedKey>);

    /// Sets how long the node keeps the logs of removed tasks.
    fn set_log_retention(&self, retention: Duration);

    /// The selected tasks whose logs the node has kept.
    async fn removed_tasks(&self, selector: LogSelector) -> Vec<RemovedTask>;

    /// Resource usage of the containers, with one entry for each replica (slot) of a service.
    async fn statistics(&self) -> Vec<ContainerStatistics>;

    /// The processor time that the container of each task has used.
    async fn cpu_times(&self) -> BTreeMap<TaskId, Duration>;

    /// The memory for all containers; `None` if it is unknown. It takes little time to measure.
    async fn node_memory(&self) -> Option<NodeMemory>;

    /// The bytes that the container of each task uses, without cached files.
    async fn task_memory(&self) -> BTreeMap<TaskId, u64>;

    /// Pauses or unpauses all containers. The daemon pauses them while it starts on a full disk.
    fn set_paused(&self, is_paused: bool);

    /// Creates a task's controller without I/O. Its first call looks for an existing container.
    fn controller(&self, task: Arc<Task>) -> Arc<dyn Controller>;

    /// Removes the resources of all tasks that are not in `known`. Called once before any
    /// controller is created, and with an empty set when the node leaves the cluster.
    ///
    /// # Errors
    /// If a resource cannot be removed. All others are removed even then.
    async fn retain(&self, known: &BTreeSet<TaskId>) -> Result<(), Error>;
}
