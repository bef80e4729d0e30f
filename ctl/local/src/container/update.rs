//! `swarmctl container update`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::parse::restart::restart_policy;
use proto::local::UpdateRequest;
use types::local::RestartPolicy;

use super::each::{Fallback, for_each_container};
use super::limits::LimitFlags;

/// Update the limits or the restart policy of one or more containers
#[derive(Args, Debug)]
#[command(
    mut_arg("cpu_shares", |flag| flag.short('c')),
    after_help = "Examples:
  swarmctl container update --memory 256m --memory-swap 512m web
  swarmctl container update --restart unless-stopped web db"
)]
pub struct Update {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
    /// Restart policy: no, on-failure[:MAX], always or unless-stopped
    #[arg(long, value_name = "POLICY", value_parser = restart_policy)]
    restart: Option<RestartPolicy>,
    #[command(flatten)]
    limits: LimitFlags,
}

impl Update {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let request = UpdateRequest {
            restart: self.restart.as_ref().map(Into::into),
            ..self.limits.into_update_request()?
        };
        if request == UpdateRequest::default() {
            let problem = "nothing to change: use one or more flags";
            return Err(Error::Usage(problem.to_owned()));
        }
        let connection = host.connect().await?;
        for_each_container(&connection, self.containers, Fallback::Fail, async |local, key| {
            local.update(UpdateRequest { key, ..request.clone() }).await
        })
        .await
    }
}
