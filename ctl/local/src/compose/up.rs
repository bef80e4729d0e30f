//! `swarmctl compose up`

use clap::Args;
use compose::Project;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::wait_timeout::WaitTimeout;
use types::Timestamp;

use super::application::{Timeout, warn_of_orphan};
use super::foreground::{Foreground, stop_all};
use super::interrupts::Interrupts;
use super::plan::UpOptions;
use super::project::{ProjectFlags, find_service, selected_services};
use super::watch::Watcher;
use crate::container::new::PullPolicy;

/// Create and start the containers of an application, and replace those whose settings have changed
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose up
  swarmctl compose up -d web
  swarmctl compose up --wait --pull always --scale web=3
  swarmctl compose up --exit-code-from test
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
    /// Keep existing containers even if their settings have changed
    #[arg(long, conflicts_with = "force_recreate")]
    no_recreate: bool,
    /// Do not start the services that these depend on
    #[arg(long)]
    no_deps: bool,
    /// Number of containers of a service, instead of that in the files
    #[arg(long, value_name = "SERVICE=NUMBER", value_parser = parse_scale)]
    scale: Vec<(String, u64)>,
    /// When to download images [default: their pull_policy]
    #[arg(long, value_enum, value_name = "WHEN")]
    pull: Option<PullPolicy>,
    /// Remove containers of services that are no longer in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Suppress the pull output
    #[arg(long)]
    quiet_pull: bool,
    /// Fail if the sources of an image are missing, instead of using the existing one
    #[arg(long)]
    build: bool,
    /// Use existing images instead of building them
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    /// Suppress the build output
    #[arg(long)]
    quiet_build: bool,
    /// Run containers in the background, and wait until they run and are healthy
    #[arg(long)]
    wait: bool,
    /// Update the containers whenever their files change, like `compose watch`
    #[arg(short, long, conflicts_with_all = ["detach", "wait", "no_build"])]
    #[arg(conflicts_with_all = ["abort_on_container_exit", "abort_on_container_failure", "exit_code_from"])]
    watch: bool,
    #[command(flatten)]
    wait_timeout: WaitTimeout,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    foreground: Foreground,
}

fn parse_scale(text: &str) -> Result<(String, u64), &'static str> {
    let pair = text
        .split_once('=')
        .and_then(|(service, number)| Some((service.to_owned(), number.parse().ok()?)));
    pair.ok_or("it must be SERVICE=NUMBER, such as web=3")
}

impl Up {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        if self.foreground.can_abort() && (self.detach || self.wait) {
            let problem = "--exit-code-from and --abort-on-container-* need the foreground: remove \
                           --detach and --wait";
            return Err(Error::Usage(problem.to_owned()));
        }
        let mut application = if self.watch {
            flags.open_for_watch(host, &self.services).await?
        } else {
            flags.open(host, &self.services).await?
        };
        self.set_scales(&mut application.project)?;
        if let Some(policy) = self.pull {
            application.set_pull_policy(policy);
        }
        let with_dependencies = !self.no_deps;
        let services = selected_services(&application.project, &self.services, with_dependencies);
        if let Some(name) = &self.foreground.exit_code_from
            && !services.iter().any(|service| service.name == *name && service.scale() > 0)
        {
            let problem = format!("--exit-code-from: this command starts no service {name:?}");
            return Err(Error::Usage(problem));
        }
        application.warn_of_unsent_files(host, &services)?;
        application.check_volume_owners(&services).await?;
        let watcher = self.watch.then(|| Watcher::new(&application, &services, self.quiet_build));
        let watcher = watcher.transpose()?;
        if !self.no_build {
            let requires_sources = self.build;
            application.build_images(&services, requires_sources, self.quiet_build).await?;
        }
        application.check_volumes_and_create_networks().await?;
        let mut interrupts = Interrupts::new()?;
        let lock = interrupts.cancellable(application.lock_project()).await?;
        // Orphans are containers of services that the files no longer have.
        let orphans = application.orphans().await?;
        if !self.remove_orphans {
            orphans.iter().for_each(warn_of_orphan);
        }
        let options = UpOptions {
            always_replaces: self.force_recreate,
            never_replaces: self.no_recreate,
            skips_dependencies: self.no_deps,
            is_quiet: self.quiet_pull,
            timeout: self.timeout,
            orphans: if self.remove_orphans { orphans } else { vec![] },
        };
        let started_at = Timestamp::now();
        application.up(&services, &options, &mut interrupts).await?;
        // Other compose commands may proceed while this one only waits or prints output.
        drop(lock);
        if self.wait {
            let ready = application.wait_until_ready(&services);
            let progress_command = "compose ps";
            return interrupts.cancellable(self.wait_timeout.limit(ready, progress_command)).await;
        }
        if self.detach {
            return Ok(());
        }
        if let Some(mut watcher) = watcher {
            tokio::select! {
                result = Box::pin(watcher.run(&mut interrupts)) => result?,
                result = Box::pin(self.foreground.follow_all(&application, &services, started_at)) => result?,
            }
            return Box::pin(stop_all(&application, &services, self.timeout, &mut interrupts))
                .await;
        }
        let following =
            self.foreground.run(&application, &services, started_at, self.timeout, interrupts);
        Box::pin(following).await
    }

    fn set_scales(&self, project: &mut Project) -> Result<(), Error> {
        for (name, count) in &self.scale {
            // Fails for an unknown service.
            find_service(project, name)?;
            for service in project.services.iter_mut().filter(|service| service.name == *name) {
                let invalid = |problem| Error::Usage(format!("--scale {name}={count}: {problem}"));
                service.set_scale(*count).map_err(invalid)?;
            }
        }
        Ok(())
    }
}
