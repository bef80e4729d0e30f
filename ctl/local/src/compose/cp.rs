//! `swarmctl compose cp`

use std::ffi::OsStr;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::local::Container;

use super::application::service_of;
use super::existing::Existing;
use super::project::ProjectFlags;
use crate::cp::Cp;

/// Copy files/folders between the containers of a service and the local filesystem
#[derive(Args, Debug)]
#[command(
    mut_arg("source", |path| path.help("SERVICE:PATH, a local path, or - for an archive on standard input")),
    mut_arg("destination", |path| path.help("SERVICE:PATH, a local path, or - for an archive on standard output")),
    after_help = "Examples:
  swarmctl compose cp web:/etc/nginx/nginx.conf .
  swarmctl compose cp --index 2 conf/. web:/etc/nginx"
)]
pub(super) struct CopyFiles {
    /// Number of the container [default: from the first one, to all of them]
    #[arg(long, value_name = "NUMBER")]
    index: Option<u64>,
    #[command(flatten)]
    copy: Cp,
}

impl CopyFiles {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let service_source = split_service_path(&self.copy.source);
        let service_target = split_service_path(&self.copy.destination);
        let service_paths = service_source.iter().chain(&service_target);
        let services: Vec<String> =
            service_paths.map(|(service, _)| (*service).to_owned()).collect();
        let existing = Existing::find(host, flags, &services).await?;
        let mut copy = self.copy.clone();
        if let Some((service, path)) = service_source {
            // Without `--index`, the source is the first container of the service.
            let container = existing.container(service, self.index)?;
            copy.source = format!("{}:{path}", container.name).into();
        }
        let Some((service, path)) = service_target else { return Box::pin(copy.run(host)).await };
        // This lookup fails if the service has no container, or none with this number.
        let selected = existing.container(service, self.index)?;
        let is_of_service = |container: &&Container| service_of(container) == Some(service);
        let all = existing.containers().filter(is_of_service);
        let targets = if self.index.is_some() { vec![selected] } else { all.collect() };
        if targets.len() > 1 && copy.source == "-" {
            let problem = "standard input can only be copied to one container: use --index";
            return Err(Error::Usage(problem.to_owned()));
        }
        for container in targets {
            copy.destination = format!("{}:{path}", container.name).into();
            Box::pin(copy.clone().run(host)).await?;
        }
        Ok(())
    }
}

/// Splits `SERVICE:PATH`. `None` for a local path, which has no colon or starts with `/` or `.`.
fn split_service_path(text: &OsStr) -> Option<(&str, &str)> {
    let text = text.to_str().filter(|text| !text.starts_with(['/', '.']))?;
    text.split_once(':')
}
