//! `swarmctl version`

use clap::Args;
use proto::daemon::GetStatusRequest;
use serde_json::{Value, json};

use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::output;
use crate::output::format::{Format, print_objects};

/// Release of this program.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Display the versions of the client and the daemon
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl version
  swarmctl version --format '{{.Server.Version}}'")]
pub(crate) struct Version {
    /// Format output as json or a Go template such as {{.Client.Version}}
    #[arg(short, long)]
    format: Option<Format>,
}

impl Version {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let server = match host.connect().await {
            Ok(connection) => of_server(&connection).await,
            Err(error) => Err(error),
        };
        // Without a daemon, the version of the client is still useful.
        let version = server.as_deref().ok();
        match &self.format {
            None => output::write(&page(version))?,
            Some(format) => print_objects(&[object(version)], Some(format))?,
        }
        server.map(drop)
    }
}

/// Release of the daemon, or of a remote manager.
pub(crate) async fn of_server(connection: &Connection) -> Result<String, Error> {
    if connection.is_remote() {
        return Ok(crate::commands::info::remote_status(connection)
            .await?
            .version);
    }
    let status = connection.daemon()?.get_status(GetStatusRequest {}).await?;
    Ok(status.into_inner().version)
}

fn platform() -> String {
    format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH)
}

fn page(server: Option<&str>) -> String {
    let mut page = format!("Client:\n Version: {RELEASE}\n OS/Arch: {}\n", platform());
    if let Some(version) = server {
        page.push_str("\nServer:\n");
        output::push_line(&mut page, format!(" Version: {version}"));
    }
    page
}

fn object(server: Option<&str>) -> Value {
    json!({
        "Client": {
            "Version": RELEASE,
            "Os": std::env::consts::OS,
            "Arch": std::env::consts::ARCH,
        },
        "Server": server.map(|version| json!({ "Version": version })),
    })
}
