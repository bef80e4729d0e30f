//! Secrets and configs: versioned content, and references from services.

pub mod bytes;

use derive_more::{Display, From};
use serde::{Deserialize, Serialize};

use self::bytes::SecretBytes;
use crate::{ConfigId, ContainerSpec, Labels, Meta, SecretId, TaskId, Timestamp};

/// Directory for secrets whose target is a relative path, as in Docker.
pub const SECRETS_DIR: &str = "/run/secrets";

/// Maximum size of a secret in bytes. Swarm requires less than 500 KiB.
pub const SECRET_BYTES_MAX: usize = 500 * 1024 - 1;

/// Maximum size of a config in bytes. Swarm requires less than 1000 KiB.
pub const CONFIG_BYTES_MAX: usize = 1000 * 1024 - 1;

/// Maximum length of a name, as in Docker.
const NAME_LEN_MAX: usize = 64;

/// Validates the name of a secret or config: at most 64 letters, digits, `-`, `_` and `.`, with a
/// letter or digit at both ends.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_alphanumeric = |symbol: char| symbol.is_ascii_alphanumeric();
    if name.len() <= NAME_LEN_MAX
        && name.chars().all(|symbol| is_alphanumeric(symbol) || "-_.".contains(symbol))
        && name.starts_with(is_alphanumeric)
        && name.ends_with(is_alphanumeric)
    {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a valid name: only {NAME_LEN_MAX} [a-zA-Z0-9-_.] characters are allowed, \
         with a letter or digit at both ends"
    ))
}

/// ID of a secret or config.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Display, From)]
pub enum ContentId {
    #[display("secret {_0}")]
    Secret(SecretId),
    #[display("config {_0}")]
    Config(ConfigId),
}

impl ContentId {
    /// `secret` or `config`.
    #[must_use]
    pub fn kind(self) -> &'static str {
        match self {
            Self::Secret(_) => "secret",
            Self::Config(_) => "config",
        }
    }
}

/// Identifies the data of one version of a secret or config. It is not a cryptographic key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContentKey {
    pub id: ContentId,
    pub version: u64,
    /// The task for which a driver or template generated the data; `None` if all tasks share it.
    pub task: Option<TaskId>,
}

impl ContentKey {
    /// Associated data (AEAD) for encryption, so that one secret cannot be passed off as another.
    /// Stored ciphertexts depend on this text, so it must not change.
    pub fn context(&self) -> Vec<u8> {
        let task = self.task.map_or_else(String::new, |task| task.to_string());
        format!("{} version {} task {task}", self.id, self.version).into_bytes()
    }
}

/// A reference from a container spec to one version of a secret or config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentUse<'a> {
    pub id: ContentId,
    /// Name at the time the reference was created.
    pub name: &'a str,
    pub version: u64,
    pub target: &'a ReferenceTarget,
}

impl<'a> ContentUse<'a> {
    /// Identifies the referenced data, in the form that all tasks share.
    pub fn key(&self) -> ContentKey {
        ContentKey { id: self.id, version: self.version, task: None }
    }

    /// The absolute path in the container, and the file's settings; `None` for a variable.
    pub fn file(&self) -> Option<(String, &'a FileTarget)> {
        let ReferenceTarget::File(file) = self.target else { return None };
        let name = &file.name;
        let path = match self.id {
            _ if name.starts_with('/') => name.clone(),
            ContentId::Secret(_) => format!("{SECRETS_DIR}/{name}"),
            ContentId::Config(_) => format!("/{name}"),
        };
        Some((path, file))
    }
}

impl ContainerSpec {
    /// All references to secrets and configs, secrets first.
    pub fn contents(&self) -> impl Iterator<Item = ContentUse<'_>> {
        let secrets = self.secrets.iter().map(|reference| ContentUse {
            id: ContentId::Secret(reference.secret_id),
            name: &reference.secret_name,
            version: reference.version,
            target: &reference.target,
        });
        let configs = self.configs.iter().map(|reference| ContentUse {
            id: ContentId::Config(reference.config_id),
            name: &reference.config_name,
            version: reference.version,
            target: &reference.target,
        });
        secrets.chain(configs)
    }
}

/// A secret or config: versioned data for tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content<Id> {
    pub id: Id,
    pub meta: Meta,
    pub spec: ContentSpec,
    /// Stored versions, oldest first; empty if a driver provides the data.
    pub versions: Vec<ContentVersion>,
}

/// Content that only referencing tasks can access.
pub type Secret = Content<SecretId>;

/// Non-sensitive content for tasks.
pub type Config = Content<ConfigId>;

impl<Id: Copy> Content<Id> {
    /// Number of the newest version; 1 if a driver provides the data.
    pub fn newest(&self) -> u64 {
        self.versions.last().map_or(1, |version| version.number)
    }

    /// The version with this number, if it is still stored.
    pub fn version(&self, number: u64) -> Option<&ContentVersion> {
        self.versions.iter().find(|version| version.number == number)
    }

    /// Appends a version with the next number.
    pub fn push_version(&mut self, now: Timestamp, data: Vec<u8>) {
        let number = self.versions.last().map_or(0, |version| version.number) + 1;
        self.versions.push(ContentVersion {
            number,
            created_at: now,
            data: SecretBytes::new(data),
        });
    }

    /// A copy for lists and updates. When the store applies an update, it fills in the data again.
    pub fn without_data(&self) -> Self {
        let emptied =
            |version: &ContentVersion| ContentVersion { data: SecretBytes::default(), ..*version };
        Self {
            id: self.id,
            meta: self.meta,
            spec: self.spec.clone(),
            versions: self.versions.iter().map(emptied).collect(),
        }
    }
}

/// Settings of a secret or config, without its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContentSpec {
    pub name: String,
    pub labels: Labels,
    /// Driver that provides the data instead of the store. Configs have none.
    pub driver: Option<Driver>,
    /// Whether the data is a template that is expanded for each task.
    pub templated: bool,
}

pub type SecretSpec = ContentSpec;
pub type ConfigSpec = ContentSpec;

/// One version of the data of a secret or config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentVersion {
    /// Version number, from 1; never reused.
    pub number: u64,
    pub created_at: Timestamp,
    pub data: SecretBytes,
}

/// An external driver and its options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Driver {
    pub name: String,
    pub options: Labels,
}

/// A service's reference to one version of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SecretReference {
    #[serde(rename = "SecretID")]
    pub secret_id: SecretId,
    /// Name at the time the reference was created.
    pub secret_name: String,
    pub version: u64,
    pub target: ReferenceTarget,
}

/// A service's reference to one version of a config.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ConfigReference {
    #[serde(rename = "ConfigID")]
    pub config_id: ConfigId,
    /// Name at the time the reference was created.
    pub config_name: String,
    pub version: u64,
    pub target: ReferenceTarget,
}

/// Form in which a container receives a secret or config.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReferenceTarget {
    File(FileTarget),
    /// An environment variable with this name, if the user requests it with `env=NAME`.
    Env(String),
}

/// A file in the container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FileTarget {
    /// Absolute path, or one relative to [`SECRETS_DIR`] for a secret and to `/` for a config.
    pub name: String,
    /// Numeric user ID of the owner.
    #[serde(rename = "UID")]
    pub uid: String,
    /// Numeric group ID.
    #[serde(rename = "GID")]
    pub gid: String,
    /// Permission bits, such as `0o444`.
    pub mode: u32,
}
