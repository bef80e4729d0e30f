//! The trash of this machine's volumes.

use std::time::Duration;

use background::blocking;
use tokio::time::Instant;
use types::deployer::Confinement;
use types::volume_trash::{RestoreMode, Restored, TrashListing};

use super::Volumes;
use crate::Error;

/// How long a restore waits for tasks that are about to end, as after a scale to 0.
const END_WAIT_MAX: Duration = Duration::from_secs(3);
const END_POLL: Duration = Duration::from_millis(50);

impl Volumes {
    /// The entries of the trash, and the volumes that they could replace.
    pub async fn list_trash(&self, deployer: Option<Confinement>) -> Result<TrashListing, Error> {
        self.note_stopped_containers().await?;
        let store = self.store.clone();
        Ok(blocking(move || store.list_trash(deployer.as_ref())).await)
    }

    /// Like [`Self::list_trash`], without the sizes.
    pub async fn list_unmeasured_trash(&self, deployer: Option<Confinement>) -> TrashListing {
        let store = self.store.clone();
        blocking(move || store.list_unmeasured_trash(deployer.as_ref())).await
    }

    /// The bytes of each entry of the trash.
    pub async fn trash_sizes(&self) -> Vec<u64> {
        let store = self.store.clone();
        blocking(move || store.trash_sizes()).await
    }

    /// Turns an entry into a volume, and waits briefly until the managers know it.
    pub async fn restore(
        &self,
        id: String,
        mode: RestoreMode,
        name: Option<String>,
        deployer: Option<Confinement>,
    ) -> Result<Restored, Error> {
        self.note_stopped_containers().await?;
        let store = self.store.clone();
        let attempt = move || store.restore_entry(&id, mode, name.as_deref(), deployer.as_ref());
        let deadline = Instant::now() + END_WAIT_MAX;
        let restored = loop {
            match blocking(attempt.clone()).await {
                Err(volume::Error::InUse { is_local: false, .. }) if Instant::now() < deadline => {
                    tokio::time::sleep(END_POLL).await;
                }
                result => break result?,
            }
        };
        let is_unreported = !self.store.until_reported(&restored.volume).await;
        Ok(Restored { is_unreported, ..restored })
    }

    /// Deletes entries for good. Returns the IDs of those that have existed.
    pub async fn empty_trash(&self, ids: Vec<String>) -> Result<Vec<String>, Error> {
        let store = self.store.clone();
        Ok(blocking(move || store.delete_entries(&ids)).await?)
    }
}
