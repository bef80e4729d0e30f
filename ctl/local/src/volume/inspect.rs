//! `swarmctl volume inspect`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output::format::{Format, json};
use ctl_client::output::object::print_each;
use proto::daemon::{InspectVolumeRequest, Volume};
use serde_json::Value;
use types::Timestamp;

use super::scope;

/// Display detailed information on one or more volumes
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume inspect db
  swarmctl volume inspect --format '{{.Mountpoint}}' db")]
pub struct Inspect {
    /// Volume name
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
    /// Format output as json or a Go template such as {{.Mountpoint}}
    #[arg(short, long)]
    format: Option<Format>,
}

impl Inspect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let find_volume = async |name| find(&connection, name).await;
        print_each(self.volumes, self.format.as_ref(), find_volume).await
    }
}

/// A volume as Docker's JSON. The request fails for a missing one, so the response always has it.
#[boxed::local_future]
pub async fn find(connection: &Connection, name: String) -> Result<Value, Error> {
    let response = connection.volumes()?.inspect(InspectVolumeRequest { name }).await?;
    Ok(docker_json(response.volume.unwrap_or_default()))
}

fn docker_json(volume: Volume) -> Value {
    json(docker_wire::volume::Volume {
        scope: scope(&volume),
        created_at: Timestamp(volume.created_at),
        driver: volume.driver,
        labels: Some(volume.labels),
        mountpoint: volume.mountpoint,
        name: volume.name,
        options: Some(volume.options),
        usage_data: None,
        tasks: Some(volume.tasks),
    })
}
