//! `swarmctl docker-check`: reports which Docker settings and objects work here, changing nothing.

mod dockerd;
mod finding;
mod objects;
mod settings;

use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Column, Format, print_rows, row, shown};
use serde_json::Value;

use finding::Verdict;

const CONFIG_DEFAULT: &str = "/etc/docker/daemon.json";
const SOCKET_DEFAULT: &str = "/var/run/docker.sock";

const COLUMNS: [Column; 4] = [
    shown("Kind", "KIND"),
    shown("Name", "NAME"),
    shown("Result", "RESULT"),
    shown("Details", "DETAILS"),
];

/// Check what of the Docker on this machine runs here
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl docker-check
  swarmctl docker-check --format json

Reads the settings and the networks of dockerd; on a manager of Docker Swarm also services, stacks,
configs and the names of secrets. Each result is same, different or refused. The command changes
nothing, and swarmd does not need to run.

Exit codes: 0 nothing is refused, 1 something is refused or cannot be read, 2 usage error")]
pub(crate) struct DockerCheck {
    /// Configuration file of dockerd [default: /etc/docker/daemon.json]
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// Socket of dockerd [default: /var/run/docker.sock]
    #[arg(long, value_name = "PATH")]
    docker_socket: Option<PathBuf>,
    /// Format output as table, json or a Go template such as {{.Name}} {{.Result}}
    #[arg(long)]
    format: Option<Format>,
}

impl DockerCheck {
    pub(crate) async fn run(self) -> Result<(), Error> {
        let config = path_to_check(self.config_file, CONFIG_DEFAULT);
        let socket = path_to_check(self.docker_socket, SOCKET_DEFAULT);
        if config.is_none() && socket.is_none() {
            let text = "found no Docker: use --config-file or --docker-socket";
            return Err(Error::Failed(text.to_owned()));
        }
        let mut findings = vec![];
        if let Some(path) = config {
            findings.extend(settings::check_file(&path)?);
        }
        if let Some(path) = socket {
            let docker_objects = dockerd::read(&path).await?;
            findings.extend(objects::check(&docker_objects).await?);
        }
        let is_refused = findings.iter().any(|finding| finding.verdict == Verdict::Refused);
        let rows = findings.into_iter().map(|finding| {
            let values = [
                finding.kind.to_owned(),
                finding.name,
                finding.verdict.to_string(),
                finding.details,
            ];
            row(&COLUMNS, values.map(Value::from))
        });
        print_rows(&COLUMNS, rows.collect(), self.format.as_ref())?;
        // The output already shows the reasons, so an error only sets the exit code.
        if is_refused { Err(Error::Several(vec![])) } else { Ok(()) }
    }
}

/// The path from a flag, or else the default path. `None`, with a note, if the default is missing.
fn path_to_check(flag_value: Option<PathBuf>, default: &str) -> Option<PathBuf> {
    let is_missing = flag_value.is_none() && matches!(Path::new(default).try_exists(), Ok(false));
    if is_missing {
        output::note(format!("{default} does not exist."));
        return None;
    }
    Some(flag_value.unwrap_or_else(|| default.into()))
}
