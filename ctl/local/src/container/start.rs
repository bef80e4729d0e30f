//! `swarmctl container start`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::connection::session::{DetachKeys, SessionOptions};
use ctl_client::error::Error;
use ctl_client::output::object::described;
use proto::local::StartRequest;
use proto::local::local_containers_client::LocalContainersClient;
use types::local::RestartCondition;

use super::each::{Fallback, for_each_container};
use super::foreground;

/// Start one or more stopped containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container start web db
  swarmctl container start --attach --interactive shell")]
pub struct Start {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
    /// Attach standard output and error, and forward signals
    #[arg(short, long)]
    attach: bool,
    /// Attach the container's standard input
    #[arg(short, long)]
    interactive: bool,
    /// Key sequence for detaching from the terminal
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
}

impl Start {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        if !self.attach && !self.interactive {
            let start =
                async |client: LocalContainersClient, key| client.start(StartRequest { key }).await;
            return for_each_container(&connection, self.containers, Fallback::Fail, start).await;
        }
        let [key] = &self.containers[..] else {
            let problem = "only one container can be attached at a time";
            return Err(Error::Usage(problem.to_owned()));
        };
        let inspected = described(&connection.container(key)?).await?;
        let has_input = self.interactive && inspected.config.open_stdin;
        let has_terminal = inspected.config.tty;
        let options = SessionOptions {
            has_input,
            has_terminal,
            detach_keys: self.detach_keys,
            // With terminal input, keys such as Ctrl-C reach the container as input instead.
            forwards_signals: !(has_input && has_terminal),
        };
        let advice_without_terminal = "omit --interactive";
        options.check(advice_without_terminal)?;
        let restarts = match inspected.host_config.restart() {
            Ok(Some(policy)) => policy.condition != RestartCondition::No,
            Ok(None) | Err(_) => false,
        };
        let awaited_state = foreground::final_state(inspected.host_config.auto_remove, restarts);
        let hidden_streams = vec![];
        foreground::run(&connection, key, options, hidden_streams, awaited_state).await?.into_exit()
    }
}
