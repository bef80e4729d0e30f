//! `swarmctl service exec`

use std::io;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::session::{SessionEnd, message};
use ctl_client::error::Error;
use ctl_client::output::{self, Stream};
use ctl_local::exec::ExecOptions;
use futures::StreamExt as _;
use proto::containers::exec_request::Request;
use proto::containers::exec_response::Response;
use types::{Task, task_key};

use crate::commands::service::update_spec;

/// Maximum number of tasks in which the command runs at the same time.
const CONCURRENT_TASKS_MAX: usize = 32;
/// Length in bytes at which an unfinished line is printed anyway.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Execute a command in a running task of a service
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service exec -it web -- sh
  swarmctl service exec --all web -- nginx -s reload

The exit code is that of the command, with --all the highest one.")]
pub(crate) struct Exec {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "SERVICE")]
    service: String,
    /// Execute the command in all running tasks
    #[arg(long, conflicts_with_all = ["interactive", "tty"])]
    all: bool,
    #[command(flatten)]
    options: ExecOptions,
}

impl Exec {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let tasks = running_tasks(&connection, &self.service).await?;
        if !self.all {
            let first_task = tasks.first().expect("`running_tasks` returns at least one");
            return self.options.run(host, first_task.id.as_str()).await;
        }
        let name_width = tasks.iter().map(|task| task.name().len()).max().unwrap_or_default();
        // Each `async move` block gets its own copy of these references.
        let exec = &self;
        let connection = &connection;
        let runs = tasks.iter().map(|task| async move {
            let name = task.name();
            let prefix = format!("{name:<name_width$} | ");
            let result = exec.run_in(connection, task, &prefix).await;
            result.map_err(|error| with_task_name(error, &name))
        });
        let results: Vec<Result<(), Error>> =
            futures::stream::iter(runs).buffered(CONCURRENT_TASKS_MAX).collect().await;
        Error::join(results.into_iter().filter_map(Result::err).collect())
    }

    /// Runs the command in one task, without input, and prints each output line after `prefix`.
    async fn run_in(
        &self,
        connection: &Connection,
        task: &Task,
        prefix: &str,
    ) -> Result<(), Error> {
        let containers = connection.container(task.id.as_str())?;
        let start = message(Request::Start(self.options.start()?));
        let mut responses = containers.exec(futures::stream::iter([start])).await?;
        let mut stdout = Lines::new(Stream::Stdout, prefix);
        let mut stderr = Lines::new(Stream::Stderr, prefix);
        while let Some(response) = responses.message().await? {
            match response.response {
                Some(Response::Output(bytes)) => stdout.write(&bytes)?,
                Some(Response::Errors(bytes)) => stderr.write(&bytes)?,
                Some(Response::Result(result)) => {
                    stdout.flush()?;
                    stderr.flush()?;
                    return SessionEnd::Exited(result).into_exit();
                }
                Some(Response::InputWritten(_)) | None => {}
            }
        }
        let problem = "the daemon has closed the connection to the command";
        Err(Error::Connect(problem.to_owned()))
    }
}

fn with_task_name(error: Error, name: &str) -> Error {
    match error {
        // A plain exit code has no message that could be prefixed with the task.
        Error::Program { code, reason } if reason.is_empty() => Error::Program { code, reason },
        Error::Program { code, reason } => {
            Error::Program { code, reason: format!("{name}: {reason}") }
        }
        error => Error::Failed(format!("{name}: {error}")),
    }
}

/// The running tasks of a service, at least one. The candidates of a canary come last.
async fn running_tasks(connection: &Connection, service: &str) -> Result<Vec<Task>, Error> {
    let found = update_spec::read(connection, service).await?;
    let mut tasks = connection.list_tasks(vec![service.to_owned()]).await?;
    tasks.retain(|task| task.is_runnable() && task_key::has_container(task));
    tasks.sort_by_key(|task| (report::tasks::is_candidate(&found, task), task.slot, task.node_id));
    if tasks.is_empty() {
        let problem = format!("service {service} has no running task");
        return Err(Error::Failed(problem));
    }
    Ok(tasks)
}

/// Buffers the output of a task, so that only whole lines interleave with those of other tasks.
struct Lines<'a> {
    stream: Stream,
    prefix: &'a str,
    line: Vec<u8>,
}

impl<'a> Lines<'a> {
    fn new(stream: Stream, prefix: &'a str) -> Self {
        Self { stream, prefix, line: vec![] }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part.strip_suffix(b"\n").unwrap_or(part));
            if part.ends_with(b"\n") || self.line.len() >= LINE_BYTES_MAX {
                self.end_line()?;
            }
        }
        Ok(())
    }

    /// Prints the last line if the output did not end with a line break.
    fn flush(&mut self) -> io::Result<()> {
        if self.line.is_empty() { Ok(()) } else { self.end_line() }
    }

    fn end_line(&mut self) -> io::Result<()> {
        let line = std::mem::take(&mut self.line);
        output::container_line(self.stream, self.prefix, &line)
    }
}
