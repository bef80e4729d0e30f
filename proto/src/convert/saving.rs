//! Conversions of the data that a deployment saves.

use types::stack::saving::{SavePlan, Storage, WrittenData};
use types::volume_trash::SavedCopy;

use super::ConvertError;
use super::field::{Field, decode};
use super::message::messages;
use crate::control::{self, written_data};

messages! {
    omitted SavePlan = control::SavePlan { data, kept_images }
        + saved: SavedCopy {
            deployment = deployment, deployed_at = deployed_at,
            is_retry = is_retry, is_rollback = is_rollback,
        }
}

impl Field<control::WrittenData> for WrittenData {
    fn encode(&self) -> control::WrittenData {
        let (storage, node_id) = match self.storage {
            Storage::Node(id) => (written_data::Storage::Node, id.to_string()),
            Storage::Shared => (written_data::Storage::Shared, String::new()),
            Storage::Bind => (written_data::Storage::Bind, String::new()),
            Storage::Missing => (written_data::Storage::Missing, String::new()),
            Storage::Member => (written_data::Storage::Member, String::new()),
        };
        control::WrittenData {
            name: self.name.clone(),
            storage: storage.into(),
            node_id,
            hostname: self.hostname.clone(),
        }
    }

    fn decode(message: control::WrittenData) -> Result<Self, ConvertError> {
        let storage = match message.storage() {
            written_data::Storage::Node => Storage::Node(decode("node_id", message.node_id)?),
            written_data::Storage::Shared => Storage::Shared,
            written_data::Storage::Bind => Storage::Bind,
            written_data::Storage::Missing => Storage::Missing,
            written_data::Storage::Member => Storage::Member,
        };
        Ok(Self { name: message.name, storage, hostname: message.hostname })
    }
}
