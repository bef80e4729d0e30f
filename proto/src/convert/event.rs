//! Conversions of events, of their authors, and of requests to containers.

use prost::Message as _;
use types::{Author, ContainerRequest, Event, EventIndex, EventKind};

use super::ConvertError;
use super::field::{Field as _, decode};
use super::message::messages;
use crate::{dispatcher, events};

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type.
// After `;` come the fields whose names differ, as `domain_field = message_field`.
messages! {
    required ContainerRequest = dispatcher::ContainerRequest {
        method, user, origin, certificate, subject, confinement;
        task = task_id
    }
    required Author = events::Author { user, origin, certificate, request }
}

impl From<&Event> for events::Event {
    fn from(event: &Event) -> Self {
        Self {
            time: event.time.0,
            kind: event.kind.to_string(),
            action: event.action.clone(),
            id: event.id.clone(),
            attributes: event.attributes.clone(),
            is_local: event.is_local,
            node_id: event.node.encode(),
            entry: event.index.entry,
            number: event.index.number,
        }
    }
}

impl TryFrom<events::Event> for Event {
    type Error = ConvertError;

    fn try_from(message: events::Event) -> Result<Self, ConvertError> {
        let invalid_kind = |problem: String| ConvertError::new("kind", problem);
        Ok(Self {
            index: EventIndex { entry: message.entry, number: message.number },
            time: decode("time", message.time)?,
            kind: message.kind.parse::<EventKind>().map_err(invalid_kind)?,
            action: message.action,
            id: message.id,
            attributes: message.attributes,
            is_local: message.is_local,
            node: decode("node_id", message.node_id)?,
        })
    }
}

/// Encodes an event for the `bytes` fields in which other messages carry events.
#[must_use]
pub fn encode_event(event: &Event) -> Vec<u8> {
    events::Event::from(event).encode_to_vec()
}

/// Decodes the result of [`encode_event`].
pub fn decode_event(bytes: &[u8]) -> Result<Event, ConvertError> {
    events::Event::decode(bytes).map_err(ConvertError::unnamed)?.try_into()
}
