//! Conversions of single fields, and a macro that combines them.
//!
//! The crate `proto` has similar conversions. They are not reused, because that crate would link
//! gRPC into the datapath program, and because it encodes IP addresses as text.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

use types::{NetworkId, NodeId};
use zeroize::Zeroizing;

use crate::{GossipKey, QueryNamespace, SandboxId};

/// A message field with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(String);

/// A domain value whose type in messages is `W`.
pub(super) trait Field<W>: Sized {
    fn encode(&self) -> W;

    fn decode(wire: W) -> Result<Self, Malformed>;
}

/// Decodes a field, and puts its name in front of an error.
pub(super) fn decode<T: Field<W>, W>(name: &str, wire: W) -> Result<T, Malformed> {
    T::decode(wire).map_err(|problem| Malformed(format!("{name}: {problem}")))
}

/// Converts between structs and their messages. In `Peer = wire::Peer { node, address; liveness }`,
/// both types have `node` and `address`. Only the message has `liveness`, which keeps its default.
macro_rules! convert_messages {
    ($($domain:ty = $wire:ty { $($field:ident),+ $(; $($wire_only:ident),+)? })+) => {$(
        impl From<&$domain> for $wire {
            fn from(value: &$domain) -> Self {
                Self {
                    $($field: value.$field.encode(),)+
                    $($($wire_only: Default::default(),)+)?
                }
            }
        }

        impl Field<$wire> for $domain {
            fn encode(&self) -> $wire {
                self.into()
            }

            fn decode(message: $wire) -> Result<Self, Malformed> {
                Ok(Self { $($field: decode(stringify!($field), message.$field)?,)+ })
            }
        }
    )+};
}
pub(super) use convert_messages;

/// Implements [`Field`] for each line `domain type = wire type: encoder, decoder;`.
macro_rules! convert_fields {
    ($($domain:ty = $wire:ty: |$value:ident| $encode:expr, |$encoded:ident| $decode:expr;)+) => {$(
        impl Field<$wire> for $domain {
            fn encode(&self) -> $wire {
                let $value = self;
                $encode
            }

            fn decode($encoded: $wire) -> Result<Self, Malformed> {
                $decode
            }
        }
    )+};
}

// For the options, zero and the empty text stand for `None`.
convert_fields! {
    bool = bool: |value| *value, |wire| Ok(wire);
    u32 = u32: |value| *value, |wire| Ok(wire);
    u64 = u64: |value| *value, |wire| Ok(wire);
    String = String: |value| value.clone(), |wire| Ok(wire);
    u16 = u32:
        |value| u32::from(*value),
        |wire| wire.try_into().map_err(|error| malformed(&wire, error));
    Option<u32> = u32: |value| value.unwrap_or(0), |wire| Ok((wire != 0).then_some(wire));
    Option<u16> = u32:
        |value| value.map_or(0, u32::from),
        |wire| if wire == 0 { Ok(None) } else { u16::decode(wire).map(Some) };
    Option<NodeId> = String:
        |node| node.as_ref().map(Field::encode).unwrap_or_default(),
        |wire| if wire.is_empty() { Ok(None) } else { parse(&wire).map(Some) };
    Option<IpAddr> = Vec<u8>:
        |address| address.as_ref().map(Field::encode).unwrap_or_default(),
        |wire| if wire.is_empty() { Ok(None) } else { IpAddr::decode(wire).map(Some) };
    NodeId = String: |id| id.to_string(), |wire| parse(&wire);
    NetworkId = String: |id| id.to_string(), |wire| parse(&wire);
    SandboxId = String: |id| id.to_string(), |wire| parse(&wire);
    SocketAddr = String: |address| address.to_string(), |wire| parse(&wire);
    QueryNamespace = bool:
        |namespace| *namespace == Self::Sandbox,
        |wire| Ok(if wire { Self::Sandbox } else { Self::Node });
    [u8; 6] = Vec<u8>: |mac| mac.to_vec(), |wire| to_array(&wire);
    GossipKey = Vec<u8>: |key| key.0.to_vec(), |wire| Ok(Self(Zeroizing::new(wire)));
    tunnel::PublicKey = Vec<u8>: |key| key.0.to_vec(), |wire| to_array(&wire).map(Self);
    tunnel::PrivateKey = Vec<u8>:
        |key| key.to_bytes().to_vec(),
        |wire| to_array(&wire).map(|key| Self::from_bytes(&key));
}

impl Field<Vec<u8>> for IpAddr {
    fn encode(&self) -> Vec<u8> {
        match self {
            Self::V4(address) => address.octets().to_vec(),
            Self::V6(address) => address.octets().to_vec(),
        }
    }

    fn decode(wire: Vec<u8>) -> Result<Self, Malformed> {
        match wire.len() {
            4 => to_array::<4>(&wire).map(Self::from),
            16 => to_array::<16>(&wire).map(Self::from),
            _ => Err(malformed(&wire, "an address has 4 or 16 bytes")),
        }
    }
}

impl<T: Field<W>, W> Field<Vec<W>> for Vec<T> {
    fn encode(&self) -> Vec<W> {
        self.iter().map(Field::encode).collect()
    }

    fn decode(wire: Vec<W>) -> Result<Self, Malformed> {
        wire.into_iter().map(Field::decode).collect()
    }
}

fn malformed(value: &impl std::fmt::Debug, reason: impl Display) -> Malformed {
    Malformed(format!("{value:?}: {reason}"))
}

fn parse<T: std::str::FromStr<Err: Display>>(text: &str) -> Result<T, Malformed> {
    text.parse().map_err(|error| malformed(&text, error))
}

/// Converts to an array of `N` bytes. The error omits the bytes, which can be a private key.
fn to_array<const N: usize>(wire: &[u8]) -> Result<[u8; N], Malformed> {
    wire.try_into().map_err(|_| Malformed(format!("it must have {N} bytes, not {}", wire.len())))
}
