//! Conversions of the trash of a node's volumes.

use std::time::Duration;

use types::Timestamp;
use types::volume_trash::{
    Disposal, PresentVolume, RestoreMode, Restored, SavedCopy, TrashEntry, TrashListing,
    TrashReason,
};

use super::ConvertError;
use super::message::plain_messages;
use crate::daemon::restore_from_trash_request::Mode;
use crate::daemon::{self, trash_entry::Reason};

crate::same_variants! {
    TrashReason = Reason {
        Removed, ReplacedByImport, ReplacedByRestore, ReplacedByRollback, Saved, Unknown,
    }
}

plain_messages! {
    PresentVolume = daemon::PresentVolume { name, stack, is_in_use, has_local_user, is_owned }
}

impl From<&SavedCopy> for daemon::SavedCopy {
    fn from(saved: &SavedCopy) -> Self {
        Self {
            deployment: saved.deployment,
            deployed_at: saved.deployed_at.0,
            is_retry: saved.is_retry,
            is_rollback: saved.is_rollback,
            shares_files: saved.shares_files,
        }
    }
}

impl From<daemon::SavedCopy> for SavedCopy {
    fn from(message: daemon::SavedCopy) -> Self {
        Self {
            deployment: message.deployment,
            deployed_at: Timestamp(message.deployed_at),
            is_retry: message.is_retry,
            is_rollback: message.is_rollback,
            shares_files: message.shares_files,
        }
    }
}

impl From<&TrashEntry> for daemon::TrashEntry {
    fn from(entry: &TrashEntry) -> Self {
        Self {
            id: entry.id.clone(),
            volume: entry.volume.clone(),
            stack: entry.stack.clone(),
            reason: Reason::from(entry.reason).into(),
            task: entry.task.clone(),
            saved: entry.saved.as_ref().map(Into::into),
            created_at: entry.created_at.0,
            age_nanos: u64::try_from(entry.age.as_nanos()).unwrap_or(u64::MAX),
            size_bytes: entry.size_bytes,
        }
    }
}

impl From<daemon::TrashEntry> for TrashEntry {
    fn from(message: daemon::TrashEntry) -> Self {
        let reason = message.reason().into();
        Self {
            id: message.id,
            volume: message.volume,
            stack: message.stack,
            reason,
            task: message.task,
            saved: message.saved.map(Into::into),
            created_at: Timestamp(message.created_at),
            age: Duration::from_nanos(message.age_nanos),
            size_bytes: message.size_bytes,
        }
    }
}

impl From<TrashListing> for daemon::ListTrashResponse {
    fn from(listing: TrashListing) -> Self {
        Self {
            entries: listing.entries.iter().map(Into::into).collect(),
            volumes: listing.volumes.iter().map(Into::into).collect(),
        }
    }
}

impl From<daemon::ListTrashResponse> for TrashListing {
    fn from(response: daemon::ListTrashResponse) -> Self {
        Self {
            entries: response.entries.into_iter().map(Into::into).collect(),
            volumes: response.volumes.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<Disposal> for daemon::VolumeDisposal {
    fn from(disposal: Disposal) -> Self {
        match disposal {
            Disposal::NothingKept => Self::default(),
            Disposal::InTrash(entry) => Self { entry, had_no_room: false },
            Disposal::NoRoom => Self { entry: String::new(), had_no_room: true },
        }
    }
}

impl From<daemon::VolumeDisposal> for Disposal {
    fn from(message: daemon::VolumeDisposal) -> Self {
        if message.had_no_room {
            Self::NoRoom
        } else if message.entry.is_empty() {
            Self::NothingKept
        } else {
            Self::InTrash(message.entry)
        }
    }
}

impl daemon::RestoreFromTrashRequest {
    #[must_use]
    pub fn new(id: &str, mode: RestoreMode, name: Option<&str>) -> Self {
        let mode = match mode {
            RestoreMode::Fail => Mode::Fail,
            RestoreMode::Replace => Mode::Replace,
        };
        Self { id: id.to_owned(), mode: mode.into(), name: name.map(str::to_owned) }
    }

    pub fn restore_mode(&self) -> Result<RestoreMode, ConvertError> {
        match Mode::try_from(self.mode) {
            Ok(Mode::Fail) => Ok(RestoreMode::Fail),
            Ok(Mode::Replace) => Ok(RestoreMode::Replace),
            Err(_) => {
                let problem = format!("{} is neither FAIL nor REPLACE", self.mode);
                Err(ConvertError::new("mode", problem))
            }
        }
    }
}

impl From<Restored> for daemon::RestoreFromTrashResponse {
    fn from(restored: Restored) -> Self {
        Self {
            volume: restored.volume,
            replaced: Some(restored.replaced.into()),
            is_unreported: restored.is_unreported,
        }
    }
}

impl From<daemon::RestoreFromTrashResponse> for Restored {
    fn from(response: daemon::RestoreFromTrashResponse) -> Self {
        Self {
            volume: response.volume,
            replaced: response.replaced.unwrap_or_default().into(),
            is_unreported: response.is_unreported,
        }
    }
}
