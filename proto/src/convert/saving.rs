//! Conversions of the data that a deployment saves.

use types::stack::saving::{SaveCommand, SavePlan, SaveStep, SavedData, Storage, WrittenData};
use types::volume_trash::SavedCopy;

use super::ConvertError;
use super::field::{Field, decode};
use super::message::messages;
use crate::control::{self, written_data};

crate::same_variants! {
    SaveStep = crate::daemon::advance_save_request::Step { Reserved, Copied, Paused, Ended }
}

messages! {
    required SaveCommand = control::SaveCommand { command; node = node_id, task = task_id }
    required SavedData = control::SavedData { plan, copies }
    required SavePlan = control::SavePlan { data, commands, kept_images }
        + saved: SavedCopy {
            deployment = deployment, deployed_at = deployed_at,
            is_retry = is_retry, is_rollback = is_rollback, shares_files = shares_files,
        }
}

impl Field<control::WrittenData> for WrittenData {
    fn encode(&self) -> control::WrittenData {
        let mut message =
            control::WrittenData { name: self.name.clone(), ..control::WrittenData::default() };
        let storage = match &self.storage {
            Storage::Node { id, hostname } => {
                message.node_id = id.to_string();
                message.hostname.clone_from(hostname);
                written_data::Storage::Node
            }
            Storage::Shared => written_data::Storage::Shared,
            Storage::Missing => written_data::Storage::Missing,
        };
        message.set_storage(storage);
        message
    }

    fn decode(message: control::WrittenData) -> Result<Self, ConvertError> {
        let storage = match message.storage() {
            written_data::Storage::Node => Storage::Node {
                id: decode("node_id", message.node_id)?,
                hostname: message.hostname,
            },
            written_data::Storage::Shared => Storage::Shared,
            written_data::Storage::Missing => Storage::Missing,
        };
        Ok(Self { name: message.name, storage })
    }
}

impl From<&WrittenData> for control::WrittenData {
    fn from(data: &WrittenData) -> Self {
        data.encode()
    }
}
