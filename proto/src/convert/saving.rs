//! Conversions of the data that a deployment saves.

use types::stack::saving::{Place, SavePlan, WrittenData};
use types::volume_trash::SavedCopy;

use super::ConvertError;
use super::field::{Field, decode};
use super::message::messages;
use crate::control::{self, written_data};

messages! {
    omitted SavePlan = control::SavePlan { data, kept_images }
        + saved: SavedCopy {
            deployment = deployment, deployed_at = deployed_at, images = images,
            is_retry = is_retry, is_rollback = is_rollback,
        }
}

impl Field<control::WrittenData> for WrittenData {
    fn encode(&self) -> control::WrittenData {
        let (place, node_id) = match self.place {
            Place::Node(id) => (written_data::Place::Node, id.to_string()),
            Place::Shared => (written_data::Place::Shared, String::new()),
            Place::Bind => (written_data::Place::Bind, String::new()),
            Place::Missing => (written_data::Place::Missing, String::new()),
            Place::Member => (written_data::Place::Member, String::new()),
        };
        control::WrittenData {
            name: self.name.clone(),
            place: place.into(),
            node_id,
            hostname: self.hostname.clone(),
        }
    }

    fn decode(message: control::WrittenData) -> Result<Self, ConvertError> {
        let place = match message.place() {
            written_data::Place::Node => Place::Node(decode("node_id", message.node_id)?),
            written_data::Place::Shared => Place::Shared,
            written_data::Place::Bind => Place::Bind,
            written_data::Place::Missing => Place::Missing,
            written_data::Place::Member => Place::Member,
        };
        Ok(Self { name: message.name, place, hostname: message.hostname })
    }
}
