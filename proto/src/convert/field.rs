//! Conversions of single fields. The macros of [`message`](super::message) combine them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use types::cluster::ExternalCaProtocol;
use types::container_spec::HostAlias;
use types::local::{HostMode, IpcMode, NetworkMode, PidMode};
use types::network::NetworkTarget;
use types::node::KeyDigest;
use types::resources::GenericResources;
use types::route::Route;
use types::service::Spelling;
use types::text::{Text, Value};
use types::trial::Match;
use types::{
    CertificateId, ClientId, ClusterId, ConfigId, EventKind, NetworkId, NodeId, SecretBytes,
    SecretId, ServiceId, StackId, TaskId, TaskState, Timestamp, TraceContext, Version,
};

use super::ConvertError;

/// A domain value that converts to and from the wire type `W`, the type of its protobuf field.
pub(super) trait Field<W>: Sized {
    fn encode(&self) -> W;

    fn decode(wire: W) -> Result<Self, ConvertError>;
}

/// Decodes the field `name`.
pub(super) fn decode<T: Field<W>, W>(name: &str, wire: W) -> Result<T, ConvertError> {
    T::decode(wire).map_err(|error| error.within(name))
}

/// Types that are their own wire type.
macro_rules! identical {
    ($($type:ty),+) => {$(
        impl Field<$type> for $type {
            fn encode(&self) -> $type {
                Clone::clone(self)
            }

            fn decode(wire: $type) -> Result<Self, ConvertError> {
                Ok(wire)
            }
        }
    )+};
}
// `u8` is here for the elements of `Vec<u8>`, which is the type of `bytes` fields.
identical!(bool, u8, u32, u64, i32, i64, f32, String);

/// Integers that are sent as `u32`, because protobuf has no smaller type.
macro_rules! small_integers {
    ($($type:ty),+) => {$(
        impl Field<u32> for $type {
            fn encode(&self) -> u32 {
                (*self).into()
            }

            fn decode(wire: u32) -> Result<Self, ConvertError> {
                let too_large = |_| ConvertError::unnamed(format!("{wire} is above {}", Self::MAX));
                Self::try_from(wire).map_err(too_large)
            }
        }
    )+};
}
small_integers!(u8, u16);

/// Types that are sent as text, through `Display` and `FromStr`. An empty text stands for `None`.
macro_rules! parsed_texts {
    ($($type:ty),+ $(,)?) => {$(
        impl Field<String> for $type {
            fn encode(&self) -> String {
                self.to_string()
            }

            fn decode(wire: String) -> Result<Self, ConvertError> {
                wire.parse().map_err(ConvertError::unnamed)
            }
        }

        impl Field<String> for Option<$type> {
            fn encode(&self) -> String {
                self.as_ref().map(ToString::to_string).unwrap_or_default()
            }

            fn decode(wire: String) -> Result<Self, ConvertError> {
                match wire.as_str() {
                    "" => Ok(None),
                    text => text.parse().map(Some).map_err(ConvertError::unnamed),
                }
            }
        }
    )+};
}
parsed_texts! {
    CertificateId, ClientId, ClusterId, ConfigId, NetworkId, NodeId, SecretId, ServiceId, StackId,
    TaskId, Route, Match, IpAddr, IpNet, ExternalCaProtocol, EventKind,
}

/// Types that are sent as text, and decoded through `TryFrom<String>`.
macro_rules! converted_texts {
    ($($type:ty),+) => {$(
        impl Field<String> for $type {
            fn encode(&self) -> String {
                self.to_string()
            }

            fn decode(wire: String) -> Result<Self, ConvertError> {
                Self::try_from(wire).map_err(ConvertError::unnamed)
            }
        }
    )+};
}
converted_texts!(NetworkTarget, HostAlias);

/// Namespace modes of containers. Their parse errors lack the invalid text, so decoding adds it.
macro_rules! namespace_modes {
    ($($type:ty),+) => {$(
        impl Field<String> for $type {
            fn encode(&self) -> String {
                self.to_string()
            }

            fn decode(wire: String) -> Result<Self, ConvertError> {
                let problem = |error| format!("invalid mode {wire:?}: {error}");
                wire.parse().map_err(problem).map_err(ConvertError::unnamed)
            }
        }
    )+};
}
namespace_modes!(NetworkMode, PidMode, IpcMode, HostMode);

/// A `Text` keeps its text even if it is not a valid `T`, so decoding cannot fail.
impl<T: Value> Field<String> for Text<T> {
    fn encode(&self) -> String {
        self.to_string()
    }

    fn decode(wire: String) -> Result<Self, ConvertError> {
        Ok(wire.into())
    }
}

/// Nanoseconds. A longer duration than they can express is sent as the maximum.
impl Field<u64> for Duration {
    fn encode(&self) -> u64 {
        u64::try_from(self.as_nanos()).unwrap_or(u64::MAX)
    }

    fn decode(wire: u64) -> Result<Self, ConvertError> {
        Ok(Self::from_nanos(wire))
    }
}

/// Tuple structs that are sent like their only field.
macro_rules! wrappers {
    ($($type:ident: $wire:ty),+ $(,)?) => {$(
        impl Field<$wire> for $type {
            fn encode(&self) -> $wire {
                self.0.encode()
            }

            fn decode(wire: $wire) -> Result<Self, ConvertError> {
                Field::decode(wire).map(Self)
            }
        }
    )+};
}

wrappers! {
    Timestamp: u64, KeyDigest: Vec<u8>, GenericResources: BTreeMap<String, u64>,
    // The form in which a client of Docker's API wrote the spec, so that it reads back the same.
    Spelling: String,
}

impl Field<u64> for Version {
    fn encode(&self) -> u64 {
        self.index
    }

    fn decode(index: u64) -> Result<Self, ConvertError> {
        Ok(Self { index })
    }
}

impl Field<u32> for TaskState {
    fn encode(&self) -> u32 {
        self.number().into()
    }

    fn decode(wire: u32) -> Result<Self, ConvertError> {
        let state = u16::try_from(wire).ok().and_then(Self::from_number);
        state.ok_or_else(|| ConvertError::unnamed(format!("{wire} is not a task state")))
    }
}

impl Field<Vec<u8>> for SecretBytes {
    fn encode(&self) -> Vec<u8> {
        self.bytes().to_vec()
    }

    fn decode(wire: Vec<u8>) -> Result<Self, ConvertError> {
        Ok(Self::new(wire))
    }
}

/// Empty stands for `None`.
impl Field<Vec<u8>> for Option<TraceContext> {
    fn encode(&self) -> Vec<u8> {
        self.map_or_else(Vec::new, TraceContext::to_bytes)
    }

    fn decode(wire: Vec<u8>) -> Result<Self, ConvertError> {
        match &wire[..] {
            [] => Ok(None),
            bytes => TraceContext::from_bytes(bytes).map(Some).map_err(ConvertError::unnamed),
        }
    }
}

impl Field<Vec<u8>> for [u8; 32] {
    fn encode(&self) -> Vec<u8> {
        self.to_vec()
    }

    fn decode(wire: Vec<u8>) -> Result<Self, ConvertError> {
        let length = wire.len();
        wire.try_into()
            .map_err(|_| ConvertError::unnamed(format!("has {length} bytes instead of 32")))
    }
}

impl<T: Field<W>, W> Field<Option<W>> for Option<T> {
    fn encode(&self) -> Option<W> {
        self.as_ref().map(Field::encode)
    }

    fn decode(wire: Option<W>) -> Result<Self, ConvertError> {
        wire.map(Field::decode).transpose()
    }
}

impl<T: Field<W>, W> Field<Vec<W>> for Vec<T> {
    fn encode(&self) -> Vec<W> {
        self.iter().map(Field::encode).collect()
    }

    fn decode(wire: Vec<W>) -> Result<Self, ConvertError> {
        wire.into_iter().map(Field::decode).collect()
    }
}

impl<T: Field<W> + Ord, W> Field<Vec<W>> for BTreeSet<T> {
    fn encode(&self) -> Vec<W> {
        self.iter().map(Field::encode).collect()
    }

    fn decode(wire: Vec<W>) -> Result<Self, ConvertError> {
        wire.into_iter().map(Field::decode).collect()
    }
}

impl<K, V, WK, WV> Field<BTreeMap<WK, WV>> for BTreeMap<K, V>
where
    K: Field<WK> + Ord,
    V: Field<WV>,
    WK: Ord,
{
    fn encode(&self) -> BTreeMap<WK, WV> {
        self.iter().map(|(key, value)| (key.encode(), value.encode())).collect()
    }

    fn decode(wire: BTreeMap<WK, WV>) -> Result<Self, ConvertError> {
        wire.into_iter().map(|(key, value)| Ok((K::decode(key)?, V::decode(value)?))).collect()
    }
}

impl<T: Field<W>, W> Field<W> for Arc<T> {
    fn encode(&self) -> W {
        T::encode(self)
    }

    fn decode(wire: W) -> Result<Self, ConvertError> {
        T::decode(wire).map(Self::new)
    }
}
