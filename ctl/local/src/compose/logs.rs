//! `swarmctl compose logs`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::service_logs::Logs as ServiceLogs;
use proto::local::Container;

use super::application::number_of;
use super::existing::Existing;
use super::follow::{self, PrefixFlags};
use super::project::ProjectFlags;

/// Fetch the logs of an application
#[derive(Args, Debug)]
#[command(
    // `keys` is the positional argument of `service logs`, which names compose services here.
    mut_arg("keys", |keys| keys.required(false).value_name("SERVICE")
        .help("Services [default: all]")),
    after_help = "Examples:
  swarmctl compose logs
  swarmctl compose logs -f --tail 10 web db"
)]
pub(super) struct Logs {
    /// Only the container with this number in each service
    #[arg(long, value_name = "NUMBER")]
    index: Option<u64>,
    #[command(flatten)]
    prefixes: PrefixFlags,
    #[command(flatten)]
    logs: ServiceLogs,
}

impl Logs {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let options = self.logs.options()?;
        let services = self.logs.keys();
        let existing = Existing::find(host, flags, services).await?;
        let mut containers: Vec<&Container> = existing.containers().collect();
        if self.index.is_some() {
            // Fails if a named service has no container with this number.
            for service in services {
                existing.container(service, self.index)?;
            }
            containers.retain(|container| number_of(container) == self.index);
        }
        let sources = self.prefixes.sources(&containers);
        follow::print(&existing.connection, sources, options, self.logs).await
    }
}
