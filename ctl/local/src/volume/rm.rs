//! `swarmctl volume rm`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::daemon::RemoveVolumeRequest;

/// Remove one or more volumes, and keep their data in the trash
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume rm db
  swarmctl volume rm --force db cache

For seven days, `swarmctl volume restore` brings a volume back. That of a plugin needs --force.")]
pub struct Rm {
    /// Volume name
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
    /// Ignore a missing volume, and delete for good the data that the trash cannot keep
    #[arg(short, long)]
    force: bool,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let volumes = host.connect().await?.volumes()?;
        let mut errors = vec![];
        let mut disposals = vec![];
        for name in self.volumes {
            let request = RemoveVolumeRequest { name: name.clone(), force: self.force };
            match volumes.remove(request).await {
                Ok(removed) => {
                    output::warnings(&removed.warnings);
                    output::line(&name)?;
                    disposals.extend(removed.disposal.map(|disposal| (name, disposal)));
                }
                Err(status) if self.force && status.code() == tonic::Code::NotFound => {}
                Err(status) => errors.push(status.into()),
            }
        }
        super::trash::note_removed(disposals);
        Error::join(errors)
    }
}
