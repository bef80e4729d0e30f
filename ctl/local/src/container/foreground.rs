//! Containers that run in the foreground: connected to the user's terminal or standard streams.

use ctl_client::connection::connect::Connection;
use ctl_client::connection::session::{Session, SessionEnd, SessionOptions};
use ctl_client::error::Error;
use ctl_client::output::Stream;
use proto::EXIT_CODE_KEY;
use proto::containers::{WaitCondition, WaitRequest};
use proto::local::StartRequest;
use tonic::{Code, Status};

/// Starts a container, and waits until its program ends or the user detaches. The `hidden` streams
/// are not shown. After an exit, it also waits for the state `end`, see [`final_state`].
pub(crate) async fn run(
    connection: &Connection,
    id: &str,
    options: SessionOptions,
    hidden: Vec<Stream>,
    end: Option<WaitCondition>,
) -> Result<SessionEnd, Error> {
    // The session is attached before the start, so that no output is lost.
    let containers = connection.container(id)?;
    let mut session = Session::attach(&containers, options).await?;
    session.hide(hidden);
    start(connection, id).await?;
    let result = session.run().await?;
    if let (SessionEnd::Exited(_), Some(condition)) = (&result, end) {
        // Without this wait, the user's next command could find the container still running, or its
        // name still in use.
        match containers.wait(WaitRequest { condition: condition.into() }).await {
            Err(status) if status.code() != Code::NotFound => return Err(status.into()),
            // `NotFound` means that the container is already removed.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(result)
}

/// The state that a container reaches after its program exits; `None` if it may restart instead.
pub(crate) fn final_state(is_removed: bool, restarts: bool) -> Option<WaitCondition> {
    match (is_removed, restarts) {
        (true, _) => Some(WaitCondition::Removed),
        (false, true) => None,
        (false, false) => Some(WaitCondition::NotRunning),
    }
}

pub(crate) async fn start(connection: &Connection, id: &str) -> Result<(), Error> {
    let request = StartRequest { key: id.to_owned() };
    let started = connection.local_containers()?.start(request).await;
    started.map(drop).map_err(|status| not_started(&status))
}

/// The error for a failed start. As in a shell, the daemon reports the exit code 127 for a missing
/// program and 126 for one that cannot be executed; other failures get 125.
fn not_started(status: &Status) -> Error {
    let code =
        status.metadata().get(EXIT_CODE_KEY).and_then(|code| code.to_str().ok()?.parse().ok());
    match code {
        Some(code) => Error::Program { code, reason: status.message().to_owned() },
        None => Error::NotExecuted(Box::new(status.clone().into())),
    }
}
