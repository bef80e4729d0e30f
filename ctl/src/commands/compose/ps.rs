//! `swarmctl compose ps`

use clap::Args;
use compose::{PROJECT_LABEL, SERVICE_LABEL};

use super::project::ProjectFlags;
use crate::commands::container::ls::Ls;
use crate::connection::connect::Host;
use crate::error::Error;

/// List the containers of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose ps --all
  swarmctl compose ps --format '{{.Names}}: {{.Status}}'")]
pub(super) struct Ps {
    /// Only the containers of this service
    service: Option<String>,
    #[command(flatten)]
    list: Ls,
}

impl Ps {
    pub(super) async fn run(self, host: &Host, project: &ProjectFlags) -> Result<(), Error> {
        let name = match project.given_name(host).await? {
            Some(name) => name,
            None => {
                project
                    .open(host, self.service.as_slice())
                    .await?
                    .project
                    .name
            }
        };
        let mut list = self.list.with_label(PROJECT_LABEL, &name);
        if let Some(service) = &self.service {
            list = list.with_label(SERVICE_LABEL, service);
        }
        list.run(host).await
    }
}
