//! `swarmctl volume update`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::parse::key_value;
use ctl_client::output;
use proto::daemon::UpdateVolumeRequest;

/// Update the labels of a volume
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume update --label-add team=shop --label-rm owner db")]
pub struct Update {
    /// Volume name
    name: String,
    /// Add or update a label
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    label_add: Vec<(String, String)>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
}

impl Update {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        if self.label_add.is_empty() && self.label_rm.is_empty() {
            let problem = "nothing to update: use --label-add or --label-rm";
            return Err(Error::Usage(problem.to_owned()));
        }
        let request = UpdateVolumeRequest {
            name: self.name.clone(),
            removed_labels: self.label_rm,
            added_labels: self.label_add.into_iter().collect(),
        };
        let volumes = host.connect().await?.volumes()?;
        volumes.update(request).await?;
        output::line(self.name)?;
        Ok(())
    }
}
