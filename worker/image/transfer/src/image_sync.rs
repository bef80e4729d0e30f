//! Writes new images to disk in the background. At startup, also rebuilds the layer archives that
//! early releases did not keep.

use std::time::Duration;

use background::blocking;
use image::ImageStore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::pull_error::with_causes;

/// Time without changes before the files are written. A build adds its image right after its last
/// layer. An immediate sync would block these small writes until the whole layer is on disk.
const QUIET: Duration = Duration::from_millis(100);
/// Maximum delay of a sync while images keep changing.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Calls [`ImageStore::sync`] after the images have changed, until `stop` is cancelled.
pub async fn sync_images(images: ImageStore, stop: CancellationToken) {
    let mut changes = images.watch();
    let store = images.clone();
    if let Err(error) = blocking(move || store.rebuild_archives()).await {
        let error = with_causes(&error);
        tracing::error!(%error, "failed to create archives of images");
    }
    loop {
        let store = images.clone();
        if let Err(error) = blocking(move || store.sync()).await {
            tracing::error!(error = %with_causes(&error), "failed to write images to disk");
        }
        tokio::select! {
            biased;
            Ok(()) = changes.changed() => {}
            () = stop.cancelled() => return,
        }
        // Waits until nothing has changed for `QUIET`, but at most for `DELAY_MAX`.
        let quiet = async { while let Ok(Ok(())) = timeout(QUIET, changes.changed()).await {} };
        stop.run_until_cancelled(timeout(DELAY_MAX, quiet)).await;
    }
}
