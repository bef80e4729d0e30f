//! Join tokens in Docker's format: `SWMTKN-1-<digest of the root CA bundle>-<secret>`.

use std::str::FromStr;

use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::bundle::sha256;
use crate::{Error, RootBundle, base36};

const PREFIX: &str = "SWMTKN";
const VERSION: &str = "1";
const UNLOCK_KEY_PREFIX: &str = "SWMKEY-";
const SECRET_BYTES: usize = 16;
/// Length of the digest in characters: 256 bits in base 36.
const DIGEST_LEN: usize = 50;
/// Length of the secret in characters: 128 bits in base 36.
const SECRET_LEN: usize = 25;
/// Position of the digest in a token, after two hyphens.
const DIGEST_START: usize = PREFIX.len() + 1 + VERSION.len() + 1;
/// Position of the secret in a token, after the digest and a hyphen.
const SECRET_START: usize = DIGEST_START + DIGEST_LEN + 1;
const TOKEN_LEN: usize = SECRET_START + SECRET_LEN;

/// The reason why a join token is invalid. Lengths count characters. Messages omit the secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("not a valid join token: the text is empty")]
    Empty,
    /// The text is the key that unlocks a manager, which has a similar form.
    #[error(
        "not a valid join token: this is an unlock key, join tokens start with {PREFIX}-{VERSION}-"
    )]
    UnlockKey,
    #[error("not a valid join token: it does not start with {PREFIX}-{VERSION}-")]
    WrongPrefix,
    #[error("not a valid join token: version {0:?} is not supported, only version {VERSION} is")]
    UnsupportedVersion(String),
    /// A character is not a valid base 36 digit.
    #[error("not a valid join token: character {at} is {found:?}, expected 0-9 or a-z")]
    BadCharacter {
        /// Position in the token, from 1.
        at: usize,
        found: char,
    },
    #[error("not a valid join token: it is incomplete, {found} of {TOKEN_LEN} characters")]
    Truncated { found: usize },
    #[error("not a valid join token: it is too long, {found} instead of {TOKEN_LEN} characters")]
    TooLong { found: usize },
    #[error("not a valid join token: its {part} has {found} characters instead of {expected}")]
    PartLength {
        /// `digest` or `secret`.
        part: &'static str,
        found: usize,
        expected: usize,
    },
    /// A part is a base 36 number that needs more bits than the digest or secret has.
    #[error("not a valid join token: its {part} is out of range")]
    OutOfRange {
        /// `digest` or `secret`.
        part: &'static str,
    },
}

/// A join token: the digest of the trusted root CA bundle, and a secret that determines the role.
///
/// Comparisons take constant time. The secret is wiped on drop, and `Debug` omits it.
#[derive(Clone, derive_more::Debug)]
#[debug("JoinToken({PREFIX}-{VERSION}-{}-…)", base36::encode(digest, DIGEST_LEN))]
pub struct JoinToken {
    digest: [u8; 32],
    secret: Zeroizing<[u8; SECRET_BYTES]>,
}

impl JoinToken {
    #[must_use]
    pub fn new(bundle: &RootBundle, secret: [u8; SECRET_BYTES]) -> Self {
        Self { digest: bundle.digest(), secret: Zeroizing::new(secret) }
    }

    /// Creates a token with a new secret.
    pub fn generate(bundle: &RootBundle) -> Result<Self, Error> {
        let mut secret = Zeroizing::new([0; SECRET_BYTES]);
        getrandom::fill(secret.as_mut()).map_err(Error::Random)?;
        Ok(Self::new(bundle, *secret))
    }

    /// The token with the same secret for another root CA, for a root rotation.
    pub fn with_bundle(&self, bundle: &RootBundle) -> Self {
        Self::new(bundle, *self.secret)
    }

    /// True if `pem` is exactly the bundle for which the token was created.
    pub fn matches_bundle(&self, pem: &[u8]) -> bool {
        self.digest.ct_eq(&sha256(pem)).into()
    }

    /// The text of the token. Anyone who has it can join the cluster.
    pub fn reveal(&self) -> Zeroizing<String> {
        let digest = base36::encode(&self.digest, DIGEST_LEN);
        let secret = Zeroizing::new(base36::encode(&*self.secret, SECRET_LEN));
        Zeroizing::new(format!("{PREFIX}-{VERSION}-{digest}-{}", *secret))
    }
}

impl PartialEq for JoinToken {
    fn eq(&self, other: &Self) -> bool {
        (self.digest.ct_eq(&other.digest) & self.secret.ct_eq(&*other.secret)).into()
    }
}

impl Eq for JoinToken {}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let (digest_text, secret_text) = split(text)?;
        let out_of_range = |part| TokenError::OutOfRange { part };
        let digest = base36::decode(digest_text).ok_or_else(|| out_of_range("digest"))?;
        let secret = base36::decode(secret_text).ok_or_else(|| out_of_range("secret"))?;
        Ok(Self { digest, secret: Zeroizing::new(secret) })
    }
}

/// Splits a token into digest and secret, or returns the precise error.
fn split(text: &str) -> Result<(&str, &str), TokenError> {
    if text.is_empty() {
        return Err(TokenError::Empty);
    }
    if text.starts_with(UNLOCK_KEY_PREFIX) {
        return Err(TokenError::UnlockKey);
    }
    let text_len = text.chars().count();
    let truncated = TokenError::Truncated { found: text_len };
    let mut parts = text.splitn(3, '-');
    if parts.next() != Some(PREFIX) {
        let is_truncated = PREFIX.starts_with(text);
        return Err(if is_truncated { truncated } else { TokenError::WrongPrefix });
    }
    let version = parts.next().unwrap_or_default();
    let Some(body) = parts.next() else {
        let is_truncated = VERSION.starts_with(version);
        return Err(if is_truncated { truncated } else { unsupported(version) });
    };
    if version != VERSION {
        return Err(unsupported(version));
    }
    // The body is `<digest>-<secret>`. Positions in errors count from 1.
    let is_invalid = |character: char| !base36::is_digit(character) && character != '-';
    if let Some((index, found)) = body.chars().enumerate().find(|(_, found)| is_invalid(*found)) {
        return Err(TokenError::BadCharacter { at: DIGEST_START + index + 1, found });
    }
    let Some((digest, secret)) = body.split_once('-') else {
        let is_truncated = body.len() <= DIGEST_LEN;
        return Err(if is_truncated {
            truncated
        } else {
            TokenError::PartLength { part: "digest", found: body.len(), expected: DIGEST_LEN }
        });
    };
    if digest.len() != DIGEST_LEN {
        let found = digest.len();
        return Err(TokenError::PartLength { part: "digest", found, expected: DIGEST_LEN });
    }
    if let Some(index) = secret.find('-') {
        return Err(TokenError::BadCharacter { at: SECRET_START + index + 1, found: '-' });
    }
    match secret.len() {
        SECRET_LEN => Ok((digest, secret)),
        ..SECRET_LEN => Err(truncated),
        _ => Err(TokenError::TooLong { found: text_len }),
    }
}

/// Limits the length, because the text could contain a secret that was pasted behind the prefix.
fn unsupported(version: &str) -> TokenError {
    const SHOWN_CHARS_MAX: usize = 8;
    TokenError::UnsupportedVersion(version.chars().take(SHOWN_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests;
