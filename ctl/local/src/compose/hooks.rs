//! Runs the hooks of services. As in Docker Compose, the client does that, so no hook runs when the
//! daemon restarts a container.
//!
//! ```text
//! pre_start    in a container of its own, before the first start; a failure prevents the start
//! post_start   in the container, after each start; a failure ends the command
//! pre_stop     in the container, before each stop; a failure is a warning
//! ```

use compose::{Hook, Hooks, InitContainer};
use ctl_client::connection::connect::Connection;
use ctl_client::connection::session::message;
use ctl_client::error::Error;
use ctl_client::output::{self, Stream};
use proto::containers::StartExec;
use proto::containers::exec_request::Request;
use proto::containers::exec_response::Response;
use proto::local::Container;
use serde_json::json;

use crate::container::ls::is_running;

/// A digest of the hooks that run at a start, if there are any. As a label, it makes `up` replace
/// the containers after a change of these hooks.
pub(super) fn digest(hooks: &Hooks) -> Option<String> {
    let process = |hook: &Hook| {
        json!([hook.command, hook.user, hook.directory, hook.environment, hook.is_privileged])
    };
    let container =
        |init: &InitContainer| json!([process(&init.hook), init.image, init.is_per_replica]);
    let all: Vec<_> =
        hooks.pre_start.iter().map(container).chain(hooks.post_start.iter().map(process)).collect();
    (!all.is_empty()).then(|| oci::Digest::of(json!(all).to_string().as_bytes()).hex())
}

pub(super) async fn post_start(
    connection: &Connection,
    commands: &[Hook],
    id: &str,
    name: &str,
) -> Result<(), Error> {
    for hook in commands {
        Box::pin(exec(connection, id, name, start_of(hook)))
            .await
            .map_err(|error| Error::Failed(format!("post_start of container {name}: {error}")))?;
    }
    Ok(())
}

/// A faulty hook only causes a warning, because a container must remain stoppable.
pub(super) async fn pre_stop(
    connection: &Connection,
    hooks: Option<&Hooks>,
    container: &Container,
) {
    let Some(hooks) = hooks.filter(|_| is_running(container)) else { return };
    let name = &container.name;
    for hook in &hooks.pre_stop {
        if let Err(error) = Box::pin(exec(connection, &container.id, name, start_of(hook))).await {
            output::note(format_args!("warning: pre_stop of container {name}: {error}"));
            return;
        }
    }
}

/// Runs a command in a container, and prints its output after the name of the container.
pub(super) async fn exec(
    connection: &Connection,
    id: &str,
    name: &str,
    start: StartExec,
) -> Result<(), Error> {
    let command = start.args.first().cloned().unwrap_or_default();
    let client = connection.container(id)?;
    let mut responses =
        client.exec(futures::stream::iter([message(Request::Start(start))])).await?;
    let prefix = format!("{name} | ");
    while let Some(response) = responses.message().await? {
        match response.response {
            Some(Response::Output(bytes) | Response::Errors(bytes)) => {
                for line in bytes.trim_ascii_end().split(|byte| *byte == b'\n') {
                    output::container_line(Stream::Stdout, &prefix, line)?;
                }
            }
            Some(Response::Result(result)) if result.exit_code == 0 => return Ok(()),
            Some(Response::Result(result)) => {
                return Err(exit_error(&command, result.exit_code, &result.error));
            }
            Some(Response::InputWritten(_)) | None => {}
        }
    }
    Err(Error::Connect("the daemon has closed the connection to the command".to_owned()))
}

pub(super) fn exit_error(command: &str, code: impl std::fmt::Display, reason: &str) -> Error {
    Error::Failed(format!("{command} exited with code {code} {reason}").trim_end().to_owned())
}

pub(super) fn start_of(hook: &Hook) -> StartExec {
    StartExec {
        args: hook.command.clone(),
        env: hook.environment.clone(),
        cwd: hook.directory.clone(),
        user: hook.user.clone(),
        privileged: hook.is_privileged,
        ..StartExec::default()
    }
}
