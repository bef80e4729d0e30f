//! Encoding of the packets of foca, the crate for SWIM failure detection, before encryption.
//!
//! Numbers are big-endian. An identity consists of the node ID (25 characters), its generation (8
//! bytes, greater after each rejoin) and its address (family 4 or 6, address, port). The header of
//! a packet ends with a tag for the kind of message, and the fields of that message.

use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut, TryGetError};
use foca::{Header, Member, Message, State};
use types::id::ID_LEN;

use super::identity::Identity;

/// Longest identity in bytes: node ID, generation, family, IPv6 address and port.
pub const IDENTITY_BYTES_MAX: usize = ID_LEN + 8 + 1 + 16 + 2;

/// Longest member in bytes: identity, incarnation (foca's counter of refutations) and state.
const MEMBER_BYTES_MAX: usize = IDENTITY_BYTES_MAX + 2 + 1;

/// Longest header in bytes: sender, its incarnation, receiver, tag, probe number and a third node.
const HEADER_BYTES_MAX: usize = 3 * IDENTITY_BYTES_MAX + 2 + 1 + 1;

// Tags of messages.
const PING: u8 = 1;
const ACK: u8 = 2;
const PING_REQ: u8 = 3;
const INDIRECT_PING: u8 = 4;
const INDIRECT_ACK: u8 = 5;
const FORWARDED_ACK: u8 = 6;
const ANNOUNCE: u8 = 7;
const FEED: u8 = 8;
const GOSSIP: u8 = 9;
const BROADCAST: u8 = 10;
const TURN_UNDEAD: u8 = 11;

// States of members.
const ALIVE: u8 = 1;
const SUSPECT: u8 = 2;
const DOWN: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the packet ends too early")]
    Truncated,
    /// The named field has an invalid value.
    #[error("invalid {0}")]
    Invalid(&'static str),
    #[error("the packet is full")]
    Full,
}

impl From<TryGetError> for Error {
    fn from(_: TryGetError) -> Self {
        Self::Truncated
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Codec;

impl foca::Codec<Identity> for Codec {
    type Error = Error;

    fn encode_header(&mut self, header: &Header<Identity>, buf: impl BufMut) -> Result<(), Error> {
        let Header { src, src_incarnation, dst, message } = header;
        let mut bytes = Vec::with_capacity(HEADER_BYTES_MAX);
        put_identity(src, &mut bytes);
        bytes.put_u16(*src_incarnation);
        put_identity(dst, &mut bytes);
        let (tag, probe_number, third_node) = match *message {
            Message::Ping(number) => (PING, Some(number), None),
            Message::Ack(number) => (ACK, Some(number), None),
            Message::PingReq { target, probe_number } => {
                (PING_REQ, Some(probe_number), Some(target))
            }
            Message::IndirectPing { origin, probe_number } => {
                (INDIRECT_PING, Some(probe_number), Some(origin))
            }
            Message::IndirectAck { target, probe_number } => {
                (INDIRECT_ACK, Some(probe_number), Some(target))
            }
            Message::ForwardedAck { origin, probe_number } => {
                (FORWARDED_ACK, Some(probe_number), Some(origin))
            }
            Message::Announce => (ANNOUNCE, None, None),
            Message::Feed => (FEED, None, None),
            Message::Gossip => (GOSSIP, None, None),
            Message::Broadcast => (BROADCAST, None, None),
            Message::TurnUndead => (TURN_UNDEAD, None, None),
        };
        bytes.put_u8(tag);
        bytes.put_slice(probe_number.as_slice());
        if let Some(third_node) = &third_node {
            put_identity(third_node, &mut bytes);
        }
        put_all(&bytes, buf)
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<Identity>, Error> {
        let src = take_identity(&mut buf)?;
        let src_incarnation = buf.try_get_u16()?;
        let dst = take_identity(&mut buf)?;
        let message = match buf.try_get_u8()? {
            PING => Message::Ping(buf.try_get_u8()?),
            ACK => Message::Ack(buf.try_get_u8()?),
            PING_REQ => Message::PingReq {
                probe_number: buf.try_get_u8()?,
                target: take_identity(&mut buf)?,
            },
            INDIRECT_PING => Message::IndirectPing {
                probe_number: buf.try_get_u8()?,
                origin: take_identity(&mut buf)?,
            },
            INDIRECT_ACK => Message::IndirectAck {
                probe_number: buf.try_get_u8()?,
                target: take_identity(&mut buf)?,
            },
            FORWARDED_ACK => Message::ForwardedAck {
                probe_number: buf.try_get_u8()?,
                origin: take_identity(&mut buf)?,
            },
            ANNOUNCE => Message::Announce,
            FEED => Message::Feed,
            GOSSIP => Message::Gossip,
            BROADCAST => Message::Broadcast,
            TURN_UNDEAD => Message::TurnUndead,
            _ => return Err(Error::Invalid("message")),
        };
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(&mut self, member: &Member<Identity>, buf: impl BufMut) -> Result<(), Error> {
        let mut bytes = Vec::with_capacity(MEMBER_BYTES_MAX);
        put_identity(member.id(), &mut bytes);
        bytes.put_u16(member.incarnation());
        bytes.put_u8(match member.state() {
            State::Alive => ALIVE,
            State::Suspect => SUSPECT,
            State::Down => DOWN,
        });
        put_all(&bytes, buf)
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<Member<Identity>, Error> {
        let identity = take_identity(&mut buf)?;
        let incarnation = buf.try_get_u16()?;
        let state = match buf.try_get_u8()? {
            ALIVE => State::Alive,
            SUSPECT => State::Suspect,
            DOWN => State::Down,
            _ => return Err(Error::Invalid("state")),
        };
        Ok(Member::new(identity, incarnation, state))
    }
}

/// Writes all bytes or none: [`foca::Codec`] requires that a failed write changes nothing.
fn put_all(bytes: &[u8], mut buf: impl BufMut) -> Result<(), Error> {
    if buf.remaining_mut() < bytes.len() {
        return Err(Error::Full);
    }
    buf.put_slice(bytes);
    Ok(())
}

fn put_identity(identity: &Identity, bytes: &mut Vec<u8>) {
    bytes.put_slice(identity.node.as_str().as_bytes());
    bytes.put_u64(identity.generation);
    match identity.address.ip() {
        IpAddr::V4(address) => {
            bytes.put_u8(4);
            bytes.put_slice(&address.octets());
        }
        IpAddr::V6(address) => {
            bytes.put_u8(6);
            bytes.put_slice(&address.octets());
        }
    }
    bytes.put_u16(identity.address.port());
}

fn take_identity(buf: &mut impl Buf) -> Result<Identity, Error> {
    let id = take_bytes::<ID_LEN>(buf)?;
    let node = std::str::from_utf8(&id)
        .ok()
        .and_then(|id| id.parse().ok())
        .ok_or(Error::Invalid("node id"))?;
    let generation = buf.try_get_u64()?;
    let address: IpAddr = match buf.try_get_u8()? {
        4 => take_bytes::<4>(buf)?.into(),
        6 => take_bytes::<16>(buf)?.into(),
        _ => return Err(Error::Invalid("address family")),
    };
    let port = buf.try_get_u16()?;
    Ok(Identity::new(node, generation, SocketAddr::new(address, port)))
}

fn take_bytes<const N: usize>(buf: &mut impl Buf) -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    buf.try_copy_to_slice(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use foca::Codec as _;
    use proptest::prelude::*;
    use types::NodeId;

    fn identity() -> impl Strategy<Value = Identity> {
        (any::<u128>(), any::<u64>(), any::<SocketAddr>()).prop_map(
            |(node, generation, address)| {
                // The IPv6 flow label and scope ID are not encoded, so clear them.
                let address = SocketAddr::new(address.ip(), address.port());
                Identity::new(NodeId::from_number(node), generation, address)
            },
        )
    }

    fn message() -> impl Strategy<Value = Message<Identity>> {
        (any::<u8>(), identity()).prop_flat_map(|(probe_number, identity)| {
            prop::sample::select(vec![
                Message::Ping(probe_number),
                Message::Ack(probe_number),
                Message::PingReq { target: identity, probe_number },
                Message::IndirectPing { origin: identity, probe_number },
                Message::IndirectAck { target: identity, probe_number },
                Message::ForwardedAck { origin: identity, probe_number },
                Message::Announce,
                Message::Feed,
                Message::Gossip,
                Message::Broadcast,
                Message::TurnUndead,
            ])
        })
    }

    proptest! {
        #[test]
        fn headers_roundtrip(
            src in identity(), dst in identity(), incarnation: u16, message in message(), tail: u8
        ) {
            let header = Header { src, src_incarnation: incarnation, dst, message };
            let mut bytes = Vec::new();
            Codec.encode_header(&header, &mut bytes).unwrap();
            // A missing byte is an error, and an additional one is left unread.
            prop_assert!(Codec.decode_header(&bytes[..bytes.len() - 1]).is_err());
            bytes.push(tail);
            let mut rest = &bytes[..];
            prop_assert_eq!(Codec.decode_header(&mut rest).unwrap(), header);
            prop_assert_eq!(rest, [tail]);
        }

        #[test]
        fn members_roundtrip(id in identity(), incarnation: u16, state_index in 0..3_usize) {
            let state = [State::Alive, State::Suspect, State::Down][state_index];
            let member = Member::new(id, incarnation, state);
            let mut bytes = Vec::new();
            Codec.encode_member(&member, &mut bytes).unwrap();
            prop_assert_eq!(Codec.decode_member(&bytes[..]).unwrap(), member.clone());
            let mut too_small = [0; ID_LEN];
            prop_assert_eq!(Codec.encode_member(&member, &mut too_small[..]), Err(Error::Full));
            prop_assert_eq!(too_small, [0; ID_LEN]);
        }

        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Codec.decode_header(&bytes[..]);
            let _ = Codec.decode_member(&bytes[..]);
        }
    }
}
