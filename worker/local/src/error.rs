//! Errors of local containers. Texts are Docker's where clients depend on them.

/// Errors of requests to [`crate::LocalContainers`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("No such container: {0}")]
    NoSuchContainer(String),
    #[error("No such image: {0}")]
    NoSuchImage(String),
    /// An ID prefix is not unique.
    #[error("{key:?} matches several containers: {candidates}")]
    Ambiguous {
        key: String,
        /// Names of the matching containers, separated by commas.
        candidates: String,
    },
    #[error(
        "Invalid container name ({0}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed, 2 to 255 \
         characters"
    )]
    InvalidName(String),
    #[error(
        "Conflict. The container name \"/{name}\" is already in use by container \"{id}\". You \
         have to remove (or rename) that container to be able to reuse that name."
    )]
    NameInUse { name: String, id: String },
    /// A setting is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The state of the container does not permit the request.
    #[error("container {name} {problem}")]
    Conflict {
        name: String,
        /// Completes the message with the state and the remedy, such as `is paused: unpause it`.
        problem: &'static str,
    },
    #[error(
        "volume {volume} belongs to {holder}: scale the service to 0, or remove this container of \
         a Compose project"
    )]
    OwnedVolume { volume: String, holder: String },
    /// It would run the program of a task on the files of that task.
    #[error(
        "service {service} runs the same program on {data}, and a second one would corrupt it: scale \
         the service to 0, mount it read-only, or accept that with --label swarm.accept=second-writer"
    )]
    SecondServer { service: String, data: String },
    #[error(
        "volume {volume} starts empty, although project {project} seems to have run the same files: if \
         this is another application, give the service the label swarm.accept=left-data; only if you have \
         renamed the directory, write \"name: {project}\" in the Compose file"
    )]
    Renamed { volume: String, project: String },
    /// Another request removes the container.
    #[error("removal of container {0} is already in progress")]
    Removing(String),
    /// The container's program could not be started.
    #[error("{reason}")]
    Start {
        reason: String,
        /// As in a shell, such as 127 for a missing program; `None` if no container was created.
        exit_code: Option<i32>,
    },
    /// The networks or ports are invalid.
    #[error(transparent)]
    InvalidNetworks(#[from] network_services::InvalidNetworks),
    /// A network does not exist, or does not permit the request.
    #[error(transparent)]
    Network(#[from] network_services::LocalNetworkError),
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The executor cannot create or remove the container.
    #[error(transparent)]
    Executor(#[from] executor::Error),
    #[error(transparent)]
    Volume(#[from] volume::Error),
    #[error(transparent)]
    File(#[from] files::FileError),
    /// A request has taken effect, but its file could not be written, usually due to a full disk.
    #[error(
        "container {name} has changed, but a restart of swarmd would undo it until the disk has \
         space"
    )]
    Unrecorded { name: String, source: files::FileError },
    #[error("the daemon is stopping")]
    Stopping,
}

/// Exit code that is stored for a container that could not be created, as in Docker.
const EXIT_NOT_CREATED: i32 = 128;
/// Exit code of the runtime for its own failure. In Docker, only the client exits with it.
const EXIT_RUNTIME_FAULT: i32 = 125;

impl Error {
    /// The exit code of a container whose start has failed.
    pub(crate) fn exit_code(&self) -> i32 {
        match self {
            Self::Start { exit_code: Some(code), .. } if *code != EXIT_RUNTIME_FAULT => *code,
            _ => EXIT_NOT_CREATED,
        }
    }
}
