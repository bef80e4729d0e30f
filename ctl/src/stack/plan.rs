//! `swarmctl stack plan`

use std::collections::BTreeMap;

use clap::Args;

use super::request::DeployFlags;
use crate::change_plan;
use crate::connect::Host;
use crate::error::Error;
use crate::format::Format;

/// Show what `stack deploy` would change, which tasks would stop and start, and what could not run
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack plan
  swarmctl stack plan -c shop.yml --prune shop")]
pub(crate) struct Plan {
    #[command(flatten)]
    deploy: DeployFlags,
    /// Format output as json or a Go template such as '{{len .Tasks}}'
    #[arg(long)]
    format: Option<Format>,
}

impl Plan {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let project = self.deploy.load()?;
        let connection = host.connect().await?;
        let plan = self
            .deploy
            .send(&connection, &project, &BTreeMap::new(), true)
            .await?;
        change_plan::print(&plan, self.format.as_ref())
    }
}
