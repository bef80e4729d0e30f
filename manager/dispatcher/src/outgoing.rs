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
/// Largest size of the number and length of a field.
const HEADER_BYTES_MAX: usize = 16;

/// The content of a `ManagerMessage`.
pub(crate) struct Outgoing {
    pub(crate) message: Message,
    /// Changes of the endpoint table. Only sent with a set of assignments, before its own changes.
    pub(crate) endpoints: Vec<EncodedChange>,
}

/// An encoded `Assignments` message with a single change. Concatenating Protocol Buffers messages
/// joins their repeated fields, so these bytes can be prepended to any encoded set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedChange(Arc<[u8]>);

impl From<Change> for EncodedChange {
    fn from(change: Change) -> Self {
        let change = Some(change);
        let set = wire::Assignments {
            changes: vec![wire::AssignmentChange { change }],
            ..wire::Assignments::default()
        };
        Self(set.encode_to_vec().into())
    }
}

impl From<Message> for Outgoing {
    fn from(message: Message) -> Self {
        Self { message, endpoints: vec![] }
    }
}

impl Encode for Outgoing {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
        let Message::Assignments(set) = &self.message else {
            self.message.encode(buffer);
            return;
        };
        let parts = self.endpoints.iter().map(|endpoint| &*endpoint.0);
        let bytes = parts.clone().map(<[u8]>::len).sum::<usize>() + set.encoded_len();
        buffer.reserve(HEADER_BYTES_MAX + bytes);
        encode_key(ASSIGNMENTS_FIELD, WireType::LengthDelimited, buffer);
        encode_varint(bytes as u64, buffer);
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
    async fn encoded_changes_arrive_in_their_set_before_the_others() {
        let changes: Vec<EncodedChange> =
            (0..100).map(|number| Change::RemovePeer(number.to_string()).into()).collect();
        let set = |changes: &[EncodedChange]| {
            Message::Assignments(wire::Assignments {
                kind: wire::assignments::Kind::Incremental.into(),
                results_in: 7,
                changes: changes.iter().map(EncodedChange::decoded).collect(),
                ..wire::Assignments::default()
            })
        };
        // However many of the changes are encoded in advance, the agent receives the same set.
        for encoded_count in [0, 1, 100] {
            let sent = tokio_stream::once(Ok(Outgoing {
                message: set(&changes[encoded_count..]),
                endpoints: changes[..encoded_count].to_vec(),
            }));
            let body = EncodeBody::new_client(ServerEncoder, sent, None, None);
            let mut received = Streaming::new_request(AgentDecoder, body, None, None);
            assert_eq!(received.message().await.unwrap(), Some(set(&changes)));
        }
    }
}
