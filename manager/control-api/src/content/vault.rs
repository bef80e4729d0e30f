//! Converts content to its stored form: encrypted for secrets, and unchanged for configs.

use seal::{Plain, StoreKey};
use types::secret::{ContentId, ContentKey, ContentVersion};

use crate::Error;

/// Encodes and compares the content of the numbered versions of secrets and configs.
pub(crate) struct Vault {
    /// The key that encrypts secrets in the store. May be `None` if only configs are handled.
    key: Option<StoreKey>,
}

impl Vault {
    pub(crate) fn new(key: Option<StoreKey>) -> Self {
        Self { key }
    }

    /// Returns the bytes to store for a new version with this content.
    pub(crate) fn encode(
        &self,
        id: ContentId,
        version: u64,
        plain: &Plain,
    ) -> Result<Vec<u8>, Error> {
        match id {
            ContentId::Config(_) => Ok(plain.to_vec()),
            ContentId::Secret(_) => {
                let sealed = self.key()?.seal(&context(id, version), plain.clone());
                sealed.map_err(Error::Seal)
            }
        }
    }

    /// Whether the version has this content.
    pub(crate) fn contains(
        &self,
        id: ContentId,
        version: &ContentVersion,
        plain: &Plain,
    ) -> Result<bool, Error> {
        let data = version.data.bytes();
        match id {
            ContentId::Config(_) => Ok(data == plain.as_slice()),
            ContentId::Secret(_) => {
                let opened = self.key()?.open(&context(id, version.number), data);
                Ok(opened.map_err(Error::Seal)?.as_slice() == plain.as_slice())
            }
        }
    }

    /// The key of the store, which also encrypts the registry credentials of services.
    pub(crate) fn key(&self) -> Result<&StoreKey, Error> {
        self.key.as_ref().ok_or(Error::NotReady)
    }
}

/// The associated data of the encryption, which binds the content to its secret and version.
fn context(id: ContentId, version: u64) -> Vec<u8> {
    ContentKey { id, version, task: None }.context()
}
