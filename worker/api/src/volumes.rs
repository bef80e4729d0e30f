//! The volumes of this machine.

mod archives;
pub mod command;
mod paths;
pub mod pause;
mod project;
pub mod saving;
pub mod schedules;
mod trash;

use background::blocking;
use selection::volume::Candidate;
use tokio_util::task::TaskTracker;
use types::Labels;
use types::deployer::Confinement;
use types::filter::Filters;
use types::node::NodeVolume;
use volume::VolumeStore;
pub use volume::{DockerContainer, DockerData, DockerMount, NewVolume, Removed, VolumeSummary};

use crate::{ContainerParts, Error, Parts};

/// Manages this machine's volumes for users. Clones share all state.
#[derive(Clone)]
pub struct Volumes {
    store: VolumeStore,
    /// `None` if the node runs no containers.
    parts: Option<ContainerParts>,
    /// Running exports, which unpause their containers even if the client disconnects.
    exports: TaskTracker,
    turns: project::Turns,
    meetings: saving::Meetings,
}

/// The behavior of a removal if the trash has no room for the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfTrashIsFull {
    Refuse,
    Delete,
}

impl Volumes {
    pub(crate) fn new(parts: &Parts) -> Self {
        Self {
            store: parts.volumes.clone(),
            parts: parts.containers.clone(),
            exports: TaskTracker::new(),
            turns: project::Turns::default(),
            meetings: saving::Meetings::default(),
        }
    }

    pub async fn create(&self, new: NewVolume) -> Result<VolumeSummary, Error> {
        let (created, _logged_warning) = self.store.create_for_user(new).await?;
        self.get(created.name).await
    }

    pub async fn get(&self, name: String) -> Result<VolumeSummary, Error> {
        // A volume that only its plugin knows is first registered on this node.
        self.store.adopt(&name).await?;
        let store = self.store.clone();
        Ok(blocking(move || store.get(&name)).await?)
    }

    /// All volumes. `with_sizes` adds the size in bytes of those whose files are on this machine.
    pub async fn list(&self, with_sizes: bool) -> Vec<(VolumeSummary, Option<u64>)> {
        let volumes = self.all().await;
        let store = self.store.clone();
        blocking(move || {
            let with_size = |summary: VolumeSummary| {
                let size = if with_sizes { store.size(&summary.volume) } else { None };
                (summary, size)
            };
            volumes.into_iter().map(with_size).collect()
        })
        .await
    }

    /// The bytes of each second copy that the node keeps for backups.
    pub async fn backup_copy_sizes(&self) -> Vec<u64> {
        let store = self.store.clone();
        blocking(move || store.shadow_sizes()).await
    }

    /// The volumes that this node has registered, and those that only their plugins know.
    async fn all(&self) -> Vec<VolumeSummary> {
        let store = self.store.clone();
        let mut volumes = blocking(move || store.list()).await;
        volumes.extend(self.store.of_plugins_only().await);
        volumes.sort_by(|left, right| left.volume.name.cmp(&right.volume.name));
        volumes
    }

    /// The volumes that match the filters.
    pub async fn select(&self, filters: &Filters<'_>) -> Vec<VolumeSummary> {
        let mut volumes = self.all().await;
        volumes.retain(|summary| candidate(summary).matches(filters));
        volumes
    }

    /// The volumes as this node reports them to the managers, which place tasks by them.
    pub async fn describe(&self) -> Vec<NodeVolume> {
        let store = self.store.clone();
        blocking(move || store.describe()).await
    }

    pub async fn update_labels(
        &self,
        name: String,
        removed: Vec<String>,
        added: Labels,
    ) -> Result<VolumeSummary, Error> {
        let store = self.store.clone();
        Ok(blocking(move || store.update_labels(&name, &removed, added)).await?)
    }

    /// Names the owners of a volume, such as `service shop_db`. `None` also for a missing volume.
    pub fn holder(&self, name: &str) -> Option<String> {
        self.store.get(name).ok()?.volume.holder()
    }

    /// Whether a volume exists, and a project of Docker Compose probably mounts it as its own.
    pub fn is_of_project(&self, name: &str, project: &str) -> bool {
        self.store.get(name).is_ok_and(|found| found.volume.is_of_project(project))
    }

    /// Removes a volume that the user has named.
    pub async fn remove(&self, name: &str, if_full: IfTrashIsFull) -> Result<Removed, Error> {
        self.store.adopt(name).await?;
        self.store.wait_for_release(name).await;
        Ok(match if_full {
            IfTrashIsFull::Refuse => self.store.remove(name).await?,
            IfTrashIsFull::Delete => self.store.force_removal(name).await?,
        })
    }

    /// Gives up the data of a path that is missing, so that its tasks start on a new one.
    pub async fn abandon_path(&self, path: String) -> Result<(), Error> {
        let store = self.store.clone();
        Ok(background::blocking(move || store.abandon_path(&path)).await?)
    }

    /// Removes the volumes of a removed stack. Returns each, or why it stays.
    pub async fn remove_of_stack(
        &self,
        stack: &str,
        deployer: Option<&Confinement>,
    ) -> Vec<Result<Removed, Error>> {
        let results = self.store.remove_of_stack(stack, deployer).await;
        results.into_iter().map(|result| result.map_err(Error::from)).collect()
    }

    /// The names of the unused volumes that pruning selects: only anonymous ones, unless `all`.
    pub async fn unused(&self, all: bool, filters: &Filters<'_>) -> Vec<String> {
        let matching = self.select(filters).await.into_iter();
        matching
            .filter(|summary| candidate(summary).is_pruned(all, filters))
            .map(|summary| summary.volume.name)
            .collect()
    }

    /// Removes those of the volumes that are still unused. Returns them and the number of bytes
    /// that are free once they are needed.
    pub async fn prune(&self, names: Vec<String>) -> Result<(Vec<Removed>, u64), Error> {
        Ok(self.store.prune(names).await?)
    }
}

/// The properties of a volume that filters examine.
fn candidate(summary: &VolumeSummary) -> Candidate<'_> {
    let volume = &summary.volume;
    Candidate {
        name: &volume.name,
        driver: &volume.driver,
        options: &volume.options,
        labels: &volume.labels,
        is_used: !summary.tasks.is_empty() || volume.is_kept(),
    }
}
