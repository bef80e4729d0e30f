//! Contents of secrets and configs on this node: in memory only, with secrets encrypted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use seal::{OpenKey, Plain, SealKey};
use types::access::RegistryLogin;
use types::secret::{ContentKey, ContentUse};
use types::{SecretBytes, TaskId};

/// Contents for the tasks of this node. Clones share all state.
///
/// Secrets stay encrypted until a task starts. The plaintext only exists in memory while it is
/// written into the container.
#[derive(Clone, Debug)]
pub struct Contents {
    /// This node's private key. To seal is to encrypt for it, and to open is to decrypt.
    private_key: Arc<OpenKey>,
    versions: Arc<Mutex<BTreeMap<ContentKey, Content>>>,
}

/// A version of a secret or config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    pub data: Data,
    /// Whether the content is a template that is rendered for each task.
    pub is_template: bool,
}

/// Content of a secret or config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    /// Encrypted for this node.
    Sealed(SecretBytes),
    /// Plaintext of a config.
    Clear(SecretBytes),
    /// The managers could not provide it yet, with the reason, which is empty if unknown.
    Missing(String),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ContentError {
    /// The content has not arrived yet.
    #[error("waiting for {kind} {name} version {version} from the managers{reason_suffix}")]
    Waiting {
        /// `secret` or `config`.
        kind: &'static str,
        name: String,
        version: u64,
        /// `: ` and the reason for the delay; empty if unknown.
        reason_suffix: String,
    },
    /// The content cannot be decrypted.
    #[error("{kind} {name} version {version}: {error}")]
    Unopened {
        /// `secret` or `config`.
        kind: &'static str,
        name: String,
        version: u64,
        error: seal::Error,
    },
}

#[derive(Debug)]
pub struct Opened {
    /// The content, wiped when dropped.
    pub data: Plain,
    pub is_template: bool,
}

impl Contents {
    /// Creates empty contents with a new key pair.
    ///
    /// # Panics
    /// If the system has no randomness.
    #[must_use]
    pub fn new() -> Self {
        let private_key = OpenKey::generate().expect("the system has randomness");
        Self { private_key: Arc::new(private_key), versions: Arc::default() }
    }

    /// Public key with which managers encrypt contents for this node.
    pub fn seal_key(&self) -> SealKey {
        self.private_key.seal_key()
    }

    /// Adds or replaces a version.
    pub fn put(&self, key: ContentKey, content: Content) {
        self.versions.lock().insert(key, content);
    }

    pub fn remove(&self, key: &ContentKey) {
        self.versions.lock().remove(key);
    }

    /// Removes all versions that are not in `known`.
    pub fn retain(&self, known: &BTreeSet<ContentKey>) {
        self.versions.lock().retain(|key, _| known.contains(key));
    }

    pub fn keys(&self) -> Vec<ContentKey> {
        self.versions.lock().keys().copied().collect()
    }

    /// Decrypts a content that `task` uses. A value that the managers have sent for this task alone
    /// takes precedence over the value that all tasks share.
    pub fn open(&self, task: TaskId, used: &ContentUse<'_>) -> Result<Opened, ContentError> {
        let shared = used.key();
        let own = ContentKey { task: Some(task), ..shared };
        let kind = used.id.kind();
        let name = used.name.to_owned();
        let version = used.version;
        let found = {
            let versions = self.versions.lock();
            let lookup = |key: ContentKey| versions.get(&key).map(|content| (key, content.clone()));
            lookup(own).or_else(|| lookup(shared))
        };
        let waiting = |reason: &str| ContentError::Waiting {
            kind,
            name: name.clone(),
            version,
            reason_suffix: if reason.is_empty() { String::new() } else { format!(": {reason}") },
        };
        let Some((key, content)) = found else { return Err(waiting("")) };
        let data = match content.data {
            Data::Missing(reason) => return Err(waiting(&reason)),
            Data::Clear(data) => Plain::new(data.bytes().to_vec()),
            Data::Sealed(sealed) => self
                .private_key
                .open(&key.context(), sealed.bytes())
                .map_err(|error| ContentError::Unopened { kind, name, version, error })?,
        };
        Ok(Opened { data, is_template: content.is_template })
    }

    /// Decrypts registry credentials for the image of a task.
    pub fn open_credentials(&self, task: TaskId, sealed: &[u8]) -> Result<Plain, seal::Error> {
        self.private_key.open(&RegistryLogin::task_context(task), sealed)
    }

    /// Decrypts the certificate chain and the private key for the host name of a route.
    pub fn open_route_key(&self, host: &str, sealed: &[u8]) -> Result<Plain, seal::Error> {
        self.private_key.open(&types::certificate::key_context(host), sealed)
    }
}

impl Default for Contents {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use types::SecretId;
    use types::secret::{ContentId, ReferenceTarget};

    use super::*;

    static TARGET: ReferenceTarget = ReferenceTarget::Env(String::new());

    fn db_secret() -> ContentUse<'static> {
        ContentUse {
            id: ContentId::Secret(SecretId::from_number(1)),
            name: "db",
            version: 2,
            target: &TARGET,
        }
    }

    fn sealed(contents: &Contents, key: ContentKey, text: &str) -> Content {
        let plain = Plain::new(text.as_bytes().to_vec());
        let ciphertext = contents.seal_key().seal(&key.context(), plain).unwrap();
        Content { data: Data::Sealed(SecretBytes::new(ciphertext)), is_template: false }
    }

    #[test]
    fn content_of_task_has_priority_over_shared_content() {
        let contents = Contents::new();
        let task = TaskId::from_number(7);
        let waiting = contents.open(task, &db_secret()).unwrap_err().to_string();
        assert_eq!(waiting, "waiting for secret db version 2 from the managers");
        let shared = db_secret().key();
        contents.put(shared, sealed(&contents, shared, "all"));
        assert_eq!(contents.open(task, &db_secret()).unwrap().data.as_slice(), b"all");
        let own = ContentKey { task: Some(task), ..shared };
        contents.put(own, sealed(&contents, own, "one"));
        assert_eq!(contents.open(task, &db_secret()).unwrap().data.as_slice(), b"one");
        // Without both values, the content is missing again.
        contents.retain(&BTreeSet::from([shared]));
        assert_eq!(contents.keys(), [shared]);
        contents.remove(&shared);
        assert!(contents.open(task, &db_secret()).is_err());
    }

    #[test]
    fn ciphertext_of_other_content_is_rejected() {
        let contents = Contents::new();
        let shared = db_secret().key();
        let other = ContentKey { version: 1, ..shared };
        // The ciphertext is bound to version 1, but is stored as version 2.
        contents.put(shared, sealed(&contents, other, "old"));
        let error = contents.open(TaskId::from_number(7), &db_secret()).unwrap_err();
        assert!(matches!(error, ContentError::Unopened { .. }), "{error}");
    }

    #[test]
    fn missing_content_states_its_reason() {
        let contents = Contents::new();
        let missing = Content { data: Data::Missing("vault is down".into()), is_template: false };
        contents.put(db_secret().key(), missing);
        let waiting = contents.open(TaskId::from_number(7), &db_secret()).unwrap_err();
        assert!(waiting.to_string().ends_with("from the managers: vault is down"));
    }
}
