//! `swarmctl compose up`

use clap::Args;
use types::Timestamp;

use super::application::warn_of_orphan;
use super::follow;
use super::interrupts::Interrupts;
use super::plan::UpOptions;
use super::project::ProjectFlags;
use crate::commands::build::project::build;
use crate::connection::connect::Host;
use crate::error::Error;

/// Create and start the containers of an application, and replace those whose settings have changed
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose up
  swarmctl compose up -d web
  swarmctl compose -f compose.yaml -f test.yaml -p test up --detach

Without --detach, the output of the containers is shown until they end or Ctrl-C stops them.")]
pub(super) struct Up {
    /// Services to start with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Run containers in the background
    #[arg(short, long)]
    detach: bool,
    /// Replace containers even if their settings have not changed
    #[arg(long)]
    force_recreate: bool,
    /// Remove containers of services that are no longer in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Suppress the pull output
    #[arg(long)]
    quiet_pull: bool,
    /// Build images before starting containers, which is the default
    #[arg(long)]
    build: bool,
    /// Use existing images instead of building them
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
}

impl Up {
    pub(super) async fn run(self, host: &Host, project: &ProjectFlags) -> Result<(), Error> {
        let application = project.open(host, &self.services).await?;
        let services = application.project.with_dependencies(&self.services);
        for service in services.iter().filter(|_| !self.no_build) {
            build(&application.connection, &application.project, service, &[]).await?;
        }
        application.prepare().await?;
        let mut interrupts = Interrupts::new()?;
        let turn = interrupts.cancel(application.take_turn()).await?;
        let mut orphans = application.orphans().await?;
        if !self.remove_orphans {
            orphans.drain(..).for_each(|orphan| warn_of_orphan(&orphan));
        }
        let options = UpOptions {
            is_forced: self.force_recreate,
            is_quiet: self.quiet_pull,
            orphans,
        };
        let since = Timestamp::now();
        application.up(&services, &options, &mut interrupts).await?;
        drop(turn);
        if self.detach {
            return Ok(());
        }
        let shown = services.iter().filter(|service| service.is_attached);
        let shown: Vec<String> = shown.map(|service| service.name.clone()).collect();
        follow::until_interrupted(&application, &shown, since, interrupts).await
    }
}
