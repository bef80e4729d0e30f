//! The resources that a container needs, and the order in which it gets them.
//!
//! The controller acquires the resources in the order of [`RESOURCES`] and creates the container.
//! Everything afterwards happens in the opposite order: connecting the container, and releasing the
//! resources after an error, after the exit and when the task is removed.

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
mod volumes;

pub(crate) use self::image::{pull_images, volumes as image_volumes};
pub(crate) use self::volumes::unavailable;

/// The resources, in the order in which they are acquired.
pub(crate) static RESOURCES: &[&dyn Resource] = &[
    // First, because a task must hold nothing else while it waits for the managers to send them.
    &secrets::Secrets,
    // Creates the plan (the settings for the runtime), to which the others add their part.
    &image::Image,
    &devices::Devices,
    // After the devices, because the log driver can add their environment variables to the logs.
    &log::Log,
    &networks::Networks,
    // Last, because attaching can take minutes, and a failure of a later resource would repeat it.
    &volumes::Volumes,
];

/// Something that a container needs.
///
/// The daemon can crash at any point, and the next one begins again. Repeating a request therefore
/// has no further effect, and a release includes what earlier daemons and failed requests have
/// left.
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

    /// Releases the rest after [`Self::disconnect`], when there is no container.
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
    pub(crate) image: ImageConfig,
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
            image: ImageConfig::default(),
            sandbox: None,
            record: Record::default(),
        }
    }

    /// Waits for a turn to create the container, unless the task must stop.
    pub(crate) async fn begin_turn(&mut self) -> Result<(), Error> {
        self.turn = self.unless_stopped(self.shared.turns.for_create_or_remove()).await?;
        Ok(())
    }

    /// Waits for `ready`, unless the task must stop.
    async fn unless_stopped<T>(&self, ready: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            // `ready` is polled first, so that a repeated request that need not wait also succeeds
            // after an early stop.
            biased;
            ready = ready => Ok(ready),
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
