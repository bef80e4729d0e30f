//! Syncs new images to disk in the background. At startup, also rebuilds the tar archives of
//! layers, which other nodes and registries need, but early releases did not keep.

use std::time::Duration;

use background::blocking;
use image::ImageStore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::pull_error::with_causes;

/// Time without changes before a sync. A build writes the manifest and configuration of its image
/// right after its last layer. An immediate sync would block that until the layer is on disk.
const QUIET_PERIOD: Duration = Duration::from_millis(100);
/// Maximum delay of a sync while images keep changing.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Rebuilds missing archives, then syncs the images after each change, until `stop` is cancelled.
pub async fn sync_images(images: ImageStore, stop: CancellationToken) {
    let mut changes = images.watch();
    let store = images.clone();
    if let Err(error) = blocking(move || store.rebuild_archives()).await {
        tracing::error!(error = %with_causes(&error), "failed to create archives of images");
    }
    loop {
        let store = images.clone();
        if let Err(error) = blocking(move || store.sync()).await {
            tracing::error!(error = %with_causes(&error), "failed to write images to disk");
        }
        tokio::select! {
            biased; // A pending change is still synced before the stop.
            Ok(()) = changes.changed() => {}
            () = stop.cancelled() => return,
        }
        // A stop only ends this wait early: the next round syncs once more.
        let quiet =
            async { while let Ok(Ok(())) = timeout(QUIET_PERIOD, changes.changed()).await {} };
        stop.run_until_cancelled(timeout(DELAY_MAX, quiet)).await;
    }
}
