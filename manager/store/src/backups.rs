//! The stored key and credentials of scheduled backups.

use std::collections::BTreeSet;

use prost::Message as _;
use proto::objects;
use seal::{StoreKey, Zeroizing};
use types::ServiceSpec;
use types::backup::BackupSettings;
use types::backup::{BackupRecord, Backups, Line, Repository, Subject};
use types::service::labels::BACKUP;
use types::{Cluster, SecretBytes};

use crate::State;

/// The associated data of the encryption.
const CONTEXT: &[u8] = b"backup repository";

/// The way in which a restored swarm continues its scheduled backups.
#[derive(Clone, Debug, Default)]
pub struct Continuation {
    /// The place from which the state has come, which can be a copy of the repositories, or have other
    /// credentials. `None` for a backup file.
    pub source: Option<Repository>,
    pub is_drill: bool,
}

impl State {
    #[must_use]
    pub fn backups(&self) -> Option<&Backups> {
        self.cluster()?.backups.as_ref()
    }

    /// Whether the data that no label names is saved too.
    #[must_use]
    pub fn saves_all(&self) -> bool {
        self.backups().is_some_and(|backups| backups.saves_all)
    }

    /// The schedule of a service: that of its label, or else the default. A service only uses the
    /// default if it has a record, because another one may save the same data.
    #[must_use]
    pub fn schedule_of(&self, spec: &ServiceSpec) -> Option<BackupSettings> {
        let has_default = || {
            self.saves_all()
                && !spec.labels.contains_key(BACKUP)
                && spec.mode.replicas().is_some()
                && spec.has_data_to_save()
        };
        spec.backup().or_else(|| has_default().then_some(BackupSettings::HOURLY))
    }

    /// The absolute paths in the backups of a service.
    #[must_use]
    pub fn saved_paths(&self, spec: &ServiceSpec) -> BTreeSet<String> {
        if self.saves_all() { spec.saved_paths() } else { spec.named_paths() }
    }

    /// A new service with a backup continues the records of a removed one with its name, whose
    /// repository it uses.
    #[must_use]
    pub fn backup_record(&self, subject: Subject) -> Option<&BackupRecord> {
        let backups = self.backups()?;
        backups.record(subject).or_else(|| {
            let spec = &self.service(subject.service?)?.spec;
            let name = self.schedule_of(spec).map(|_| format!("{}.{}", spec.name, subject.slot))?;
            backups.records.iter().find(|record| record.name == name)
        })
    }

    /// The records of the swarm and of the services that exist.
    pub fn present_backup_records(&self) -> impl Iterator<Item = &BackupRecord> {
        let records = self.backups().into_iter().flat_map(|backups| &backups.records);
        records.filter(|record| record.subject.service.is_none_or(|id| self.service(id).is_some()))
    }

    /// The settings of `backup setup`, with the key. `None` before it, or if they are unreadable.
    #[must_use]
    pub fn backup_destination(&self) -> Option<Repository> {
        let key = StoreKey::try_from(self.cluster()?.content_key.bytes()).ok()?;
        let plain = key.open(CONTEXT, &self.backups()?.sealed).ok()?;
        let stored = objects::Repository::decode(plain.as_slice()).ok()?.try_into().ok()?;
        Some(Repository {
            lines: self.backup_lines(),
            is_read_only: self.backups()?.is_drill,
            ..stored
        })
    }

    /// The value for [`Repository::lines`]. The own line is the time of the last recovery.
    #[must_use]
    pub fn backup_lines(&self) -> Vec<Line> {
        let mut lines = vec![Line::default()];
        lines.extend(self.backups().into_iter().flat_map(|backups| &backups.lines));
        lines.extend(self.cluster().map(|cluster| cluster.access.recovered_at));
        lines.dedup();
        lines
    }

    /// The cluster after its restore. `None` if it has no scheduled backups.
    pub fn with_continued_backups(
        &self,
        continuation: Continuation,
    ) -> Result<Option<Cluster>, seal::Error> {
        let (Some(cluster), Some(stored)) = (self.cluster(), self.backup_destination()) else {
            return Ok(None);
        };
        let mut source = continuation.source.unwrap_or_else(|| stored.clone());
        if source.image.is_empty() {
            source.image = stored.image;
        }
        // A drill must not tell the monitor of the original that all is well.
        let is_original = source.address == stored.address && !continuation.is_drill;
        source.ping_url = if is_original { stored.ping_url } else { SecretBytes::default() };
        let mut cluster = Cluster::clone(cluster);
        let backups = cluster.backups.get_or_insert_default();
        backups.sealed =
            seal_destination(&StoreKey::try_from(cluster.content_key.bytes())?, &source)?;
        backups.address = source.address;
        backups.image = source.image;
        backups.lines = self.backup_lines();
        backups.is_drill = continuation.is_drill;
        if !backups.is_drill
            && let Some(record) = backups.record_mut(Subject::SWARM)
        {
            // The next recovery only finds the new line through a snapshot of the swarm.
            record.requests += 1;
        }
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
