//! Passes the owners of volumes from the leader's notices to the volume store.

use agent::NodeNotice;
use background::blocking;
use tokio::sync::watch;
use volume::VolumeStore;

/// Applies the latest list whenever it or the volumes change, because a list can name a volume
/// before the volume arrives. Runs until it is dropped.
pub(crate) async fn follow(mut notices: watch::Receiver<Option<NodeNotice>>, volumes: VolumeStore) {
    let mut changes = volumes.watch();
    // A notice from before the start of this worker may be from another swarm.
    let mut latest = None;
    loop {
        tokio::select! {
            Ok(()) = notices.changed() => {
                latest = notices.borrow().as_ref().map(|notice| notice.volume_owners.clone());
            }
            Ok(()) = changes.changed() => {}
        }
        if let Some(list) = latest.clone() {
            let store = volumes.clone();
            blocking(move || store.set_owners(&list)).await;
        }
    }
}
