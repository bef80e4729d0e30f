//! Converts content to its stored form: encrypted for secrets, and unchanged for configs.

use seal::{Plain, StoreKey};
use types::secret::{ContentId, ContentKey, ContentVersion};

use crate::Error;

/// Encodes and compares content. A version here is a number from 1, not an index of the store.
#[derive(Default)]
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
        version_number: u64,
        content: &Plain,
    ) -> Result<Vec<u8>, Error> {
        match id {
            ContentId::Config(_) => Ok(content.to_vec()),
            ContentId::Secret(_) => {
                let sealed =
                    self.key()?.seal(&encryption_context(id, version_number), content.clone());
                sealed.map_err(Error::Seal)
            }
        }
    }

    pub(crate) fn has_content(
        &self,
        id: ContentId,
        version: &ContentVersion,
        content: &Plain,
    ) -> Result<bool, Error> {
        let data = version.data.bytes();
        match id {
            ContentId::Config(_) => Ok(data == content.as_slice()),
            ContentId::Secret(_) => {
                let opened = self.key()?.open(&encryption_context(id, version.number), data);
                Ok(opened.map_err(Error::Seal)?.as_slice() == content.as_slice())
            }
        }
    }

    /// The key of the store, which also encrypts registry credentials. Fails if none was given.
    pub(crate) fn key(&self) -> Result<&StoreKey, Error> {
        self.key.as_ref().ok_or(Error::NotReady)
    }
}

/// The associated data of the encryption, which binds the content to its secret and version. Stored
/// content is the same for all tasks, so it names none.
fn encryption_context(id: ContentId, version_number: u64) -> Vec<u8> {
    ContentKey { id, version: version_number, task: None }.context()
}
