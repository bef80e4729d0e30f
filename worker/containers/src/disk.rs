//! Rejects new tasks while the disk is nearly full.
//!
//! Containers and the daemon share a file system, whose size is the only limit for containers. A
//! node therefore reserves some space, and accepts new tasks only while more is free. Running
//! tasks, heartbeats, the Raft log and removals continue.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use image::{ImageId, ImageSummary};
use types::TaskId;

use crate::shared::Shared;

/// Time since its last use after which an image may be removed. Users load images some time before
/// they create services with them.
const IMAGES_KEPT_FOR: Duration = Duration::from_secs(3600);

/// Checks that the file system of `dir` is not nearly full.
///
/// # Errors
/// Names the exhausted resource. If the usage cannot be determined, the check succeeds.
pub(crate) fn check(dir: &Path) -> Result<(), String> {
    let Some(shortage) = host_check::disk::shortage(dir) else { return Ok(()) };
    Err(format!(
        "the node's disk is nearly full: {shortage} in {}: remove unused services and images",
        dir.display()
    ))
}

impl Shared {
    /// Checks the disk before a container or an image of `task` is created. If it is nearly full,
    /// removes the unused images that the managers no longer need on this node.
    pub(crate) async fn make_room(self: &Arc<Self>, task: TaskId) -> Result<(), String> {
        let shared = Arc::clone(self);
        if blocking(move || check(&shared.state_dir)).await.is_ok() {
            return Ok(());
        }
        let shared = Arc::clone(self);
        let unused = blocking(move || shared.unused_images());
        // Only the puller can consult the managers. On a node without a puller, all images stay.
        let removable = match &self.puller {
            Some(puller) => puller.removable(task, unused.await).await,
            None => vec![],
        };
        let shared = Arc::clone(self);
        blocking(move || shared.reclaim_space(&removable)).await
    }

    /// The images that no container has used for [`IMAGES_KEPT_FOR`]. Blocks.
    fn unused_images(&self) -> Vec<ImageSummary> {
        let mut unused = self.images.unused_for(IMAGES_KEPT_FOR);
        unused.retain(|image| !self.records.uses(&image.id));
        unused
    }

    /// Removes images until the disk has room, and then checks it again. Blocks.
    fn reclaim_space(&self, removable: &[ImageId]) -> Result<(), String> {
        let has_room = || check(&self.state_dir).is_ok();
        let in_use = |image: &ImageId| self.records.uses(image);
        if let Err(error) = self.images.reclaim(removable, &in_use, &has_room) {
            tracing::error!(%error, "failed to remove unused images from a full disk");
        }
        check(&self.state_dir)
    }
}
