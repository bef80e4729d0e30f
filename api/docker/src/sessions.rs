//! Access to the containers of all nodes, and the state that outlives a request: exec instances,
//! terminal sizes, and *sessions*, which serve the connections of exec, attach and BuildKit.

pub(crate) mod execs;
mod terminals;

use std::convert::Infallible;
use std::sync::Arc;

use background::caught;
use http::StatusCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use crate::Error;

const SESSIONS_MAX: usize = 2000;

/// The gRPC service that forwards each request to the node of its container. A request must have
/// the [`transport::authorize::Origin`] of its caller.
pub type Router = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

/// The containers that the daemon reaches, and the sessions of clients with them.
pub struct Containers {
    pub(crate) router: Router,
    pub(crate) execs: execs::Execs,
    pub(crate) terminals: terminals::Terminals,
    /// Only spawns the sessions. Nothing waits for them, because `stop` ends them.
    sessions: TaskTracker,
    permits: Arc<Semaphore>,
    stop: CancellationToken,
}

/// A reservation for one of the [`SESSIONS_MAX`] sessions.
pub(crate) struct SessionPermit {
    sessions: TaskTracker,
    permit: OwnedSemaphorePermit,
    stop: CancellationToken,
}

impl Containers {
    /// All sessions end with `stop`.
    #[must_use]
    pub fn new(router: Router, stop: CancellationToken) -> Self {
        Self {
            router,
            execs: execs::Execs::default(),
            terminals: terminals::Terminals::default(),
            sessions: TaskTracker::new(),
            permits: Arc::new(Semaphore::new(SESSIONS_MAX)),
            stop,
        }
    }

    pub(crate) fn reserve_session(&self) -> Result<SessionPermit, Error> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().map_err(|_| {
            let text =
                format!("{SESSIONS_MAX} clients are connected to containers: end one of them");
            Error::new(StatusCode::SERVICE_UNAVAILABLE, text)
        })?;
        Ok(SessionPermit { sessions: self.sessions.clone(), permit, stop: self.stop.clone() })
    }
}

impl SessionPermit {
    /// Runs a session, which holds the reservation until it ends or the daemon stops.
    pub(crate) fn spawn(self, session: impl Future<Output = ()> + Send + 'static) {
        let Self { sessions, permit, stop } = self;
        let session = Box::pin(session); // Boxing keeps the wrapping futures below small.
        sessions.spawn(async move {
            // A panic only ends this session, and the panic hook has logged it.
            stop.run_until_cancelled(caught(session)).await;
            drop(permit);
        });
    }
}
