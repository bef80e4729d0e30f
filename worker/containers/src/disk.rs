//! Rejects new tasks while the disk is nearly full.
//!
//! Containers and the daemon share a file system, whose size is the only limit for containers. A
//! node therefore reserves some space, and accepts new tasks only while more is free. Running
//! tasks, heartbeats, the Raft log and removals continue.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use image::ImageId;
use types::TaskId;

use crate::shared::Shared;

/// Time after which an unused image may be removed. Users load images some time before they create
/// services with them.
const IMAGES_KEPT_FOR: Duration = Duration::from_secs(3600);

/// Checks that the file system of `dir` is not nearly full.
///
/// # Errors
/// Names the exhausted resource. If the usage cannot be determined, the check succeeds.
pub(crate) fn check(dir: &Path) -> Result<(), String> {
    host_check::disk::shortage(dir).map_or(Ok(()), |what| {
        Err(format!(
            "the node's disk is nearly full: {what} in {}: remove unused services and images",
            dir.display()
        ))
    })
}

impl Shared {
    /// Checks the disk before a container or an image of a task is created. If it is nearly full,
    /// removes images that the cluster does not need on this node.
    pub(crate) async fn make_room(self: &Arc<Self>, task: TaskId) -> Result<(), String> {
        let shared = Arc::clone(self);
        if blocking(move || check(&shared.state_dir)).await.is_ok() {
            return Ok(());
        }
        let shared = Arc::clone(self);
        let unused = blocking(move || {
            let mut unused = shared.images.unused_for(IMAGES_KEPT_FOR);
            unused.retain(|image| !shared.records.uses(&image.id));
            unused
        });
        // The puller asks the managers. Without one, no image is known to be dispensable.
        let removable = match &self.puller {
            Some(puller) => puller.removable(task, unused.await).await,
            None => vec![],
        };
        let shared = Arc::clone(self);
        blocking(move || {
            let has_room = || check(&shared.state_dir).is_ok();
            let in_use = |image: &ImageId| shared.records.uses(image);
            let reclaimed = shared.images.reclaim(&removable, &in_use, &has_room);
            if let Err(error) = reclaimed {
                tracing::error!(%error, "failed to remove unused images from a full disk");
            }
            check(&shared.state_dir)
        })
        .await
    }
}
