//! `swarmctl join-token`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::membership::RoleFlag;
use ctl_client::output;
use proto::control::{GetClusterRequest, RotateJoinTokenRequest};
use proto::daemon::GetStatusRequest;
use types::NodeRole;

use super::join_instructions;

/// Display or rotate join tokens
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl join-token worker
  swarmctl join-token -q manager > /root/token
  swarmctl join-token --rotate worker      Existing nodes stay in the swarm")]
pub(crate) struct JoinToken {
    /// Role granted by the token
    #[arg(value_enum)]
    role: RoleFlag,
    /// Only display the token
    #[arg(short, long)]
    quiet: bool,
    /// Rotate the join token; the old token becomes invalid
    #[arg(long)]
    rotate: bool,
}

impl JoinToken {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let role = NodeRole::from(self.role);
        let control = connection.control();
        if self.rotate {
            let wire_role = proto::objects::NodeRole::from(role).into();
            control.rotate_join_token(RotateJoinTokenRequest { role: wire_role }).await?;
            if !self.quiet {
                output::text(format!("Successfully rotated {role} join token.\n"))?;
            }
        }
        let cluster = control.get_cluster(GetClusterRequest {}).await?.cluster.unwrap_or_default();
        let token = match role {
            NodeRole::Worker => cluster.worker_token,
            NodeRole::Manager => cluster.manager_token,
        };
        // The manager redacts the tokens for callers whose role may not read them.
        if token.is_empty() {
            let text = "permission denied: join tokens require the operator role";
            return Err(Error::Failed(text.to_owned()));
        }
        if self.quiet {
            return Ok(output::line(token)?);
        }
        // The address of the connected daemon is preferred, but only a local client can read it.
        let own_addr = if connection.is_remote() {
            None
        } else {
            let daemon = connection.daemon()?;
            let status = daemon.get_status(GetStatusRequest {}).await?;
            Some(status.advertise_addr).filter(|addr| !addr.is_empty())
        };
        let addr = own_addr.or_else(|| cluster.managers.into_iter().next()).unwrap_or_default();
        Ok(output::text(join_instructions(&role.to_string(), &token, &addr))?)
    }
}
