//! `swarmctl version`

use std::env::consts::{ARCH, OS};

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Format, print_objects};
use ctl_client::version::{RELEASE, of_server};
use docker_wire::release::{API_VERSION, engine_version};
use serde_json::{Value, json};

/// Display the versions of the client and the daemon
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl version
  swarmctl version --format '{{.Server.Version}}'")]
pub(crate) struct Version {
    /// Format output as json or a Go template such as {{.Client.Version}}
    #[arg(short, long)]
    format: Option<Format>,
    /// Show the versions of Docker that these programs replace
    #[arg(long, hide = true)]
    docker: bool,
}

impl Version {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let server_version = match host.connect().await {
            Ok(connection) => of_server(&connection).await,
            Err(error) => Err(error),
        };
        // Without a daemon, the version of the client is still useful, so the error comes last.
        let client = self.displayed_version(this_process::version());
        let server = server_version.as_deref().ok().map(|version| self.displayed_version(version));
        match &self.format {
            None => output::write(&plain_text(&client, server.as_deref()))?,
            Some(format) => {
                print_objects(&[self.json_of(&client, server.as_deref())], Some(format))?
            }
        }
        server_version.map(drop)
    }

    /// The version as it is, or with `--docker` in the form in which Docker reports its own.
    fn displayed_version(&self, version: &str) -> String {
        if self.docker {
            // The commit after `+` is removed: `engine_version` adds the only `+` that is allowed.
            engine_version(version.split('+').next().unwrap_or(version))
        } else {
            version.to_owned()
        }
    }

    fn json_of(&self, client_version: &str, server_version: Option<&str>) -> Value {
        let mut object = json!({
            "Client": { "Version": client_version, "Os": OS, "Arch": ARCH },
            "Server": server_version.map(|version| json!({ "Version": version })),
        });
        for side in ["Client", "Server"] {
            if self.docker && object[side].is_object() {
                // Docker spells this field `APIVersion` in templates and `ApiVersion` in JSON.
                object[side]["APIVersion"] = API_VERSION.into();
                object[side]["ApiVersion"] = API_VERSION.into();
            }
        }
        object
    }
}

/// The output of `docker --version`, from which scripts take the third word.
pub(crate) fn docker_version() -> String {
    format!("Docker version {}, build swarmctl", engine_version(RELEASE))
}

fn plain_text(client_version: &str, server_version: Option<&str>) -> String {
    let mut text = format!("Client:\n Version: {client_version}\n OS/Arch: {OS}/{ARCH}\n");
    if let Some(version) = server_version {
        text.push_str("\nServer:\n");
        output::push_line(&mut text, format!(" Version: {version}"));
    }
    text
}
