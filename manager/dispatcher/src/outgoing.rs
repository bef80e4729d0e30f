//! Messages for agents, parts of which are encoded once for all sessions.

use std::sync::Arc;

use prost::Message as _;
use prost::bytes::BufMut;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::dispatcher::{self as wire, assignment_change::Change, manager_message::Message};
use proto::rpc::Encode;
use tonic::codec::EncodeBuf;

/// Number of the field `assignments` in `ManagerMessage`.
const ASSIGNMENTS_FIELD: u32 = 2;
/// Largest size of the key and the length prefix of a field.
const HEADER_BYTES_MAX: usize = 16;

/// The content of a `ManagerMessage`.
pub(crate) struct Outgoing {
    pub(crate) message: Message,
    /// Precede the changes of a set of assignments, and are ignored with any other `message`.
    pub(crate) endpoint_changes: Vec<EncodedChange>,
}

/// An encoded `Assignments` message with a single change. Concatenating Protocol Buffers messages
/// joins their repeated fields, so these bytes can be prepended to any encoded set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedChange(Arc<[u8]>);

impl From<Change> for EncodedChange {
    fn from(change: Change) -> Self {
        let set = wire::Assignments {
            changes: vec![wire::AssignmentChange { change: Some(change) }],
            ..wire::Assignments::default()
        };
        Self(set.encode_to_vec().into())
    }
}

impl From<Message> for Outgoing {
    fn from(message: Message) -> Self {
        Self { message, endpoint_changes: vec![] }
    }
}

/// Writes the bytes that `ManagerMessage` would encode, but copies the changes that are encoded.
impl Encode for Outgoing {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
        let Message::Assignments(set) = &self.message else {
            self.message.encode(buffer);
            return;
        };
        let parts = self.endpoint_changes.iter().map(|change| &*change.0);
        let length = parts.clone().map(<[u8]>::len).sum::<usize>() + set.encoded_len();
        buffer.reserve(HEADER_BYTES_MAX + length);
        encode_key(ASSIGNMENTS_FIELD, WireType::LengthDelimited, buffer);
        encode_varint(length as u64, buffer);
        parts.for_each(|part| buffer.put_slice(part));
        set.encode_to(buffer);
    }
}

#[cfg(test)]
mod tests {
    use tonic::codec::{DecodeBuf, Decoder, EncodeBody, Encoder};
    use tonic::{Status, Streaming};

    use super::*;

    impl EncodedChange {
        pub(crate) fn decoded(&self) -> wire::AssignmentChange {
            let mut set = wire::Assignments::decode(&*self.0).unwrap();
            set.changes.remove(0)
        }
    }

    struct ServerEncoder;

    impl Encoder for ServerEncoder {
        type Item = Outgoing;
        type Error = Status;

        fn encode(&mut self, item: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
            item.encode_to(buffer);
            Ok(())
        }
    }

    struct AgentDecoder;

    impl Decoder for AgentDecoder {
        type Item = Message;
        type Error = Status;

        fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Message>, Status> {
            Ok(wire::ManagerMessage::decode(buffer).unwrap().message)
        }
    }

    #[tokio::test]
    async fn pre_encoded_changes_precede_the_changes_of_the_set() {
        let changes: Vec<EncodedChange> =
            (0..100).map(|number| Change::RemovePeer(number.to_string()).into()).collect();
        let set = |changes: &[EncodedChange]| {
            Message::Assignments(wire::Assignments {
                kind: wire::assignments::Kind::Incremental.into(),
                results_in: 7, // Any value other than the default.
                changes: changes.iter().map(EncodedChange::decoded).collect(),
                ..wire::Assignments::default()
            })
        };
        // However many of the changes are encoded in advance, the agent receives the same set.
        for encoded_count in [0, 1, 100] {
            let sent = tokio_stream::once(Ok(Outgoing {
                message: set(&changes[encoded_count..]),
                endpoint_changes: changes[..encoded_count].to_vec(),
            }));
            // Neither side uses compression or a size limit.
            let body = EncodeBody::new_client(ServerEncoder, sent, None, None);
            let mut received = Streaming::new_request(AgentDecoder, body, None, None);
            assert_eq!(received.message().await.unwrap(), Some(set(&changes)));
        }
    }
}
