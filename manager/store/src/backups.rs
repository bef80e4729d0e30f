//! The stored key and credentials of scheduled backups.

use prost::Message as _;
use proto::objects;
use seal::{StoreKey, Zeroizing};
use types::backup::{BackupRecord, Backups, Repository, Subject};
use types::{Cluster, SecretBytes};

use crate::State;

/// The associated data of the encryption.
const CONTEXT: &[u8] = b"backup repository";

impl State {
    #[must_use]
    pub fn backups(&self) -> Option<&Backups> {
        self.cluster()?.backups.as_ref()
    }

    /// A new service with a backup continues the records of a removed one with its name, whose
    /// repository it uses.
    #[must_use]
    pub fn backup_record(&self, subject: Subject) -> Option<&BackupRecord> {
        let backups = self.backups()?;
        backups.record(subject).or_else(|| {
            let spec = &self.service(subject.service?)?.spec;
            let name = spec.backup().map(|_| format!("{}.{}", spec.name, subject.slot))?;
            backups.records.iter().find(|record| record.name == name)
        })
    }

    /// The settings of `backup setup`, with the key. `None` before it, or if they are unreadable.
    #[must_use]
    pub fn backup_destination(&self) -> Option<Repository> {
        let key = StoreKey::try_from(self.cluster()?.content_key.bytes()).ok()?;
        let plain = key.open(CONTEXT, &self.backups()?.sealed).ok()?;
        objects::Repository::decode(plain.as_slice()).ok()?.try_into().ok()
    }

    /// The cluster after its restore from `source`, which can be a copy of its repositories, or have
    /// other credentials. `None` if the cluster has no scheduled backups.
    pub fn with_backups_at(&self, mut source: Repository) -> Result<Option<Cluster>, seal::Error> {
        let (Some(cluster), Some(stored)) = (self.cluster(), self.backup_destination()) else {
            return Ok(None);
        };
        if source.image.is_empty() {
            source.image = stored.image;
        }
        // A drill must not tell the monitor of the original that all is well.
        if source.address == stored.address {
            source.ping_url = stored.ping_url;
        }
        let sealed = seal_destination(&StoreKey::try_from(cluster.content_key.bytes())?, &source)?;
        let mut cluster = Cluster::clone(cluster);
        let Repository { address, image, .. } = source;
        cluster.backups =
            cluster.backups.map(|backups| Backups { address, image, sealed, ..backups });
        Ok(Some(cluster))
    }
}

/// The value for [`Backups::sealed`].
pub fn seal_destination(key: &StoreKey, destination: &Repository) -> Result<Vec<u8>, seal::Error> {
    key.seal(CONTEXT, Zeroizing::new(objects::Repository::from(destination).encode_to_vec()))
}

/// One repository at a destination. It has its own password instead of the key.
#[must_use]
pub fn repository(destination: &Repository, name: &str) -> Repository {
    let password = seal::repository_password(destination.password.bytes(), name);
    Repository {
        name: name.to_owned(),
        password: SecretBytes::new(password.into_bytes()),
        ping_url: SecretBytes::default(),
        ..destination.clone()
    }
}
