//! The state that the requests of builds share.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::broadcast;
use types::image::Reference;
use worker_api::images::{ImageId, Images};

use super::session::Sessions;

/// Maximum number of cancellations that are queued for a running build.
const CANCELED_MAX: usize = 64;

/// The sessions, cancellations and multi-platform results of all builds.
pub struct Builds {
    pub(crate) sessions: Sessions,
    /// Broadcasts the IDs from `POST /build/cancel` to the running builds.
    pub(crate) canceled: broadcast::Sender<String>,
    /// The images of builds for several platforms, by name. In the store, only the first image has
    /// the name, but a push of the name must upload all of them: older versions of buildx repeat
    /// the push of a build in this way.
    platforms: Mutex<BTreeMap<Reference, Vec<ImageId>>>,
}

impl Default for Builds {
    fn default() -> Self {
        Self {
            sessions: Sessions::default(),
            canceled: broadcast::Sender::new(CANCELED_MAX),
            platforms: Mutex::default(),
        }
    }
}

impl Builds {
    /// Records the images of a multi-platform build under each of its names. Forgets the entries
    /// whose name no longer refers to their first image.
    pub(super) fn record(&self, store: &Images, names: &[Reference], images: &[ImageId]) {
        let mut all = self.platforms.lock();
        all.extend(names.iter().map(|name| (name.clone(), images.to_vec())));
        all.retain(|name, images| images.len() > 1 && store.find(name) == Some(images[0]));
    }

    /// The images for all platforms, if the image with this name was built for several.
    pub(crate) fn platforms(&self, store: &Images, name: &Reference) -> Option<Vec<ImageId>> {
        let all = self.platforms.lock();
        let images = all.get(name).filter(|images| store.find(name) == images.first().copied());
        images.cloned()
    }
}
