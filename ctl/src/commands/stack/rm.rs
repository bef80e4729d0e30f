//! `swarmctl stack rm`, and the flags with which all stack commands choose whether to wait.

use clap::{ArgAction, Args};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::output;
use futures::StreamExt as _;
use proto::control::RemoveStackRequest;
use proto::daemon::RemoveStackVolumesRequest;

use super::report;

/// Maximum number of nodes that remove volumes at the same time.
const CONCURRENT_NODES_MAX: usize = 16;

/// Remove one or more stacks
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack rm shop
  swarmctl stack rm --wait shop monitoring
  swarmctl stack rm --volumes pr-7")]
pub(crate) struct Rm {
    /// Stack name
    #[arg(required = true, value_name = "STACK")]
    names: Vec<String>,
    /// Also move its volumes to the trash, on all nodes; implies --wait
    #[arg(long)]
    volumes: bool,
    #[command(flatten)]
    detach: DetachFlags,
}

/// Whether a command returns before its effect is complete.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct DetachFlags {
    // As in Docker, the flag is `--detach[=false]`, and true by default.
    /// Do not wait until the operation is complete
    #[arg(short, long, action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(value_name = "BOOL", default_value = "true", default_missing_value = "true")]
    #[arg(overrides_with = "wait")]
    detach: bool,
    /// Wait until the operation is complete, the same as --detach=false
    #[arg(long, overrides_with = "detach")]
    wait: bool,
    #[command(flatten)]
    pub(super) timeout: WaitTimeout,
}

impl DetachFlags {
    pub(super) fn waiting(timeout: WaitTimeout) -> Self {
        Self { detach: false, wait: true, timeout }
    }

    pub(super) fn waits(self) -> bool {
        self.wait || !self.detach || self.timeout.is_set()
    }
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let control = connection.control();
        let mut errors = vec![];
        for name in self.names {
            let request = RemoveStackRequest {
                name: name.clone(),
                wait: self.detach.waits() || self.volumes,
            };
            let removal = async { Ok(control.remove_stack(request).await?) };
            let progress_command = format!("stack ps {name}");
            let result = tokio::select! {
                result = self.detach.timeout.limit(removal, &progress_command) => result,
                _ = tokio::signal::ctrl_c() => {
                    let text = "\nOperation continuing in background.".to_owned();
                    return Err(Error::Interrupted(text));
                }
            };
            let response = match result {
                Ok(response) => response,
                Err(error) => {
                    if self.volumes {
                        output::note(format!("No volume of stack {name} was deleted."));
                    }
                    errors.push(error);
                    continue;
                }
            };
            let plan = response.into_plan()?;
            if plan.objects.is_empty() {
                output::note(format!("Nothing found in stack: {name}"));
            } else {
                report::print_changes(&connection, &name, &plan).await?;
            }
            if self.volumes {
                errors.extend(remove_volumes(&connection, &name).await.err());
            }
        }
        Error::join(errors)
    }
}

/// Asks every node, because only the nodes know the labels of their volumes.
async fn remove_volumes(connection: &Connection, stack: &str) -> Result<(), Error> {
    let remove_on = async |node: &types::Node| -> Result<_, Error> {
        let request = RemoveStackVolumesRequest { stack: stack.to_owned() };
        Ok(connection.on_node(node.id.as_str()).volumes()?.remove_of_stack(request).await?)
    };
    let nodes = ctl_client::flags::node::nodes(connection).await?;
    let requests = futures::stream::iter(&nodes).map(|node| Box::pin(remove_on(node)));
    let results: Vec<_> = requests.buffered(CONCURRENT_NODES_MAX).collect().await;
    let mut problems = vec![];
    let mut disposals = vec![];
    for (node, result) in nodes.iter().zip(results) {
        let hostname = node.hostname();
        match result {
            Ok(response) => {
                for name in response.removed {
                    output::line(format!("Removing volume {name} on node {hostname}"))?;
                }
                disposals.extend(response.disposals);
                let errors = response.errors.iter();
                problems.extend(errors.map(|error| format!("node {hostname}: {error}")));
            }
            Err(error) => problems.push(format!(
                "node {hostname} may still have volumes of stack {stack}, so repeat this command \
                 later: {error}"
            )),
        }
    }
    ctl_local::volume::trash::note_removed(disposals);
    Error::join(problems.into_iter().map(Error::Failed).collect())
}
