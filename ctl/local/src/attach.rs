//! `swarmctl attach`: connects the standard streams to the main process of a running container.

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::connection::session::{DetachKeys, Session, SessionOptions};
use ctl_client::error::Error;
use ctl_client::output::object::described;
use docker_wire::inspect::Status;

/// Attach local standard input, output, and error streams to a running container
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl attach console.1
  swarmctl attach --no-stdin --sig-proxy=false web.3

Ctrl-P Ctrl-Q detaches from a terminal. The exit code is that of the container.")]
pub struct Attach {
    /// Name, ID or unique ID prefix of a task, or a service with one running task
    #[arg(value_name = "TASK")]
    task: String,
    /// Override the key sequence for detaching from the container
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
    /// Do not attach standard input
    #[arg(long)]
    no_stdin: bool,
    /// Proxy all received signals to the process
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true")]
    #[arg(default_missing_value = "true", value_name = "true|false", hide_possible_values = true)]
    sig_proxy: bool,
}

impl Attach {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let client = host.connect().await?.container(&self.task)?;
        let inspected = described(&client).await?;
        // For a stopped container the daemon would wait until its next start, so this fails early.
        let problem = match inspected.state.status {
            Status::Running => None,
            Status::Paused => Some("is paused: unpause it first"),
            _ => Some("is not running"),
        };
        if let Some(problem) = problem {
            return Err(Error::Failed(format!("container {} {problem}", self.task)));
        }
        let has_terminal = inspected.config.tty;
        let options = SessionOptions {
            has_input: inspected.config.open_stdin && !self.no_stdin,
            has_terminal,
            detach_keys: self.detach_keys,
            // With a terminal, keys such as Ctrl-C reach the container as input, not as signals.
            forwards_signals: self.sig_proxy && !has_terminal,
        };
        let advice_without_terminal = "use --no-stdin";
        options.check(advice_without_terminal)?;
        let mut session = Session::attach(&client, options).await?;
        // A full-screen program has drawn its screen before this client attached.
        session.redraw();
        session.run().await?.into_exit()
    }
}
