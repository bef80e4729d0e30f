//! Conversions of the data that a deployment saves.

use types::stack::saving::{SavePlan, Storage, WrittenData};
use types::volume_trash::SavedCopy;

use super::ConvertError;
use super::field::{Field, decode};
use super::message::messages;
use crate::control::{self, written_data};

messages! {
    required SavePlan = control::SavePlan { data, kept_images }
        + saved: SavedCopy {
            deployment = deployment, deployed_at = deployed_at,
            is_retry = is_retry, is_rollback = is_rollback,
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
            Storage::Bind => written_data::Storage::Bind,
            Storage::Missing => written_data::Storage::Missing,
            Storage::Member => written_data::Storage::Member,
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
            written_data::Storage::Bind => Storage::Bind,
            written_data::Storage::Missing => Storage::Missing,
            written_data::Storage::Member => Storage::Member,
        };
        Ok(Self { name: message.name, storage })
    }
}
