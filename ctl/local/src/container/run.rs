//! `swarmctl container run`

use clap::{Args, ValueEnum};
use ctl_client::connection::connect::Host;
use ctl_client::connection::session::{DetachKeys, SessionOptions};
use ctl_client::error::Error;
use ctl_client::output::{self, Stream};

use super::foreground;
use super::new::CreationFlags;

/// Create and run a new container from an image
#[derive(Args, Clone, Debug)]
#[command(
    override_usage = "swarmctl run [OPTIONS] IMAGE [COMMAND] [ARG]...",
    after_help = "Examples:
  swarmctl run -it --rm busybox sh
  swarmctl run -d --name web -p 8080:80 --restart unless-stopped nginx
  swarmctl run -d --name db -e POSTGRES_PASSWORD=x -v data:/var/lib/postgresql/data postgres:17
  swarmctl run --rm -v ./src:/src -w /src golang:1.25 go test ./...

The exit code is that of the command, 126 if it cannot be executed, 127 if it does not exist, and
125 if the container cannot be created."
)]
pub struct Run {
    /// Only attach some streams [default: all]
    #[arg(short, long, value_enum, value_name = "STREAM")]
    attach: Vec<StreamFlag>,
    /// Run the container in the background and print its ID
    #[arg(short, long)]
    detach: bool,
    /// Key sequence for detaching from the terminal
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
    /// Proxy all received signals to the process
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true")]
    #[arg(default_missing_value = "true", value_name = "true|false", hide_possible_values = true)]
    sig_proxy: bool,
    #[command(flatten)]
    new: CreationFlags,
}

/// A stream of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StreamFlag {
    Stdin,
    Stdout,
    Stderr,
}

impl Run {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // Failures of `swarmctl` exit with `NOT_EXECUTED` (125), to tell them from exit codes of
        // the program. An interrupt and a failed output keep their own exit codes.
        Box::pin(self.execute(host)).await.map_err(|error| match error {
            Error::Program { .. } | Error::Interrupted(_) | Error::Output(_) => error,
            error => Error::NotExecuted(Box::new(error)),
        })
    }

    async fn execute(self, host: &Host) -> Result<(), Error> {
        let (options, hidden_streams) = self.session()?;
        let spec = &self.new.spec;
        let awaited_state = foreground::final_state(spec.rm, spec.restarts());
        let connection = host.connect().await?;
        let id = self.new.create(host, &connection).await?.id;
        if self.detach {
            let started = foreground::start(&connection, &id).await;
            // The ID is also printed if the start has failed, because the container exists.
            output::line(&id)?;
            return started;
        }
        foreground::run(&connection, &id, options, hidden_streams, awaited_state).await?.into_exit()
    }

    /// The options for attaching to the container, and the output streams that `--attach` omits.
    fn session(&self) -> Result<(SessionOptions, Vec<Stream>), Error> {
        if self.detach && !self.attach.is_empty() {
            let problem = "--attach cannot be combined with --detach";
            return Err(Error::Usage(problem.to_owned()));
        }
        let is_attached = |stream| self.attach.is_empty() || self.attach.contains(&stream);
        let (has_open_stdin, has_terminal) = self.new.spec.streams();
        let has_input = has_open_stdin && is_attached(StreamFlag::Stdin);
        let options = SessionOptions {
            has_input,
            has_terminal,
            detach_keys: self.detach_keys.clone(),
            // With terminal input, keys such as Ctrl-C reach the container as input instead.
            forwards_signals: self.sig_proxy && !(has_input && has_terminal),
        };
        if !self.detach {
            let advice_without_terminal = "omit --tty";
            options.check(advice_without_terminal)?;
        }
        let outputs = [(StreamFlag::Stdout, Stream::Stdout), (StreamFlag::Stderr, Stream::Stderr)];
        let hidden = outputs.into_iter().filter(|(flag, _)| !is_attached(*flag));
        Ok((options, hidden.map(|(_, stream)| stream).collect()))
    }
}
