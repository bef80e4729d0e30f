//! The input of the crate: access to files and variables, and the options for reading them.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use types::ServiceSpec;
use types::stack::Rules;

/// Access to the machine of the user.
pub trait Source {
    /// Returns the beginning of a file, at most `bytes_max` bytes. `-` is standard input.
    fn read(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>>;

    /// Whether a path leads to anything other than a directory. A missing path is an error.
    fn is_file(&self, path: &Path) -> io::Result<bool> {
        match self.read(path, 1) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// The value of an environment variable.
    fn variable(&self, name: &str) -> Option<String>;
}

/// The files of a project, and how to read them.
#[derive(Clone, Debug, Default)]
pub struct Input {
    /// Paths in the order in which they are merged; `-` is standard input. If empty, `COMPOSE_FILE`
    /// applies (only with [`Rules::Compose`]), or else a file such as `compose.yaml` is searched.
    pub files: Vec<String>,
    /// The absolute working directory of the user.
    pub directory: PathBuf,
    /// Directory at which relative paths in the files start, instead of that of the first file.
    pub project_directory: Option<PathBuf>,
    /// Files with variables, instead of `.env`. If empty, the variable `COMPOSE_ENV_FILES` applies
    /// (only with [`Rules::Compose`]).
    pub env_files: Vec<String>,
    /// Adds the files of an environment such as `staging`, and its name to that of the project.
    pub environment: Option<String>,
    pub target: Target,
    pub deployed: Deployed,
    /// Name of the project, instead of the one in the files.
    pub name: Option<String>,
    /// Profiles whose services are included; `*` includes all. If empty, the variable
    /// `COMPOSE_PROFILES` applies (only with [`Rules::Compose`]).
    pub profiles: Vec<String>,
    /// Services that are included although their profiles are not enabled.
    pub services: Vec<String>,
    /// Unsupported or unknown keys that are accepted silently, from the flag `--ignore`.
    pub ignored: Vec<String>,
    /// Whether `$VARIABLE` stays as it is, instead of being replaced by its value.
    pub keeps_variables: bool,
    /// Whether each `env_file` and `label_file` and the data of secrets and configs stay unread,
    /// because the caller creates no containers.
    pub skips_contents: bool,
    /// Whether the sections `develop` are read.
    pub watches: bool,
}

/// The parts of a stack that a swarm already has, and that a deployment must preserve.
#[derive(Clone, Debug, Default)]
pub struct Deployed {
    pub services: Vec<ServiceSpec>,
    /// The names of the volumes that hold mounted directories.
    pub volumes: BTreeSet<String>,
    /// The [`Project::variables`](crate::Project::variables) of the last deployment.
    pub variables: BTreeSet<u32>,
}

/// The objects to which the files are converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Services of a swarm.
    Stack(Rules),
    /// Containers on one machine, for `compose up`.
    Containers,
}

impl Default for Target {
    fn default() -> Self {
        Self::Stack(Rules::Docker)
    }
}

impl Target {
    /// How the files are found, read and merged. With Docker's rules, for example, ports are merged
    /// by their published port, and values in an `env_file` keep their quotes.
    pub(crate) fn rules(self) -> Rules {
        match self {
            Self::Stack(rules) => rules,
            Self::Containers => Rules::Compose,
        }
    }
}
