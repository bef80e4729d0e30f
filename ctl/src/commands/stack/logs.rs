//! `swarmctl stack logs`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::service_logs;

use super::service_ids;

/// Fetch the logs of all services in the stack
#[derive(Args, Debug)]
#[command(
    mut_arg("keys", |arg| arg.value_name("STACK").required(false)
        .help("Stack name [default: that of compose.yaml in this directory]")),
    after_help = "Examples:
  swarmctl stack logs shop
  swarmctl stack logs -f --tail 10 shop"
)]
pub(crate) struct Logs {
    #[command(flatten)]
    logs: service_logs::Logs,
    #[command(flatten)]
    environment: super::files::EnvironmentFlag,
}

impl Logs {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let options = self.logs.options()?;
        let stacks = match self.logs.keys() {
            [] => vec![self.environment.default_name(host).await?],
            names => names.to_vec(),
        };
        let connection = host.connect().await?;
        let mut services = vec![];
        // This command reuses `service logs`. Its `keys` are stack names, which become service IDs.
        for stack in &stacks {
            services.extend(service_ids(&connection, stack).await?);
        }
        let logs = self.logs.with_keys(services);
        logs.print_all(&connection, logs.open(&connection, options).await?).await
    }
}
