//! `swarmctl compose exec`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;

use super::application::number_of;
use super::project::ProjectFlags;
use crate::container::ls::is_running;
use crate::exec::ExecOptions;

/// Execute a command in a running container of a service
#[derive(Args, Debug)]
#[command(
    mut_arg("interactive", |flag| flag.default_value("true")
        .help("Connect standard input, unless it is --interactive=false")),
    after_help = "Examples:
  swarmctl compose exec db psql
  swarmctl compose exec -T db psql <dump.sql
  swarmctl compose exec --index 2 web sh"
)]
pub(super) struct Exec {
    /// Number of the container if the service has several
    #[arg(long, value_name = "NUMBER", default_value = "1", value_parser = clap::value_parser!(u64).range(1..))]
    index: u64,
    /// Do not allocate a pseudo-TTY
    #[arg(short = 'T', long)]
    no_tty: bool,
    /// Service name
    service: String,
    #[command(flatten)]
    options: ExecOptions,
}

impl Exec {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let service = &self.service;
        let application = flags.open_without_secrets(host, std::slice::from_ref(service)).await?;
        let index = self.index;
        let mut running = application.containers_of(service).await?.into_iter().filter(is_running);
        let Some(container) = running.find(|container| number_of(container) == Some(index)) else {
            return Err(Error::Failed(format!(
                "service {service:?} has no running container {index}: run \"swarmctl compose up \
                 -d {service}\""
            )));
        };
        // Unlike `swarmctl exec`, Docker Compose allocates a terminal by default.
        let options = if self.no_tty { self.options } else { self.options.with_terminal() };
        options.run(host, &container.id).await
    }
}
