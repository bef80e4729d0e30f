//! `swarmctl leave`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use ctl_client::output::object::described;
use proto::daemon::{LeaveRequest, ListVolumesRequest, PlanLeaveRequest};
use proto::local::ListRequest;
use types::volume_layout::is_data_path;

/// Leave the swarm
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl leave
  swarmctl leave --plan       Show which services would stay down
  swarmctl leave --force      Force a manager to leave")]
// The plan hides no values.
#[command(mut_arg("show_values", |flag| flag.hide(true)))]
pub(crate) struct Leave {
    /// Leave even if this node is a manager, and ask no other one; the swarm can lose quorum
    #[arg(short, long)]
    force: bool,
    /// Stop tasks although a service would stay down, or a set would lose a further member
    #[arg(long)]
    stop_anyway: bool,
    #[command(flatten)]
    plan: PlanFlags,
}

impl Leave {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        if self.plan.plan {
            let planned = connection.daemon()?.plan_leave(PlanLeaveRequest {}).await?;
            let mut plan = types::ChangePlan::try_from(planned.plan.unwrap_or_default())?;
            // The managers plan it as a drain, but the node keeps its spec.
            plan.objects.clear();
            return self.plan.print(&plan);
        }
        // The node forgets the owners when it leaves. A damaged node must be able to leave too.
        let volumes = match connection.volumes()?.list(ListVolumesRequest::default()).await {
            Ok(response) => response.volumes,
            Err(status) => {
                output::note(format_args!(
                    "warning: cannot check whether services have data on this node: {}",
                    Error::from(status)
                ));
                vec![]
            }
        };
        let warnings = Box::pin(other_data(&connection)).await.unwrap_or_else(|error| {
            vec![format!("cannot check whether tasks have data outside of named volumes: {error}")]
        });
        let request = LeaveRequest { force: self.force, stop_anyway: self.stop_anyway };
        let left = connection.daemon()?.leave(request).await?;
        output::line("Node left the swarm.")?;
        if !left.disconnected_containers.is_empty() {
            output::note(format_args!(
                "disconnected from its networks: {}",
                left.disconnected_containers.join(", ")
            ));
        }
        output::warnings(&warnings);
        for volume in volumes.iter().filter(|volume| !volume.is_shared) {
            if let Some(holder) = volume.ownership().holder(&volume.labels) {
                output::note(format_args!(
                    "warning: volume {} has the data of {holder}, and stays on this machine",
                    volume.name
                ));
            }
        }
        Ok(())
    }
}

/// Describes the data that the tasks of this node have in bind mounts and in volumes without a name.
async fn other_data(connection: &Connection) -> Result<Vec<String>, Error> {
    let containers = connection.local_containers()?.list(ListRequest::default()).await?.containers;
    let mut texts = vec![];
    for task in containers.iter().filter(|container| container.is_task) {
        let mounts = match described(&connection.container(&task.id)?).await {
            Ok(document) => document.mounts,
            Err(error) if error.is_missing() => continue,
            Err(error) => return Err(error),
        };
        for mount in mounts.iter().filter(|mount| mount.is_writable) {
            let is_named =
                task.mounts.iter().any(|source| types::volume::can_name(source, &mount.name));
            if mount.kind == "bind"
                && task.mounts.contains(&mount.source)
                && is_data_path(&mount.source)
            {
                texts.push(format!(
                    "bind mount {} has the data of task {}, and stays on this machine",
                    mount.source, task.name
                ));
            } else if mount.kind == "volume" && !is_named {
                texts.push(format!(
                    "task {} loses its files in {}, because that volume has no name",
                    task.name, mount.destination
                ));
            }
        }
    }
    Ok(texts)
}
