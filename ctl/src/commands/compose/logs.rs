//! `swarmctl compose logs`

use clap::Args;

use super::follow;
use super::project::ProjectFlags;
use crate::commands::service::logs::Logs as ServiceLogs;
use crate::connection::connect::Host;
use crate::error::Error;

/// Fetch the logs of an application
#[derive(Args, Debug)]
#[command(
    mut_arg("keys", |keys| keys.required(false).value_name("SERVICE").help("Services [default: all]")),
    after_help = "Examples:
  swarmctl compose logs
  swarmctl compose logs -f --tail 10 web db"
)]
pub(super) struct Logs {
    #[command(flatten)]
    logs: ServiceLogs,
}

impl Logs {
    pub(super) async fn run(self, host: &Host, project: &ProjectFlags) -> Result<(), Error> {
        let options = self.logs.options()?;
        let application = project.open(host, self.logs.keys()).await?;
        let all = application
            .project
            .services
            .iter()
            .map(|service| service.name.as_str());
        let services = if self.logs.keys().is_empty() {
            all.map(str::to_owned).collect()
        } else {
            self.logs.keys().to_vec()
        };
        follow::print(&application, &services, options, self.logs).await
    }
}
