//! The facts about images for the node's collector: when they were last used, and how they came.
//!
//! The time of the last use is the modification time of the image's configuration file.

use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};

use oci::ImageId;
use rustix::io::Errno;
use types::Timestamp;
use types::image_tag::{TagOrigin, Visibility};

use crate::store_dir::{DAMAGED, StoreDir};
use crate::{Error, ImageStore, ImageSummary, Room, partial};

#[derive(Clone, Debug)]
pub struct ImageUsage {
    pub image: ImageSummary,
    /// When it has arrived, or a container or a build has last used it.
    pub used_at: Timestamp,
    /// Whether the node has only downloaded it, and it is not known to be a build of the swarm.
    pub is_download: bool,
    /// Whether a service has had it.
    pub was_deployed: bool,
}

impl ImageStore {
    pub fn room(&self) -> &Room {
        &self.dir.room
    }

    /// Records that an image is used now.
    pub fn touch(&self, id: &ImageId) {
        self.dir.touch(*id);
    }

    /// Like [`Self::touch`], and notifies the watchers of the store. A node with more images than
    /// it can report then includes this one.
    pub fn touch_and_notify(&self, id: &ImageId) {
        self.touch(id);
        self.dir.changed.send_replace(());
    }

    /// The time of the last use, unless it cannot be read. Takes no lock.
    pub fn used_at(&self, id: &ImageId) -> Option<Timestamp> {
        let modified = self.dir.blob(id.0).metadata().ok()?.modified().ok()?;
        Some(Timestamp::default().plus(modified.duration_since(UNIX_EPOCH).ok()?))
    }

    /// The images whose last use is known, starting with the one that was unused for longest.
    pub fn by_last_use(&self) -> Vec<ImageUsage> {
        let usage_of = |image: ImageSummary| {
            let was_kept = self.dir.state().database.images.get(&image.id)?.was_kept;
            let count = |origin| image.tags.iter().filter(|tag| tag.origin == origin).count();
            // A name that was stored without an origin may be that of a build.
            let has_own_name =
                count(TagOrigin::Pulled) + count(TagOrigin::Resolved) < image.names.len();
            let is_copy_of_build = was_kept && image.visibility == Visibility::Unknown;
            let is_download = !(image.repo_digests.is_empty() || has_own_name || is_copy_of_build);
            let was_deployed = was_kept || (!has_own_name && count(TagOrigin::Resolved) > 0);
            Some(ImageUsage { used_at: self.used_at(&image.id)?, is_download, was_deployed, image })
        };
        let mut images: Vec<_> = self.list().into_iter().filter_map(usage_of).collect();
        images.sort_by_key(|usage| (usage.used_at, usage.image.id));
        images
    }

    /// Removes an image with all its names, unless it was used after `usage` was read. Returns
    /// whether it did. `in_use` is called as in [`ImageStore::remove`].
    pub fn remove_unused(
        &self,
        usage: &ImageUsage,
        in_use: &dyn Fn(&ImageId) -> bool,
    ) -> Result<bool, Error> {
        let must_stay = |id: &ImageId| in_use(id) || self.used_at(id) != Some(usage.used_at);
        let force = true;
        match self.remove(&usage.image.id.to_string(), force, &must_stay) {
            Ok(_) => Ok(true),
            Err(Error::InUse { .. } | Error::UnknownImage { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes the old layers of interrupted pulls, unless a running pull may count on them.
    pub fn remove_abandoned_layers(&self) {
        if self.dir.receiving.is_idle() {
            partial::sweep(&self.dir.partial());
        }
    }

    /// Deletes the layers of damaged images. No container may be running.
    pub fn remove_damaged_layers(&self) {
        if let Err(error) = files::remove_tree(&self.dir.path().join(DAMAGED)) {
            tracing::warn!(%error, "failed to remove the layers of damaged images");
        }
    }

    /// Whether the file system refuses all writes.
    ///
    /// After an error, XFS and the ext4 of recent kernels do not set the read-only flag of the
    /// mount. Opening a file for writing shows their state, and writes nothing.
    pub fn is_read_only(&self) -> bool {
        let opened = File::options().write(true).open(self.dir.lock_file());
        opened.is_err_and(|error| {
            matches!(Errno::from_io_error(&error), Some(Errno::ROFS | Errno::IO))
        })
    }
}

impl StoreDir {
    pub(crate) fn touch(&self, id: ImageId) {
        let now = UNIX_EPOCH + Duration::from_nanos(Timestamp::now().0);
        if let Err(error) = File::open(self.blob(id.0)).and_then(|file| file.set_modified(now)) {
            tracing::debug!(image = %id, %error, "failed to record the use of an image");
        }
    }
}
