//! The unlock key. It encrypts the private key of a manager, so an operator enters it at a start.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use zeroize::{Zeroize as _, Zeroizing};

use crate::Error;

/// Prefix of every unlock key, including the format version.
const PREFIX: &str = "SWMKEY-1-";
const KEY_BYTES: usize = 32;

/// 32 random bytes, written as `SWMKEY-1-` and base64 without padding, as in Docker. Wiped on drop;
/// `Debug` omits it.
#[derive(Clone, derive_more::Debug)]
#[debug("UnlockKey(redacted)")]
pub struct UnlockKey(Zeroizing<[u8; KEY_BYTES]>);

/// The text is not a valid unlock key. The message does not contain it, because it could be a real
/// key with a typo.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected SWMKEY-1- and 43 more characters")]
pub struct UnlockKeyError;

impl UnlockKey {
    pub fn generate() -> Result<Self, Error> {
        let mut key = Self(Zeroizing::new([0; KEY_BYTES]));
        getrandom::fill(key.0.as_mut()).map_err(Error::Random)?;
        Ok(key)
    }

    /// The text of the key.
    pub fn reveal(&self) -> Zeroizing<String> {
        let mut encoded = STANDARD_NO_PAD.encode(self.0.as_slice());
        let text = Zeroizing::new(format!("{PREFIX}{encoded}"));
        encoded.zeroize();
        text
    }

    pub(crate) fn bytes(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }
}

impl FromStr for UnlockKey {
    type Err = UnlockKeyError;

    fn from_str(text: &str) -> Result<Self, UnlockKeyError> {
        let encoded = text.trim().strip_prefix(PREFIX).ok_or(UnlockKeyError)?;
        let bytes = STANDARD_NO_PAD.decode(encoded).map_err(|_| UnlockKeyError)?;
        let bytes = Zeroizing::new(bytes);
        let key = bytes.as_slice().try_into().map_err(|_| UnlockKeyError)?;
        Ok(Self(Zeroizing::new(key)))
    }
}

impl PartialEq for UnlockKey {
    fn eq(&self, other: &Self) -> bool {
        use subtle::ConstantTimeEq as _;
        self.0.ct_eq(&*other.0).into()
    }
}

impl Eq for UnlockKey {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlock_key_roundtrips() {
        let key = UnlockKey::generate().unwrap();
        let text = key.reveal();
        assert_eq!(text.len(), PREFIX.len() + 43);
        assert_eq!(text.parse::<UnlockKey>().unwrap(), key);
        assert_eq!(format!(" {}\n", *text).parse::<UnlockKey>().unwrap(), key);
        assert_ne!(UnlockKey::generate().unwrap(), key);
        assert_eq!(format!("{key:?}"), "UnlockKey(redacted)");
    }

    #[test]
    fn invalid_keys_are_rejected_without_being_shown() {
        let key = UnlockKey::generate().unwrap().reveal();
        for text in [
            "",
            "SWMKEY-1-",
            &key[..key.len() - 1],
            &format!("{}A", *key),
            &key.replace("KEY-1", "KEY-2"),
            &key.replace("SWMKEY", "SWMTKN"),
            &format!("{}=", *key),
        ] {
            let error = text.parse::<UnlockKey>().unwrap_err().to_string();
            // The message names the prefix, so it contains the texts that are only a part of that.
            assert!(PREFIX.starts_with(text) || !error.contains(text), "{error}");
        }
    }
}
