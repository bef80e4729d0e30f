//! The output of several containers with their names.

use std::sync::Arc;
use std::time::Duration;

use proto::containers::{ReadLogsRequest, WaitRequest};
use proto::local::{KillRequest, StopRequest};
use proto::logs::{LogLine, LogOptions, LogStream};
use tokio::task::JoinSet;
use types::Timestamp;

use super::application::Application;
use super::interrupts::Interrupts;
use crate::commands::container::ls::is_running;
use crate::commands::service::logs::Logs;
use crate::connection::connect::Connection;
use crate::error::Error;
use crate::output;

/// Time between the end of a container and the next look at it.
const RESTART_EVERY: Duration = Duration::from_millis(200);

/// IDs of containers, with prefixes for their output.
type Sources = Vec<(String, String)>;

async fn sources(application: &Application, services: &[String]) -> Result<Sources, Error> {
    let mut containers = vec![];
    for service in services {
        containers.extend(application.containers_of(service).await?);
    }
    let width = containers
        .iter()
        .map(|container| container.name.chars().count())
        .max()
        .unwrap_or(0);
    let sources = containers.into_iter();
    Ok(sources
        .map(|container| (container.id, format!("{:<width$} | ", container.name)))
        .collect())
}

/// Prints the logs of services.
pub(super) async fn print(
    application: &Application,
    services: &[String],
    options: LogOptions,
    logs: Logs,
) -> Result<(), Error> {
    let logs = Arc::new(logs);
    let mut readers = JoinSet::new();
    for (id, prefix) in sources(application, services).await? {
        let (connection, logs) = (application.connection.clone(), logs.clone());
        readers.spawn(async move {
            let print = |line: &LogLine| logs.print(&prefix, line);
            read(&connection, &id, options, print).await
        });
    }
    let mut errors = vec![];
    while let Some(end) = readers.join_next().await {
        let end = end.unwrap_or_else(|error| Err(Error::Failed(error.to_string())));
        errors.extend(end.err());
    }
    Error::join(errors)
}

async fn read(
    connection: &Connection,
    id: &str,
    options: LogOptions,
    mut print: impl FnMut(&LogLine) -> Result<(), Error>,
) -> Result<(), Error> {
    let request = ReadLogsRequest {
        options: Some(options),
    };
    let mut batches = connection
        .container(id)?
        .read_logs(request)
        .await?
        .into_inner();
    while let Some(batch) = batches.message().await? {
        batch.lines.iter().try_for_each(&mut print)?;
    }
    Ok(())
}

/// Prints the output of services since a time until all of them have ended. An interrupt stops them.
pub(super) async fn until_interrupted(
    application: &Application,
    services: &[String],
    since: Timestamp,
    mut interrupts: Interrupts,
) -> Result<(), Error> {
    let mut followers = JoinSet::new();
    for (id, prefix) in sources(application, services).await? {
        let connection = application.connection.clone();
        followers.spawn(async move { follow(&connection, &id, &prefix, since).await });
    }
    loop {
        tokio::select! {
            end = followers.join_next() => match end {
                None => return Ok(()),
                Some(end) => end.unwrap_or_else(|error| Err(Error::Failed(error.to_string())))?,
            },
            () = interrupts.next() => break,
        }
    }
    output::note("Stopping the containers; press Ctrl-C again to kill them");
    tokio::select! {
        stopped = stop(application) => stopped?,
        () = interrupts.next() => kill(application).await?,
    }
    // The rest of the output.
    while followers.join_next().await.is_some() {}
    Err(Error::Interrupted("stopped".to_owned()))
}

/// Prints the output of a container, also after restarts, until it has ended.
async fn follow(
    connection: &Connection,
    id: &str,
    prefix: &str,
    since: Timestamp,
) -> Result<(), Error> {
    let mut since = since.0;
    loop {
        let options = LogOptions {
            follow: true,
            since,
            ..LogOptions::default()
        };
        let print = |line: &LogLine| {
            since = since.max(line.timestamp + 1);
            let stream = if line.stream == i32::from(LogStream::Stderr) {
                output::Stream::Stderr
            } else {
                output::Stream::Stdout
            };
            Ok(output::container_line(stream, prefix, &line.line, false)?)
        };
        read(connection, id, options, print).await?;
        let exit = connection.container(id)?.wait(WaitRequest::default()).await;
        let exit = match exit {
            Ok(exit) => exit.into_inner(),
            // Another command has removed it.
            Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
            Err(status) => return Err(status.into()),
        };
        output::note(format_args!("{prefix}exited with code {}", exit.exit_code));
        tokio::time::sleep(RESTART_EVERY).await;
        let request = proto::local::ListRequest::default();
        let running = connection
            .local_containers()?
            .list(request)
            .await?
            .into_inner();
        let mut running = running
            .containers
            .iter()
            .filter(|container| is_running(container));
        if !running.any(|container| container.id == id) {
            return Ok(());
        }
    }
}

/// Stops all containers, dependents first.
async fn stop(application: &Application) -> Result<(), Error> {
    for level in application.project.start_levels().into_iter().rev() {
        let mut stops = JoinSet::new();
        for service in level {
            for container in application.containers_of(&service.name).await? {
                let mut containers = application.connection.local_containers()?;
                let request = StopRequest {
                    key: container.id,
                    ..StopRequest::default()
                };
                stops.spawn(async move { containers.stop(request).await });
            }
        }
        while let Some(stopped) = stops.join_next().await {
            stopped.map_err(|error| Error::Failed(error.to_string()))??;
        }
    }
    Ok(())
}

async fn kill(application: &Application) -> Result<(), Error> {
    let mut containers = application.connection.local_containers()?;
    for service in &application.project.services {
        let running = application.containers_of(&service.name).await?;
        for container in running.into_iter().filter(is_running) {
            let request = KillRequest {
                key: container.id,
                ..KillRequest::default()
            };
            containers.kill(request).await?;
        }
    }
    Ok(())
}
