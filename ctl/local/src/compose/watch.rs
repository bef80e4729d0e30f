//! `swarmctl compose watch`: follows the sections `develop` of the services.

mod files;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use compose::{Reaction, Service};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::{self, human};
use proto::containers::{InspectRequest, StartExec};
use proto::local::Container;
use tokio::time::{Instant, sleep};

use self::files::{Changes, WatchedFiles};
use super::application::{Application, Timeout};
use super::hooks::{exec, start_of};
use super::interrupts::Interrupts;
use super::plan::UpOptions;
use super::project::{ProjectFlags, selected_services};
use crate::container::ls::is_running;
use crate::cp;

/// The shortest pause between two scans. It also lets an editor finish saving.
const SCAN_PAUSE: Duration = Duration::from_millis(200);
/// The pause after a scan is at least this many times as long as the scan.
const SCAN_PAUSE_FACTOR: u32 = 5;

/// Start an application, and update its containers whenever its files change
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose watch
  swarmctl compose watch --no-up web

Each entry of develop.watch has a path, and the action sync, sync+restart, sync+exec, restart or
rebuild. Ctrl-C ends the watch, and the containers keep running.")]
pub(super) struct Watch {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Do not build and start the services first
    #[arg(long)]
    no_up: bool,
    /// No effect, because the node removes unused images by itself
    #[arg(long)]
    prune: bool,
    /// Suppress the build output
    #[arg(long)]
    quiet: bool,
}

impl Watch {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let application = flags.open_for_watch(host, &self.services).await?;
        let with_dependencies = true;
        let services = selected_services(&application.project, &self.services, with_dependencies);
        application.warn_of_unsent_files(host, &services)?;
        let mut watcher = Watcher::new(&application, &services, self.quiet)?;
        let mut interrupts = Interrupts::new()?;
        if !self.no_up {
            watcher.build_and_start(&services, &UpOptions::default(), &mut interrupts).await?;
        }
        Box::pin(watcher.run(&mut interrupts)).await
    }
}

pub(super) struct Watcher<'a> {
    application: &'a Application,
    watched: Vec<WatchedFiles<'a>>,
    is_quiet: bool,
}

impl<'a> Watcher<'a> {
    /// Reads the files at once, so that no change is missed while the application starts.
    pub(super) fn new(
        application: &'a Application,
        services: &[&'a Service],
        is_quiet: bool,
    ) -> Result<Self, Error> {
        if services.iter().all(|service| service.watch.is_empty()) {
            let problem = "none of the selected services has a section develop.watch";
            return Err(Error::Failed(problem.to_owned()));
        }
        let mut watched = vec![];
        for service in services {
            for rule in &service.watch {
                let key = format!("services.{}.develop.watch", service.name);
                if rule.reaction == Some(Reaction::Rebuild) && service.build.is_none() {
                    return Err(Error::Failed(format!("{key}: rebuild needs a section build")));
                }
                let path = rule.path.display();
                if rule.target.is_some() && service.mounts(&rule.path) {
                    output::note(format!("warning: {key}: {path} is not watched: it is mounted"));
                    continue;
                }
                if !rule.path.exists() {
                    output::note(format!("warning: {key}: {path} does not exist yet"));
                }
                watched.push(WatchedFiles::new(service, rule).map_err(|error| error.about(&key))?);
            }
        }
        Ok(Self { application, watched, is_quiet })
    }

    /// Applies changes until an interrupt. A failed change is repeated together with the next one.
    pub(super) async fn run(&mut self, interrupts: &mut Interrupts) -> Result<(), Error> {
        self.apply_changes(interrupts).await?;
        output::note("Watch enabled");
        loop {
            let start = Instant::now();
            let has_changes =
                self.watched.iter_mut().filter_map(|files| files.scan().then_some(())).count() > 0;
            tokio::select! {
                () = sleep(SCAN_PAUSE.max(start.elapsed() * SCAN_PAUSE_FACTOR)) => {}
                () = interrupts.next() => return Ok(()),
            }
            if has_changes {
                match self.apply_changes(interrupts).await {
                    Err(error @ Error::Interrupted(_)) => return Err(error),
                    Err(error) => {
                        error.print();
                        output::note("Still watching: the next change tries again.");
                    }
                    Ok(()) => {}
                }
            }
        }
    }

    async fn apply_changes(&mut self, interrupts: &mut Interrupts) -> Result<(), Error> {
        let mut errors = vec![];
        for files in &mut self.watched {
            files.scan();
        }
        let mut services: Vec<&Service> = self.watched.iter().map(|files| files.service).collect();
        services.dedup_by_key(|service| &service.name);
        for service in services {
            let is_own = |files: &WatchedFiles<'_>| files.service.name == service.name;
            let changed = self.watched.iter().filter(|files| is_own(files));
            let changes: Vec<Changes<'_>> = changed.filter_map(WatchedFiles::changes).collect();
            match Box::pin(self.update(service, &changes, interrupts)).await {
                Ok(()) => {
                    let applied = self.watched.iter_mut().filter(|files| is_own(files));
                    applied.for_each(WatchedFiles::mark_applied);
                }
                Err(error @ Error::Interrupted(_)) => return Err(error),
                Err(error) => errors.push(error.about(&format!("service {}", service.name))),
            }
        }
        Error::join(errors)
    }

    /// Rebuilds, copies, restarts and runs commands, in this order and as far as the rules say.
    async fn update(
        &self,
        service: &Service,
        changes: &[Changes<'_>],
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        let reactions = || changes.iter().filter_map(|change| change.reaction);
        if reactions().any(|reaction| *reaction == Reaction::Rebuild) {
            output::note(format!("Rebuilding service {}", service.name));
            let options = UpOptions { skips_dependencies: true, ..UpOptions::default() };
            self.build_and_start(&[service], &options, interrupts).await?;
        }
        let copied: Vec<(PathBuf, String)> =
            changes.iter().flat_map(|change| change.copied.clone()).collect();
        let removed: Vec<String> =
            changes.iter().flat_map(|change| change.removed.clone()).collect();
        let mut paths = copied.iter().map(|(_, target)| target).chain(&removed);
        if let Some(first) = paths.next() {
            let others = match paths.count() {
                0 => String::new(),
                number => format!(" and {}", human::count(number, "other file")),
            };
            output::note(format!("Syncing {first}{others} in service {}", service.name));
        }
        let for_containers = async {
            if changes.is_empty() {
                return Ok(());
            }
            let containers = self.application.containers_of(&service.name).await?;
            if containers.is_empty() {
                return Err(Error::Failed(
                    "it has no container: run `swarmctl compose up -d`".to_owned(),
                ));
            }
            for container in containers {
                self.sync(&container, &copied, &removed).await?;
                if reactions().any(|reaction| *reaction == Reaction::Restart) {
                    self.application.restart(&container, Timeout::default()).await?;
                }
                for reaction in reactions() {
                    if let Reaction::Exec(hook) = reaction {
                        let connection = &self.application.connection;
                        exec(connection, &container.id, &container.name, start_of(hook)).await?;
                    }
                }
            }
            Ok(())
        };
        interrupts.cancellable(for_containers).await
    }

    async fn build_and_start(
        &self,
        services: &[&Service],
        options: &UpOptions,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        let application = self.application;
        application.check_volume_owners(services).await?;
        let requires_sources = false;
        interrupts
            .cancellable(application.build_images(services, requires_sources, self.is_quiet))
            .await?;
        application.check_volumes_and_create_networks().await?;
        let _lock = interrupts.cancellable(application.lock_project()).await?;
        Box::pin(application.up(services, options, interrupts)).await
    }

    /// As in Docker Compose, the files belong to the user of the container, and its `rm` removes
    /// them. A stopped container only receives files, so that a restart can repair it.
    async fn sync(
        &self,
        container: &Container,
        copied: &[(PathBuf, String)],
        removed: &[String],
    ) -> Result<(), Error> {
        if !removed.is_empty() && is_running(container) {
            let args = ["rm", "-rf", "--"].map(str::to_owned).into_iter().chain(removed.to_vec());
            let start = StartExec { args: args.collect(), ..StartExec::default() };
            exec(&self.application.connection, &container.id, &container.name, start).await?;
        }
        if copied.is_empty() {
            return Ok(());
        }
        let client = self.application.connection.container(&container.id)?;
        let description = client.inspect(InspectRequest::default()).await?.json;
        let json: serde_json::Value = serde_json::from_str(&description).unwrap_or_default();
        let owner = json["Config"]["User"].as_str().unwrap_or_default().to_owned();
        cp::send_files(&client, copied.to_vec(), owner).await
    }
}
