//! Conversions of events, of their authors, and of requests to containers.

use prost::Message as _;
use types::{Author, ContainerRequest, Event, EventIndex};

use super::ConvertError;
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
    required Event = events::Event { time, kind, action, id, attributes, is_local; node = node_id }
        + index: EventIndex { entry = entry, number = number }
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
