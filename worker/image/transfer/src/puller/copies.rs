//! Keeps the copies of images that the managers want on this node.
//!
//! The list from the managers is the only state. It names sources for an image until this node has
//! reported the image with all its signatures. The node protects every listed image from removal,
//! and downloads those that have sources, one at a time:
//!
//! ```text
//! list: web, sources A and B   downloads the image and its signatures from A, or else from B
//! list: web, no sources        keeps the image
//! list: empty                  the image can be removed again
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use background::blocking;
use oci::Digest;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::NodeId;
use types::image::Reference;
use types::image_copies::ImageCopy;

use super::ImagePuller;
use super::trust::NODE_TIMEOUT;
use crate::pull_error::{PullError, with_causes};

/// Pause between the attempts for an image. It doubles each time, up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Interval for checking the disk during a download.
const DISK_INTERVAL: Duration = Duration::from_millis(200);

impl ImagePuller {
    /// Sets the images that this node must keep.
    pub fn keep(&self, copies: Vec<ImageCopy>) {
        let copies = Some(copies);
        self.shared.copies.send_if_modified(|known| {
            let is_new = *known != copies;
            *known = copies;
            is_new
        });
    }

    /// Protects the images of [`Self::keep`] and downloads the missing ones, until dropped.
    /// `shortage` returns a description if the disk is nearly full, which aborts the download.
    pub async fn keep_copies(self, shortage: impl Fn() -> Option<String> + Send + Sync) {
        let downloading = Box::pin(self.download_copies(&shortage));
        tokio::join!(self.protect_copies(), downloading);
    }

    /// Gives the tag of a task to an image that has arrived as a copy. An error is only logged,
    /// because the task finds the image by its digest.
    pub(super) async fn tag_copy(&self, name: &Reference) {
        let images = self.shared.images.clone();
        let tag = name.clone();
        if let Err(error) = blocking(move || images.tag_copy(&tag)).await {
            let error = with_causes(&error);
            tracing::warn!(image = %name, %error, "failed to tag image");
        }
    }

    /// Writes each new list to the store, which protects its images from removal.
    async fn protect_copies(&self) {
        let mut copies = self.shared.copies.subscribe();
        loop {
            let digests = copies.borrow_and_update().as_deref().map(digests_of);
            let images = self.shared.images.clone();
            // Until the managers have sent a list, the one in the store stays in effect.
            let stored = match digests {
                Some(digests) => blocking(move || images.keep(&digests)).await,
                None => Ok(()),
            };
            if let Err(error) = &stored {
                let error = with_causes(error);
                tracing::error!(%error, "failed to store the list of kept images");
            }
            tokio::select! {
                Ok(()) = copies.changed() => {}
                () = sleep(PAUSE_MAX), if stored.is_err() => {}
                else => return,
            }
        }
    }

    /// Downloads one image at a time, which leaves most of the disk and the network to tasks.
    async fn download_copies(&self, shortage: &(dyn Fn() -> Option<String> + Sync)) {
        let mut copies = self.shared.copies.subscribe();
        // For each copy, the time of the next attempt and the pause before it. The sources are part
        // of the key, so a copy with new sources is tried immediately.
        let mut retries: BTreeMap<ImageCopy, (Instant, Duration)> = BTreeMap::new();
        loop {
            let mut missing = copies.borrow_and_update().clone().unwrap_or_default();
            missing.retain(|copy| !copy.sources.is_empty());
            retries.retain(|copy, _| missing.contains(copy));
            // `None` is the smallest key, so copies that were never tried come first.
            let due_at = |copy: &ImageCopy| retries.get(copy).map(|(time, _)| *time);
            let Some(copy) = missing.into_iter().min_by_key(due_at) else {
                // This cannot fail, because the puller owns the sender.
                copies.changed().await.ok();
                continue;
            };
            let retry = retries.get(&copy).copied();
            if let Some((time, _)) = retry {
                tokio::select! {
                    () = sleep_until(time) => {}
                    Ok(()) = copies.changed() => continue,
                }
            }
            let result = tokio::select! {
                biased;
                problem = wait_for_shortage(shortage) => Err(problem),
                () = self.wait_until_withdrawn(&copy.name) => Ok(()),
                copied = self.copy_from_any_source(&copy) => {
                    copied.map_err(|error| with_causes(&error).to_string())
                }
            };
            if let Err(error) = result {
                tracing::warn!(image = %copy.name, error, "failed to copy image, retrying");
            }
            // The pause also follows a success: the image stays in the list with its sources until
            // the managers have received this node's report.
            let pause = retry.map_or(PAUSE_MIN, |(_, pause)| PAUSE_MAX.min(pause * 2));
            retries.insert(copy, (Instant::now() + pause, pause));
        }
    }

    /// Waits until this node no longer needs to download an image.
    async fn wait_until_withdrawn(&self, name: &Reference) {
        let is_missing = |copy: &ImageCopy| copy.name == *name && !copy.sources.is_empty();
        let mut copies = self.shared.copies.subscribe();
        drop(copies.wait_for(|all| !all.iter().flatten().any(is_missing)).await);
    }

    async fn copy_from_any_source(&self, copy: &ImageCopy) -> Result<(), PullError> {
        let mut result = Ok(());
        for &(node, addr) in &copy.sources {
            result = self.copy_from(&copy.name, node, addr).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn copy_from(
        &self,
        name: &Reference,
        node: NodeId,
        addr: IpAddr,
    ) -> Result<(), PullError> {
        let id = match self.shared.images.find(name) {
            Some(id) => id,
            None => Box::pin(self.pull_from_node(name, node, addr)).await?,
        };
        let signatures = timeout(NODE_TIMEOUT, self.signatures_of_node(name, node, addr)).await;
        let Ok(Some(signatures)) = signatures else {
            let reason = "it did not send the signatures".to_owned();
            return Err(PullError::Node { node, reason });
        };
        let images = self.shared.images.clone();
        let merged = blocking(move || images.merge_signatures(&id, signatures)).await;
        merged.map_err(|source| PullError::Image { name: name.clone(), source })
    }
}

fn digests_of(copies: &[ImageCopy]) -> BTreeSet<Digest> {
    let digests = copies.iter().filter_map(|copy| copy.name.digest());
    digests.filter_map(|digest| digest.parse().ok()).collect()
}

/// Waits until the disk is nearly full. Copies must not use the space that is left for the Raft
/// log.
async fn wait_for_shortage(shortage: &(dyn Fn() -> Option<String> + Sync)) -> String {
    loop {
        if let Some(what) = shortage() {
            return format!("the node's disk is nearly full: {what}");
        }
        sleep(DISK_INTERVAL).await;
    }
}
