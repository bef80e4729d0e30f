//! The key file of a node: its private key as a PEM block, with further values in the headers.
//!
//! - The *data key* (`dek`, data encryption key) encrypts the Raft log of a manager.
//! - The *unlock key* (`kek`, key encryption key) can encrypt this file, which is then *locked*.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::{Zeroize, Zeroizing};

use crate::key::{ENCRYPTED_KEY_TAG, PLAIN_KEY_TAG};

mod lock;

// Names of the headers. The accessors of `KeyFile` describe their meaning.
const RAFT_DEK: &str = "raft-dek";
const RAFT_DEK_PENDING: &str = "raft-dek-pending";
const KEK_VERSION: &str = "kek-version";
const RAFT_DEK_EPOCH: &str = "raft-dek-epoch";
const RAFT_DEK_MADE: &str = "raft-dek-made";
const WANTS_RENEWAL: &str = "renew-key";

/// An error while reading or writing a key file.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error("it is not valid PEM: {0}")]
    Pem(String),
    #[error("it contains a {0}, not a private key")]
    NotAKey(String),
    #[error("its header {header} is not a valid 32-byte key")]
    DataKey { header: &'static str },
    #[error("its header {header} is not a valid number")]
    Number { header: &'static str },
    /// The file is locked, and the unlock key is not known.
    #[error("it is locked")]
    Locked,
    #[error("it is not locked")]
    NotLocked,
    /// The unlock key is wrong, or the file was modified.
    #[error(
        "invalid key: this manager requires version {version} of the unlock key. If the key was \
         rotated while this manager was offline, use the previous one"
    )]
    WrongKey {
        /// Version of the required unlock key.
        version: u64,
    },
    #[error("it cannot be encrypted: {0}")]
    Encrypt(String),
    #[error("failed to read random bytes from the operating system")]
    Random(#[source] getrandom::Error),
}

/// A key for the records of the Raft log and the snapshots. Wiped on drop.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("DataKey(redacted)")]
pub struct DataKey(Zeroizing<[u8; 32]>);

impl DataKey {
    #[must_use]
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    pub fn generate() -> Result<Self, crate::Error> {
        let mut key = Self::new([0; 32]);
        getrandom::fill(key.0.as_mut()).map_err(crate::Error::Random)?;
        Ok(key)
    }

    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// A private key with headers, as stored on disk.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("KeyFile {{ headers: {:?}, .. }}", headers.keys())]
pub struct KeyFile {
    /// The type in the `BEGIN` line of the PEM block, which shows whether `der` is encrypted.
    tag: String,
    der: Zeroizing<Vec<u8>>,
    headers: BTreeMap<String, Zeroizing<String>>,
}

impl KeyFile {
    pub fn parse(text: &str) -> Result<Self, KeyFileError> {
        let block = pem::parse(text).map_err(|error| KeyFileError::Pem(error.to_string()))?;
        let tag = block.tag().to_owned();
        let headers = block
            .headers()
            .iter()
            .map(|(name, value)| (name.to_owned(), Zeroizing::new(value.to_owned())))
            .collect();
        let der = Zeroizing::new(block.into_contents());
        if tag != PLAIN_KEY_TAG && tag != ENCRYPTED_KEY_TAG {
            return Err(KeyFileError::NotAKey(tag));
        }
        Ok(Self { tag, der, headers })
    }

    pub fn to_text(&self) -> Zeroizing<String> {
        encode(&self.tag, &self.der, &self.headers)
    }

    /// The private key without headers.
    pub fn key_pem(&self) -> Zeroizing<String> {
        encode(&self.tag, &self.der, &BTreeMap::new())
    }

    /// Replaces the private key and keeps the headers.
    pub fn set_key_pem(&mut self, text: &str) -> Result<(), KeyFileError> {
        let other = Self::parse(text)?;
        self.tag = other.tag;
        self.der = other.der;
        Ok(())
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.as_str())
    }

    /// The current data key.
    pub fn raft_dek(&self) -> Result<Option<DataKey>, KeyFileError> {
        self.data_key(RAFT_DEK)
    }

    pub fn set_raft_dek(&mut self, key: Option<&DataKey>) {
        self.set_data_key(RAFT_DEK, key);
    }

    /// The next data key, while it is replacing the current one.
    pub fn raft_dek_pending(&self) -> Result<Option<DataKey>, KeyFileError> {
        self.data_key(RAFT_DEK_PENDING)
    }

    pub fn set_raft_dek_pending(&mut self, key: Option<&DataKey>) {
        self.set_data_key(RAFT_DEK_PENDING, key);
    }

    /// Version of the last change of the unlock key that was applied to this file. Removing
    /// the lock is such a change too. 0 if there was none.
    pub fn kek_version(&self) -> Result<u64, KeyFileError> {
        self.number_header(KEK_VERSION)
    }

    pub fn set_kek_version(&mut self, version: u64) {
        self.set_number_header(KEK_VERSION, version);
    }

    /// The number of the last data key rotation that was applied; 0 if there was none.
    pub fn data_key_epoch(&self) -> Result<u64, KeyFileError> {
        self.number_header(RAFT_DEK_EPOCH)
    }

    pub fn set_data_key_epoch(&mut self, epoch: u64) {
        self.set_number_header(RAFT_DEK_EPOCH, epoch);
    }

    /// Creation time of the data key in seconds since 1970; 0 if unknown.
    pub fn data_key_made(&self) -> Result<u64, KeyFileError> {
        self.number_header(RAFT_DEK_MADE)
    }

    pub fn set_data_key_made(&mut self, seconds: u64) {
        self.set_number_header(RAFT_DEK_MADE, seconds);
    }

    /// True if the private key should be replaced soon, because it was stored unencrypted or
    /// encrypted with a previous unlock key. `NodeFiles::save` clears the flag for a new key.
    pub fn wants_renewal(&self) -> bool {
        self.header(WANTS_RENEWAL).is_some()
    }

    pub fn set_wants_renewal(&mut self, wanted: bool) {
        self.set_header(WANTS_RENEWAL, wanted.then(|| Zeroizing::new("yes".to_owned())));
    }

    /// Removes the data keys of the Raft log and their details, when a manager becomes a worker.
    pub fn forget_log(&mut self) {
        for header in [RAFT_DEK, RAFT_DEK_PENDING, RAFT_DEK_EPOCH, RAFT_DEK_MADE] {
            self.headers.remove(header);
        }
    }

    fn set_header(&mut self, header: &'static str, value: Option<Zeroizing<String>>) {
        match value {
            Some(value) => self.headers.insert(header.to_owned(), value),
            None => self.headers.remove(header),
        };
    }

    fn number_header(&self, header: &'static str) -> Result<u64, KeyFileError> {
        self.header(header)
            .map_or(Ok(0), |text| text.parse().map_err(|_| KeyFileError::Number { header }))
    }

    fn set_number_header(&mut self, header: &'static str, number: u64) {
        self.set_header(header, Some(Zeroizing::new(number.to_string())));
    }

    fn data_key(&self, header: &'static str) -> Result<Option<DataKey>, KeyFileError> {
        let Some(text) = self.header(header) else { return Ok(None) };
        let damaged = || KeyFileError::DataKey { header };
        let decoded = Zeroizing::new(STANDARD.decode(text).map_err(|_| damaged())?);
        let bytes = decoded.as_slice().try_into().map_err(|_| damaged())?;
        Ok(Some(DataKey::new(bytes)))
    }

    fn set_data_key(&mut self, header: &'static str, key: Option<&DataKey>) {
        let text = key.map(|key| Zeroizing::new(STANDARD.encode(key.bytes())));
        self.set_header(header, text);
    }
}

fn encode(
    tag: &str,
    der: &[u8],
    headers: &BTreeMap<String, Zeroizing<String>>,
) -> Zeroizing<String> {
    let mut block = pem::Pem::new(tag, der);
    for (name, value) in headers {
        block.headers_mut().add(name, value).expect("headers were parsed from PEM, or set here");
    }
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    let text = Zeroizing::new(pem::encode_config(&block, config));
    // The block holds a copy of the private key.
    block.into_contents().zeroize();
    text
}

#[cfg(test)]
mod tests;
