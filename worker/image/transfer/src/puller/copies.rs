//! Keeps the copies of images that the managers want on this node, because no registry has them,
//! or only for a login.
//!
//! The managers send a list. It names sources (nodes that have an image) until this node has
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
use types::id::OsRandom;
use types::image::Reference;
use types::image_copies::{CopyNeed, ImageCopy};
use types::{NodeId, TaskId};

use super::ImagePuller;
use super::trust::NODE_TIMEOUT;
use crate::pull_error::{PullError, with_causes};

/// Pause between the attempts for an image. It doubles each time, up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Pause after the list could not be written to disk.
const WRITE_PAUSE: Duration = Duration::from_secs(60);
const DISK_INTERVAL: Duration = Duration::from_millis(200);

/// The next attempt to download a copy.
#[derive(Clone, Copy)]
struct Retry {
    due_at: Instant,
    pause: Duration,
}

impl ImagePuller {
    /// Sets the images that this node must keep.
    pub fn keep(&self, copies: Vec<ImageCopy>) {
        let received = Some(copies);
        self.shared.copies.send_if_modified(|known| {
            let is_new = *known != received;
            *known = received;
            is_new
        });
    }

    /// Protects the images of [`Self::keep`] and downloads the missing ones, until dropped.
    /// `disk_shortage` returns a description if the disk is too full for a copy with that need,
    /// which aborts the download.
    pub async fn keep_copies(
        self,
        disk_shortage: impl Fn(CopyNeed) -> Option<String> + Send + Sync,
    ) {
        let downloading = Box::pin(self.download_copies(&disk_shortage)); // A large future.
        tokio::join!(self.protect_copies(), downloading);
    }

    /// Copies the image that the tag of `name` means in the swarm to this node, and returns it as
    /// `REPOSITORY@DIGEST`. The copy gets no tag, which would be outdated after the next build.
    ///
    /// # Errors
    /// If the image was built or loaded on nodes that do not provide it now.
    #[boxed::future]
    pub async fn copy_tagged(&self, name: &Reference) -> Result<Option<Reference>, PullError> {
        let Some(sources) = self.shared.sources.borrow().clone() else { return Ok(None) };
        // A digest alone would select any image, so the tag must lead to the same one.
        let tag = name.clone().without_digest().with_default_tag();
        let request = TaskId::generate(&mut OsRandom);
        let Some((copy, nodes)) = sources.tagged(request, &tag).await else { return Ok(None) };
        if name.digest().is_some() && name.digest() != copy.name.digest() {
            return Ok(None);
        }
        let copied = self.copy_from_any_source(&copy).await;
        match self.shared.images.find(&copy.name) {
            Some(_) => Ok(Some(copy.name)),
            None if nodes.is_empty() => Ok(None),
            None => {
                let source = copied.err().map(Box::new);
                Err(PullError::OnlyOnNodes { name: tag.to_string(), nodes, source })
            }
        }
    }

    /// Gives an image that arrived as a copy the tag in a task's `name`. An error is only logged,
    /// because the task finds the image by its digest.
    pub(super) async fn tag_copy(&self, name: &Reference) {
        let images = self.shared.images.clone();
        let tag = name.clone();
        if let Err(error) = blocking(move || images.tag_copy(&tag)).await {
            let error = with_causes(&error);
            tracing::warn!(image = %name, %error, "failed to tag image");
        }
    }

    /// Writes each new list to the image store, which protects its images from removal.
    async fn protect_copies(&self) {
        let mut list = self.shared.copies.subscribe();
        loop {
            let digests = list.borrow_and_update().as_deref().map(digests_of);
            let images = self.shared.images.clone();
            // Until the managers have sent a list, the one on disk stays in effect.
            let stored = match digests {
                Some(digests) => blocking(move || images.set_kept(&digests)).await,
                None => Ok(()),
            };
            if let Err(error) = &stored {
                let error = with_causes(error);
                tracing::error!(%error, "failed to store the list of kept images");
            }
            tokio::select! {
                Ok(()) = list.changed() => {}
                () = sleep(WRITE_PAUSE), if stored.is_err() => {}
                else => return,
            }
        }
    }

    /// Downloads one image at a time, which leaves most of the disk and the network to tasks.
    async fn download_copies(&self, shortage: &(dyn Fn(CopyNeed) -> Option<String> + Sync)) {
        let mut list = self.shared.copies.subscribe();
        // The sources are part of the key, so a copy with new sources is tried immediately.
        let mut retries: BTreeMap<ImageCopy, Retry> = BTreeMap::new();
        loop {
            let mut missing = list.borrow_and_update().clone().unwrap_or_default();
            missing.retain(|copy| !copy.sources.is_empty());
            if missing.iter().any(|copy| is_urgent(copy, &retries)) {
                missing.retain(|copy| copy.need == CopyNeed::Required);
            }
            retries.retain(|copy, _| missing.contains(copy));
            // `None` is the smallest key, so copies that were never tried come first.
            let due_at = |copy: &ImageCopy| retries.get(copy).map(|retry| retry.due_at);
            let Some(copy) = missing.into_iter().min_by_key(due_at) else {
                list.changed().await.expect("the puller owns the sender");
                continue;
            };
            let retry = retries.get(&copy).copied();
            if let Some(retry) = retry {
                tokio::select! {
                    () = sleep_until(retry.due_at) => {}
                    Ok(()) = list.changed() => continue,
                }
            }
            let is_spare = copy.need == CopyNeed::Spare;
            let has_urgent = |list: &Option<Vec<ImageCopy>>| {
                list.iter().flatten().any(|other| is_urgent(other, &retries))
            };
            let result = tokio::select! {
                biased;
                problem = wait_for_shortage(shortage, copy.need) => Err(problem),
                () = self.wait_until_withdrawn(&copy.name) => Ok(()),
                Ok(_) = list.wait_for(has_urgent), if is_spare => continue,
                copied = self.copy_from_any_source(&copy) => {
                    copied.map_err(|error| with_causes(&error).to_string())
                }
            };
            // A disk can stay too full for spare copies for years, which must not fill the log.
            let is_known = is_spare && retry.is_some_and(|last| last.pause == PAUSE_MAX);
            if let Some(error) = result.err().filter(|_| !is_known) {
                tracing::warn!(image = %copy.name, error, "failed to copy image, retrying");
            }
            // The pause also follows a success: the image stays in the list with its sources until
            // the managers have received this node's report.
            let pause = retry.map_or(PAUSE_MIN, |last| PAUSE_MAX.min(last.pause * 2));
            retries.insert(copy, Retry { due_at: Instant::now() + pause, pause });
        }
    }

    /// Waits until this node no longer needs to download an image.
    async fn wait_until_withdrawn(&self, name: &Reference) {
        let is_missing = |copy: &ImageCopy| copy.name == *name && !copy.sources.is_empty();
        let is_withdrawn = |list: &Option<Vec<ImageCopy>>| !list.iter().flatten().any(is_missing);
        // This cannot fail, because the puller owns the sender.
        drop(self.shared.copies.subscribe().wait_for(is_withdrawn).await);
    }

    /// Tries the sources in order. If all fail, the error of the last one is returned.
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
        let response = timeout(NODE_TIMEOUT, self.signatures_of_node(name, node, addr)).await;
        let Ok(Some(signatures)) = response else {
            let reason = "it did not send the signatures".to_owned();
            return Err(PullError::Node { node, reason });
        };
        let images = self.shared.images.clone();
        let merged = blocking(move || images.merge_signatures(&id, signatures)).await;
        merged.map_err(|source| PullError::Image { name: name.clone(), source })
    }
}

/// Commands wait for required copies, so spare ones give way to them, unless they keep failing.
fn is_urgent(copy: &ImageCopy, retries: &BTreeMap<ImageCopy, Retry>) -> bool {
    let keeps_failing = retries.get(copy).is_some_and(|retry| retry.pause == PAUSE_MAX);
    copy.need == CopyNeed::Required && !copy.sources.is_empty() && !keeps_failing
}

/// The managers list each copy with a digest, so no copy is left out.
fn digests_of(copies: &[ImageCopy]) -> BTreeSet<Digest> {
    let digests = copies.iter().filter_map(|copy| copy.name.digest());
    digests.filter_map(|digest| digest.parse().ok()).collect()
}

/// Waits until the disk is nearly full. Copies must not use the space that is left for the Raft
/// log.
async fn wait_for_shortage(
    shortage: &(dyn Fn(CopyNeed) -> Option<String> + Sync),
    need: CopyNeed,
) -> String {
    loop {
        if let Some(description) = shortage(need) {
            return format!("the node's disk is nearly full: {description}");
        }
        sleep(DISK_INTERVAL).await;
    }
}
