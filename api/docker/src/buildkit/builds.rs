//! The state that the requests of builds share.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::broadcast;
use types::image::Reference;
use worker_api::images::{ImageId, Images};

use super::session::Sessions;

/// Maximum number of cancellations that are queued for a running build.
const CANCELLATIONS_MAX: usize = 64;

/// The sessions, cancellations and multi-platform results of all builds.
pub struct Builds {
    pub(crate) sessions: Sessions,
    /// Broadcasts the IDs from `POST /build/cancel` to the running builds.
    pub(crate) cancellations: broadcast::Sender<String>,
    /// The images of builds for several platforms, by name. In the image store, only the first has
    /// the name. But older versions of buildx push the name again with `POST /images/NAME/push`,
    /// which must upload all of them.
    platform_images: Mutex<BTreeMap<Reference, Vec<ImageId>>>,
}

impl Default for Builds {
    fn default() -> Self {
        Self {
            sessions: Sessions::default(),
            cancellations: broadcast::Sender::new(CANCELLATIONS_MAX),
            platform_images: Mutex::default(),
        }
    }
}

impl Builds {
    /// Records the images of a build under each of its names, if it has several platforms. Forgets
    /// the entries whose name no longer refers to their first image.
    pub(super) fn record(&self, store: &Images, names: &[Reference], images: &[ImageId]) {
        let mut by_name = self.platform_images.lock();
        by_name.extend(names.iter().map(|name| (name.clone(), images.to_vec())));
        by_name.retain(|name, ids| ids.len() > 1 && store.find(name) == Some(ids[0]));
    }

    /// The images for all platforms, if the image with this name was built for several.
    pub(crate) fn platform_images(&self, store: &Images, name: &Reference) -> Option<Vec<ImageId>> {
        let by_name = self.platform_images.lock();
        by_name.get(name).filter(|ids| store.find(name) == Some(ids[0])).cloned()
    }
}
