//! The files of the user that hold secrets, or whose content becomes part of a stack.

use std::path::PathBuf;

use types::Labels;

/// A file that the compose files use. It may be missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedFile {
    /// The absolute path on the user's machine.
    pub local: PathBuf,
    pub role: FileRole,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileRole {
    /// The secret with this key, even if no enabled service uses it, or a later file overrides it.
    Secret(String),
    /// The secret with this key, which the managers cannot store, so that services mount its file.
    MountedSecret(String),
    /// `.env`, or a file that replaces it.
    Dotenv,
    /// The config with this name in the swarm.
    Config(String),
    /// An `env_file`, with its variables as `NAME=value`.
    Variables(Vec<String>),
    /// The `env_file` of an `include`, with the values of those variables that the included files use.
    IncludedValues(Vec<String>),
    /// A `label_file`.
    Labels(Labels),
}
