//! The resources that a container needs, and the order in which it gets them.
//!
//! The controller calls `acquire` in the order of [`RESOURCES`], and creates the container. The
//! other steps take the opposite order: `connect` before the start, `disconnect` after the exit,
//! and `release` after the removal. A failed creation is undone with the last two.

use std::sync::Arc;

use ::image::ImageConfig;
use executor::Error;
use network::Sandbox;
use runtime::Container;
use runtime::secrets::ContainerSecrets;
use tokio_util::sync::CancellationToken;
use types::{Task, TaskId};

use crate::local_options::LocalOptions;
use crate::plan::{self, Plan};
use crate::records::Record;
use crate::shared::Shared;
use crate::turns::Turn;

mod devices;
mod image;
mod log;
mod networks;
mod secrets;
mod sidecar;
mod volumes;

pub(crate) use self::image::{image_volumes, pull_images};
pub(crate) use self::volumes::volume_error;

/// The resources, in the order in which they are acquired.
pub(crate) static RESOURCES: &[&dyn Resource] = &[
    // First, because a task must hold nothing else while it waits for its secrets and configs.
    &secrets::Secrets,
    // Creates the plan (the settings for the runtime), to which the others add their part.
    &image::Image,
    &devices::Devices,
    // After the devices, which can set variables that the log option `env` selects.
    &log::Log,
    &networks::Networks,
    &sidecar::SidecarNetwork,
    // Last, because a plugin can take minutes to mount, which a later failure would repeat.
    &volumes::Volumes,
];

/// Something that a container needs.
///
/// The daemon can crash at any point, and the next one begins again. Each method must therefore be
/// idempotent, and a release must include what earlier daemons and failed calls have left.
#[boxed::future]
pub(crate) trait Resource: Sync {
    /// Acquires the resource for a container that is about to be created.
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error>;

    /// Connects the created container, before its program starts.
    async fn connect(
        &self,
        _preparation: &mut Preparation,
        _container: &Container,
    ) -> Result<(), Error> {
        Ok(())
    }

    /// Releases what other containers can use as soon as the program has exited, such as ports.
    async fn disconnect(&self, _shared: &Arc<Shared>, _task: TaskId) -> Result<(), Error> {
        Ok(())
    }

    /// Releases the rest after [`Self::disconnect`]. The container is gone, or never existed.
    async fn release(&self, _shared: &Arc<Shared>, _task: TaskId) -> Result<(), Error> {
        Ok(())
    }
}

/// The state of a new container from the first `acquire` to the last `connect`. Each resource adds
/// its part.
pub(crate) struct Preparation {
    pub(crate) shared: Arc<Shared>,
    pub(crate) task: Arc<Task>,
    /// `None` for the task of a service.
    pub(crate) local: Option<Arc<LocalOptions>>,
    /// Canceled when the task must stop.
    stopping: CancellationToken,
    /// A permit that limits how many containers the node creates at once.
    pub(crate) turn: Turn,
    pub(crate) plan: Plan,
    pub(crate) secrets: ContainerSecrets,
    pub(crate) image_config: ImageConfig,
    /// Its network interfaces and published ports; `None` if it has no networks of its own.
    pub(crate) sandbox: Option<Sandbox>,
    /// The facts that are stored for a restarted daemon.
    pub(crate) record: Record,
}

impl Preparation {
    pub(crate) fn new(
        shared: Arc<Shared>,
        task: Arc<Task>,
        local: Option<Arc<LocalOptions>>,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            shared,
            task,
            local,
            stopping,
            turn: Turn::default(),
            plan: Plan::default(),
            secrets: ContainerSecrets::default(),
            image_config: ImageConfig::default(),
            sandbox: None,
            record: Record::default(),
        }
    }

    /// Waits for a turn to create the container, unless the task must stop.
    pub(crate) async fn begin_turn(&mut self) -> Result<(), Error> {
        self.turn = self.unless_stopped(self.shared.turns.for_create_or_remove()).await?;
        Ok(())
    }

    /// Waits for `work`, unless the task must stop.
    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            // `stopping` stays canceled after a stop. Work that need not wait takes precedence, so
            // that a `prepare` after an early `shutdown` can still succeed.
            biased;
            output = work => Ok(output),
            () = self.stopping.cancelled() => Err(Error::Fatal("the task was stopped".to_owned())),
        }
    }
}

/// An error of the plan is fatal, because the spec cannot be fulfilled on this node.
impl From<plan::Error> for Error {
    fn from(error: plan::Error) -> Self {
        Self::Fatal(error.to_string())
    }
}
