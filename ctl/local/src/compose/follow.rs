//! Prints the logs of several containers, with the container's name before each line.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::service_logs::Logs;
use proto::containers::WaitRequest;
use proto::local::Container;
use proto::logs::{LogLine, LogOptions, LogStream};
use tokio::task::JoinSet;
use types::Timestamp;

use crate::container::ls::is_running;
use crate::logs::read;

/// Delay after the exit of a container before checking whether it has restarted.
const RESTART_CHECK_DELAY: Duration = Duration::from_millis(200);

/// A container whose output is printed.
pub(super) struct LogSource {
    id: String,
    pub(super) prefix: String,
}

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct PrefixFlags {
    /// No effect, because the names of containers have no colors
    #[arg(long)]
    no_color: bool,
    /// Do not print the name of the container before each line
    #[arg(long)]
    no_log_prefix: bool,
}

impl PrefixFlags {
    /// Pairs each container with the prefix of its lines, which is padded to the longest name.
    pub(super) fn sources(self, containers: &[&Container]) -> Vec<LogSource> {
        let names = containers.iter().map(|container| &container.name);
        let width = names.map(|name| name.chars().count()).max().unwrap_or(0);
        let mut sources = vec![];
        for container in containers {
            let prefix = if self.no_log_prefix {
                String::new()
            } else {
                ctl_client::output::table::padded(&container.name, width) + " | "
            };
            sources.push(LogSource { id: container.id.clone(), prefix });
        }
        sources
    }
}

/// Prints the logs of containers. `format` has the flags of `service logs` that format each line.
pub(super) async fn print(
    connection: &Connection,
    sources: Vec<LogSource>,
    options: LogOptions,
    format: Logs,
) -> Result<(), Error> {
    let format = Arc::new(format);
    let mut readers = JoinSet::new();
    for LogSource { id, prefix } in sources {
        let connection = connection.clone();
        let format = format.clone();
        readers.spawn(async move {
            let print_line = |line: &LogLine| format.print(&prefix, line);
            read(&connection, &id, options, print_line).await
        });
    }
    Error::join(readers.join_all().await.into_iter().filter_map(Result::err).collect())
}

/// Prints the output of a container after `prefix`, across restarts, until it stays stopped or
/// exits with a code that `is_final` accepts. If `prefix` is `None`, it waits without printing.
/// Returns the exit code, or `None` if another command has removed the container.
pub(super) async fn until_end(
    connection: &Connection,
    container: &Container,
    prefix: Option<&str>,
    since: Timestamp,
    is_final: impl Fn(i32) -> bool,
) -> Result<Option<i32>, Error> {
    let id = container.id.as_str();
    let mut since_ns = since.0;
    loop {
        let options = LogOptions { follow: true, since: since_ns, ..LogOptions::default() };
        if let Some(prefix) = prefix {
            let print_line = |line: &LogLine| -> Result<(), Error> {
                // After a restart, reading resumes one nanosecond after the last printed line.
                since_ns = since_ns.max(line.timestamp + 1);
                let stream = if line.stream == i32::from(LogStream::Stderr) {
                    output::Stream::Stderr
                } else {
                    output::Stream::Stdout
                };
                Ok(output::container_line(stream, prefix, &line.line)?)
            };
            read(connection, id, options, print_line).await?;
        }
        let exit = match connection.container(id)?.wait(WaitRequest::default()).await {
            Ok(exit) => exit,
            Err(status) if status.code() == tonic::Code::NotFound => return Ok(None),
            Err(status) => return Err(status.into()),
        };
        let name = &container.name;
        let code = exit.exit_code;
        output::note(format_args!("{name} exited with code {code}"));
        if is_final(code) {
            return Ok(Some(code));
        }
        tokio::time::sleep(RESTART_CHECK_DELAY).await;
        let request = proto::local::ListRequest::default();
        let listed = connection.local_containers()?.list(request).await?;
        let runs_again = listed.containers.iter().any(|other| other.id == id && is_running(other));
        if !runs_again {
            return Ok(Some(code));
        }
    }
}
