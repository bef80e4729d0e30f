//! The images of this machine.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use background::TaskGroup;
use events::Journal;
use image::ImageStore;
use image_transfer::{
    ImagePermissions, ImagePuller, ImageTransferService, PeerDialer, sync_images,
};
use registry::Client;
use types::image_copies::{CopyNeed, SPARE_DISK_PERCENT_MAX};

use crate::Error;

/// Image store, and the sources and permissions for transfers.
pub struct Images {
    pub(crate) dir: PathBuf,
    pub(crate) store: ImageStore,
    pub(crate) puller: ImagePuller,
    /// The images that the managers have permitted other nodes to read.
    pub(crate) permissions: ImagePermissions,
    pub(crate) registry: Client,
}

impl Images {
    /// Opens the image store in a directory, which is created if missing. Adds tasks that write new
    /// images to disk, and download the images that the managers want this node to keep.
    pub fn open(
        dir: &Path,
        registries: registry::Options,
        peers: Arc<dyn PeerDialer>,
        tasks: &TaskGroup,
        events: Journal,
    ) -> Result<Self, Error> {
        let store = ImageStore::open(dir, image::Options::default())?.with_events(events);
        let syncing = sync_images(store.clone(), tasks.stopping());
        tasks.spawn("writing images to disk", async move {
            syncing.await;
            Ok(())
        });
        let registry = Client::new(registries);
        let puller = ImagePuller::new(store.clone(), registry.clone(), Some(peers));
        let store_dir = dir.to_owned();
        let copying = puller.clone().keep_copies(move |need| disk_shortage(&store_dir, need));
        tasks.spawn_endless("copying images", copying);
        Ok(Self {
            dir: dir.to_owned(),
            puller,
            permissions: ImagePermissions::default(),
            store,
            registry,
        })
    }

    pub fn registry(&self) -> &Client {
        &self.registry
    }

    /// Service for other nodes, which may read images that the managers have permitted.
    pub fn service_for_nodes(&self) -> ImageTransferService {
        ImageTransferService::new(self.store.clone(), self.permissions.clone())
    }
}

/// Says why the disk is too full to download the copy of an image, if it is.
fn disk_shortage(dir: &Path, need: CopyNeed) -> Option<String> {
    match (need, host_check::disk::used_percent(dir)) {
        (CopyNeed::Spare, Ok(used @ SPARE_DISK_PERCENT_MAX..)) => {
            Some(format!("{used} % are used"))
        }
        (CopyNeed::Spare, Err(error)) => Some(format!("its usage is unknown: {error}")),
        _ => host_check::disk::shortage(dir),
    }
}
