//! SHA-256 digests, which identify images and their parts.

use std::fmt;
use std::str::FromStr;

use derive_more::Display;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use types::id::short_id;

use crate::printable;

/// Prefix of the text format. Images only use SHA-256 in practice.
const PREFIX: &str = "sha256:";

/// Contains the invalid text, already escaped for messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a digest of the form `sha256:<64 hexadecimal digits>`")]
pub struct InvalidDigest(String);

/// A SHA-256 digest. `Display` and serde use the format `sha256:<64 hexadecimal digits>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug)]
#[debug("{self}")]
pub struct Digest([u8; 32]);

impl Digest {
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = Hasher::default();
        hasher.update(bytes);
        hasher.finish().0
    }

    /// The digest of a task ID. Its hexadecimal digits are the container's ID in Docker's API.
    #[must_use]
    pub fn of_task(task: types::TaskId) -> Self {
        Self::of(task.as_str().as_bytes())
    }

    /// The first 12 hexadecimal digits.
    #[must_use]
    pub fn short(&self) -> String {
        short_id(&self.hex()).to_owned()
    }

    /// The 64 hexadecimal digits without prefix.
    #[must_use]
    pub fn hex(&self) -> String {
        hex::encode(self.0)
    }

    /// Parses 64 lowercase hexadecimal digits.
    #[must_use]
    pub fn from_hex(hex: &str) -> Option<Self> {
        let bytes = hex::FromHex::from_hex(hex).ok()?;
        (!hex.contains(char::is_uppercase)).then_some(Self(bytes))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{PREFIX}{}", self.hex()))
    }
}

impl FromStr for Digest {
    type Err = InvalidDigest;

    fn from_str(text: &str) -> Result<Self, InvalidDigest> {
        text.strip_prefix(PREFIX)
            .and_then(Self::from_hex)
            .ok_or_else(|| InvalidDigest(printable(text.as_bytes())))
    }
}

impl Serialize for Digest {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'_, str>>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// An image ID: the digest of the image's configuration.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Debug,
    Display,
)]
#[serde(transparent)]
#[debug("{_0}")]
pub struct ImageId(pub Digest);

impl ImageId {
    /// The first 12 hexadecimal digits, as in listings.
    #[must_use]
    pub fn short(&self) -> String {
        self.0.short()
    }
}

impl FromStr for ImageId {
    type Err = InvalidDigest;

    fn from_str(text: &str) -> Result<Self, InvalidDigest> {
        text.parse().map(Self)
    }
}

/// Computes the digest and the size of data that arrives in several parts.
#[derive(Clone)]
pub struct Hasher {
    /// On processors without SHA instructions, ring is twice as fast as the crate `sha2`.
    hasher: Context,
    size: u64,
}

impl Default for Hasher {
    fn default() -> Self {
        Self { hasher: Context::new(&SHA256), size: 0 }
    }
}

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.size += bytes.len() as u64;
    }

    /// The digest and the size of all data.
    #[must_use]
    pub fn finish(self) -> (Digest, u64) {
        let bytes = self.hasher.finish().as_ref().try_into().expect("SHA-256 has 32 bytes");
        (Digest(bytes), self.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips() {
        let digest = Digest::of(b"abc");
        assert_eq!(
            digest.to_string(),
            "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
        assert_eq!(digest.to_string().parse::<Digest>().ok(), Some(digest));
    }

    #[test]
    fn other_texts_are_refused() {
        let hex = Digest::of(b"").hex();
        for text in [
            String::new(),
            hex.clone(),
            format!("sha512:{hex}"),
            format!("sha256:{}", &hex[1..]),
            format!("sha256:{}", hex.to_uppercase()),
            format!("sha256:{}é", &hex[2..]),
        ] {
            assert!(text.parse::<Digest>().is_err(), "{text}");
        }
    }
}
