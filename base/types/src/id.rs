//! Typed object IDs: 25 characters in base 36, like Swarm's.

use std::fmt;
use std::str::FromStr;

/// Length of an ID in characters, as in SwarmKit's `identity` package.
pub const ID_LEN: usize = 25;

/// Length of an ID or a digest in tables and messages, as in Docker.
pub const SHORT_ID_LEN: usize = 12;

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
const BASE: u128 = DIGITS.len() as u128;

/// The short ID: the start of an ID or of the digits of a digest, as tables and messages show it.
#[must_use]
pub fn short_id(id: &str) -> &str {
    &id[..id.floor_char_boundary(SHORT_ID_LEN)]
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid ID {0:?}: expected {ID_LEN} characters from 0-9 and a-z")]
pub struct ParseIdError(pub String);

/// Source of the random bytes in new IDs: the operating system, or a counter in simulations.
pub trait RandomSource {
    fn bytes(&mut self) -> [u8; 16];
}

/// Random bytes from the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsRandom;

impl RandomSource for OsRandom {
    fn bytes(&mut self) -> [u8; 16] {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect("the kernel's random source answers once booted");
        bytes
    }
}

/// The bytes as a big-endian number in base 36, padded with zeros.
fn encode(bytes: [u8; 16]) -> [u8; ID_LEN] {
    // 36^24 < 2^128 < 36^25, so every value fits into 25 digits.
    let mut value = u128::from_be_bytes(bytes);
    let mut text = [b'0'; ID_LEN];
    for digit in text.iter_mut().rev() {
        *digit = DIGITS[(value % BASE) as usize];
        value /= BASE;
    }
    text
}

fn parse(text: &str) -> Result<[u8; ID_LEN], ParseIdError> {
    let bytes: [u8; ID_LEN] =
        text.as_bytes().try_into().map_err(|_| ParseIdError(text.to_owned()))?;
    // Snapshots contain very many IDs, so this matches ranges instead of searching in `DIGITS`.
    if bytes.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'z')) {
        Ok(bytes)
    } else {
        Err(ParseIdError(text.to_owned()))
    }
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; ID_LEN]);

        impl $name {
            /// A new random ID.
            pub fn generate(source: &mut (impl RandomSource + ?Sized)) -> Self {
                Self(encode(source.bytes()))
            }

            /// The ID with this number, for readable IDs in tests and simulations.
            #[must_use]
            pub fn from_number(number: u128) -> Self {
                Self(encode(number.to_be_bytes()))
            }

            pub fn as_str(&self) -> &str {
                std::str::from_utf8(&self.0).expect("an id holds only ASCII digits and letters")
            }

            /// The smallest ID, the lower bound of range queries.
            pub const MIN: Self = Self([b'0'; ID_LEN]);
            /// The largest ID, the upper bound of range queries.
            pub const MAX: Self = Self([b'z'; ID_LEN]);
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                parse(text).map(Self)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <std::borrow::Cow<'_, str>>::deserialize(deserializer)?;
                parse(&text).map(Self).map_err(serde::de::Error::custom)
            }
        }
    };
}

id!(
    /// ID of a node, the common name (CN) in its certificate.
    NodeId
);
id!(
    /// ID of a service.
    ServiceId
);
id!(
    /// ID of a task and its container.
    TaskId
);
id!(
    /// ID of a network.
    NetworkId
);
id!(
    /// ID of a secret.
    SecretId
);
id!(
    /// ID of a config.
    ConfigId
);
id!(
    /// ID of the HTTPS certificate for the host name of a route.
    CertificateId
);
id!(
    /// ID of a stack.
    StackId
);
id!(
    /// ID of the cluster, the organization (O) in every certificate.
    ClusterId
);
id!(
    /// ID of a remote client, the common name (CN) in its certificate.
    ClientId
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_texts_in_base_36() {
        for number in [0, 1, 35, 36, u128::MAX] {
            let id = TaskId::from_number(number);
            assert_eq!(id.to_string().len(), ID_LEN);
            assert_eq!(id.to_string().parse::<TaskId>(), Ok(id));
        }
        assert_eq!(TaskId::from_number(36).to_string(), "0000000000000000000000010");
        assert_ne!(TaskId::generate(&mut OsRandom), TaskId::generate(&mut OsRandom));
    }

    #[test]
    fn invalid_ids_are_rejected() {
        // The last text has 25 bytes, but only 24 characters.
        for text in
            ["", "abc", "ABCDEFGHIJKLMNOPQRSTUVWXY", &"z".repeat(26), "é23456789012345678901234"]
        {
            assert!(text.parse::<NodeId>().is_err(), "{text}");
        }
    }
}
