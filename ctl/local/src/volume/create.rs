//! `swarmctl volume create`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::parse::key_value;
use ctl_client::output;
use proto::daemon::CreateVolumeRequest;

/// Create a volume
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume create db
  swarmctl volume create --opt type=nfs --opt device=:/srv/media --opt o=addr=10.0.0.1,ro media
  swarmctl volume create --opt type=none --opt o=bind --opt device=/mnt/ssd/db db

Services create missing volumes on the nodes of their tasks.")]
pub struct Create {
    /// Volume name [default: a random name]
    name: Option<String>,
    /// Volume driver: local, one of `swarmctl plugin ls`, or a socket in /run/docker/plugins
    #[arg(short, long, value_name = "DRIVER", default_value = "local")]
    driver: String,
    /// Driver option; the driver local has type, device and o (mount options)
    #[arg(short, long = "opt", value_name = "KEY=VALUE", value_parser = key_value)]
    opt: Vec<(String, String)>,
    /// Volume label
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    label: Vec<(String, String)>,
}

impl Create {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let request = CreateVolumeRequest {
            name: self.name.unwrap_or_default(),
            driver: self.driver,
            options: self.opt.into_iter().collect(),
            labels: self.label.into_iter().collect(),
        };
        let volumes = host.connect().await?.volumes()?;
        let created = volumes.create(request).await?;
        output::line(created.volume.unwrap_or_default().name)?;
        Ok(())
    }
}
