//! `swarmctl container start`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::session::{DetachKeys, SessionOptions};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::object::described;
use proto::daemon::InspectVolumeRequest;
use proto::local::StartRequest;
use proto::local::local_containers_client::LocalContainersClient;
use types::container_spec::clean_path;
use types::local::RestartCondition;
use types::volume_layout::is_data_path;

use super::each::{Fallback, for_each_container};
use super::foreground;
use crate::volume::paths::writing_tasks;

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
        for key in &self.containers {
            // The start itself reports a missing container or volume.
            drop(Box::pin(warn_of_owners(&connection, key)).await);
        }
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
        let policy = inspected.host_config.restart().ok().flatten();
        let restarts = policy.is_some_and(|policy| policy.condition != RestartCondition::No);
        let awaited_state = foreground::final_state(inspected.host_config.auto_remove, restarts);
        let hidden_streams = vec![];
        foreground::run(&connection, key, options, hidden_streams, awaited_state).await?.into_exit()
    }
}

/// Names the volumes and paths of services to which a container writes. Its creation has not warned of a
/// service that is younger than the container.
async fn warn_of_owners(connection: &Connection, key: &str) -> Result<(), Error> {
    let mounts = described(&connection.container(key)?).await?.mounts;
    let binds = mounts
        .iter()
        .filter(|mount| mount.kind == "bind" && mount.is_writable && is_data_path(&mount.source));
    let paths = binds.map(|mount| clean_path(&mount.source)).collect();
    output::warnings(&writing_tasks(connection, &paths).await?);
    for mount in mounts.into_iter().filter(|mount| mount.kind == "volume" && mount.is_writable) {
        let request = InspectVolumeRequest { name: mount.name };
        let Some(volume) = connection.volumes()?.inspect(request).await?.volume else { continue };
        let ownership = volume.ownership();
        if !ownership.allows_many_writers(&volume.labels)
            && let Some(holder) = ownership.holder(&volume.labels)
        {
            output::note(format_args!(
                "warning: volume {} belongs to {holder}, and a second writer can corrupt its data",
                volume.name
            ));
        }
    }
    Ok(())
}
