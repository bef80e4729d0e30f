//! `swarmctl service run`

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::session::{DetachKeys, Session, SessionEnd, SessionOptions};
use ctl_client::error::Error;
use ctl_client::flags::parse::env;
use ctl_client::output;
use proto::control::{RemoveServiceRequest, RunCommandRequest};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;
use types::{TaskId, TaskState};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time in which a program can end by itself after Ctrl-C.
const INTERRUPT_GRACE: Duration = Duration::from_secs(2);

/// Run a command once, in a new container with the settings of a service
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service run -it shop_web -- rails console
  swarmctl service run --volumes shop_web -- ./resize-uploads.sh
  swarmctl service run -i shop_db -- psql -h db < repair.sql

The container has the image, variables, secrets, networks and limits of the service, but receives
none of its traffic. The exit code is that of the command, or 125 if it was not started.")]
pub(crate) struct Run {
    /// Name, ID or unique ID prefix
    service: String,
    /// Command with its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<String>,
    /// Key sequence for detaching from the terminal
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
    /// Set environment variables
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Connect standard input
    #[arg(short, long)]
    interactive: bool,
    /// Execute the command itself, instead of passing it to the entrypoint
    #[arg(long)]
    no_entrypoint: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    tty: bool,
    /// Username or UID
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Mount the data of the first replica, which keeps running
    #[arg(long)]
    volumes: bool,
    /// Give up if no node has prepared the container within this time
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = types::duration::parse)]
    start_timeout: Duration,
}

impl Run {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let options = SessionOptions {
            has_input: self.interactive,
            has_terminal: self.tty,
            detach_keys: self.detach_keys.clone(),
            forwards_signals: true,
        };
        let advice_without_terminal = "omit --tty";
        options.check(advice_without_terminal)?;
        let not_executed = |error| Error::NotExecuted(Box::new(error));
        let connection = host.connect().await.map_err(not_executed)?;
        let job = self.create_job(&connection).await.map_err(not_executed)?;
        let mut interrupts = signal(SignalKind::interrupt())?;
        let prepared = tokio::select! {
            task = prepared_task(&connection, &job) => task.map_err(not_executed),
            () = tokio::time::sleep(self.start_timeout) => {
                let problem = "the command was not started within the time of --start-timeout";
                Err(not_executed(Error::Failed(problem.to_owned())))
            }
            _ = interrupts.recv() => {
                Err(Error::Interrupted("\nThe command was not started.".to_owned()))
            }
        };
        if prepared.is_err() {
            // If this fails too, the managers remove the job later. It never starts by itself.
            drop(remove(host, &connection, &job).await);
        }
        let client = connection.container(prepared?.as_str())?;
        let session = Box::pin(async { Session::attach(&client, options).await?.run().await });
        let end = match unless_interrupted(session, &mut interrupts).await {
            Some(end) => end,
            None => match remove(host, &connection, &job).await {
                Ok(()) => {
                    let text =
                        "\nThe command is being stopped, and is killed after its grace period.";
                    return Err(Error::Interrupted(text.to_owned()));
                }
                Err(error) => Err(error),
            },
        };
        match &end {
            // Only a failure needs its logs. The managers remove each job that remains.
            Ok(SessionEnd::Exited(result)) if result.exit_code == 0 => {
                drop(remove(host, &connection, &job).await);
            }
            Ok(SessionEnd::Exited(_)) => {}
            Ok(SessionEnd::Detached) | Err(_) => output::note(format!(
                "The command may still run: `swarmctl service logs {job}` shows its output, and \
                 `swarmctl service rm {job}` stops it."
            )),
        }
        end?.into_exit()
    }

    /// Returns the name of the job.
    async fn create_job(&self, connection: &Connection) -> Result<String, Error> {
        let request = RunCommandRequest {
            service: self.service.clone(),
            args: self.command.clone(),
            skips_entrypoint: self.no_entrypoint,
            env: env::all(&[], &self.env, |name| std::env::var(name).ok())?,
            user: self.user.clone(),
            has_input: self.interactive,
            has_terminal: self.tty,
            has_volumes: self.volumes,
        };
        let response = connection.control().run_command(request).await?;
        output::warnings(&response.warnings);
        Ok(response.job)
    }
}

/// The end of the session; `None` if the program has outlasted Ctrl-C. The session forwards that
/// signal, but the first process of a container ignores it unless it has a handler.
async fn unless_interrupted(
    mut session: impl Future<Output = Result<SessionEnd, Error>> + Unpin,
    interrupts: &mut Signal,
) -> Option<Result<SessionEnd, Error>> {
    tokio::select! {
        end = &mut session => {
            // Ctrl-C also ends `ssh`, and the session can notice that first.
            let is_interrupted = end.is_err() && timeout(POLL_INTERVAL, interrupts.recv()).await.is_ok();
            (!is_interrupted).then_some(end)
        }
        _ = interrupts.recv() => timeout(INTERRUPT_GRACE, session).await.ok().filter(Result::is_ok),
    }
}

/// Removes the job, with a new connection if Ctrl-C has ended the first.
async fn remove(host: &Host, connection: &Connection, job: &str) -> Result<(), Error> {
    let request = || RemoveServiceRequest { key: job.to_owned() };
    if connection.control().remove_service(request()).await.is_err() {
        Box::pin(host.connect()).await?.control().remove_service(request()).await?;
    }
    Ok(())
}

/// Waits until the job has a container, whose program starts when a client attaches.
async fn prepared_task(connection: &Connection, job: &str) -> Result<TaskId, Error> {
    let mut shown = String::new();
    loop {
        let tasks = connection.list_tasks(vec![job.to_owned()]).await?;
        if let Some(task) = tasks.into_iter().max_by_key(|task| task.meta.creation()) {
            let state = task.status.state;
            let problem = &task.status.err;
            if state.is_terminal() || !task.is_runnable() {
                let reason = if problem.is_empty() { "its task was stopped" } else { problem };
                return Err(Error::Failed(format!("the command was not started: {reason}")));
            }
            if state >= TaskState::Starting {
                return Ok(task.id);
            }
            if !problem.is_empty() && *problem != shown {
                output::note(format!("waiting: {problem}"));
                shown.clone_from(problem);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
