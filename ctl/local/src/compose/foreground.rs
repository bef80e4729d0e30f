//! `up` without `--detach`: shows the output of containers, and decides when the application ends.

use std::collections::HashSet;
use std::time::Duration;

use clap::Args;
use compose::Service;
use ctl_client::error::Error;
use ctl_client::output;
use proto::local::Container;
use tokio::task::JoinSet;
use types::Timestamp;

use super::application::{Application, Timeout, service_of};
use super::existing::Existing;
use super::follow::{PrefixFlags, until_end};
use super::interrupts::Interrupts;
use crate::container::ls::is_running;

/// Time between two searches for new containers.
const SEARCH_PERIOD: Duration = Duration::from_millis(500);

/// A container that has ended, with its exit code unless it was removed.
type ContainerExit = Result<(Container, Option<i32>), Error>;

#[derive(Args, Clone, Debug)]
pub(super) struct Foreground {
    /// Stop all containers when one ends, and exit with its code
    #[arg(long)]
    abort_on_container_exit: bool,
    /// The same if its exit code is not 0
    #[arg(long)]
    abort_on_container_failure: bool,
    /// Stop all containers when one ends, and exit with the code of this service
    #[arg(long, value_name = "SERVICE")]
    pub(super) exit_code_from: Option<String>,
    #[command(flatten)]
    prefixes: PrefixFlags,
}

impl Foreground {
    /// Whether the end of a container can end the application.
    pub(super) fn can_abort(&self) -> bool {
        self.abort_on_container_exit
            || self.abort_on_container_failure
            || self.exit_code_from.is_some()
    }

    /// Whether an exit of `service` with this code ends the application. A job is a service whose
    /// completion others wait for, so its success only counts if `--exit-code-from` names it. That
    /// flag implies `--abort-on-container-exit`, unless the user has chosen to abort on failures.
    fn aborts_at(&self, service: &str, is_job: bool, code: i32) -> bool {
        let at_any_exit = self.abort_on_container_exit
            || (self.exit_code_from.is_some() && !self.abort_on_container_failure);
        let may_complete = is_job && self.exit_code_from.as_deref() != Some(service);
        (self.can_abort() && code != 0) || (at_any_exit && !may_complete)
    }

    /// Prints the output of services from `since` on, until all end. An interrupt stops them.
    pub(super) async fn run(
        &self,
        application: &Application,
        services: &[&Service],
        since: Timestamp,
        timeout: Timeout,
        mut interrupts: Interrupts,
    ) -> Result<(), Error> {
        let existing = find_all(application, services).await?;
        let mut followers = self.follow(application, &existing, services, since);
        // The service whose exit aborts the application, and its code. `None` after an interrupt.
        let mut cause = None;
        loop {
            let joined = tokio::select! {
                joined = followers.join_next() => joined,
                () = interrupts.next() => break,
            };
            let Some(joined) = joined else { return self.exit(application, services, None).await };
            let exit = joined.map_err(|error| Error::Failed(error.to_string()))?;
            let (container, code) = exit?;
            let service = service_of(&container).unwrap_or_default();
            let is_job = application.is_job(service);
            if let Some(code) = code.filter(|code| self.aborts_at(service, is_job, *code)) {
                cause = Some((service.to_owned(), code));
                break;
            }
        }
        stop_all(application, services, timeout, &mut interrupts).await?;
        // The followers print the rest of the output. Their errors no longer affect the result.
        while followers.join_next().await.is_some() {}
        match cause {
            Some(cause) => self.exit(application, services, Some(cause)).await,
            None => Err(Error::Interrupted("stopped".to_owned())),
        }
    }

    /// Prints the output of services, also of the containers that start later. Only an error ends it.
    pub(super) async fn follow_all(
        &self,
        application: &Application,
        services: &[&Service],
        mut since: Timestamp,
    ) -> Result<(), Error> {
        let mut followed = HashSet::new();
        let mut followers = JoinSet::new();
        loop {
            let listed_at = Timestamp::now();
            let existing = find_all(application, services).await?;
            while let Some(Ok(id)) = followers.try_join_next() {
                followed.remove(&id);
            }
            let is_shown =
                |container: &&Container| is_running(container) && is_attached(services, container);
            let containers: Vec<&Container> = existing.containers().filter(is_shown).collect();
            for (container, source) in containers.iter().zip(self.prefixes.sources(&containers)) {
                if followed.insert(container.id.clone()) {
                    let connection = existing.connection.clone();
                    let container = (*container).clone();
                    followers.spawn(async move {
                        let prefix = Some(source.prefix.as_str());
                        // A container can be replaced at any time, so errors are expected.
                        drop(until_end(&connection, &container, prefix, since, |_| false).await);
                        container.id
                    });
                }
            }
            since = listed_at;
            tokio::time::sleep(SEARCH_PERIOD).await;
        }
    }

    /// Follows the containers that are shown, and the others too if their end matters.
    fn follow(
        &self,
        application: &Application,
        existing: &Existing,
        services: &[&Service],
        since: Timestamp,
    ) -> JoinSet<ContainerExit> {
        let is_shown = |container: &Container| is_attached(services, container);
        let mut containers: Vec<&Container> = existing.containers().collect();
        containers.retain(|container| self.can_abort() || is_shown(container));
        let sources = self.prefixes.sources(&containers);
        let mut followers = JoinSet::new();
        for (container, source) in containers.into_iter().zip(sources) {
            let prefix = is_shown(container).then_some(source.prefix);
            let connection = existing.connection.clone();
            let container = container.clone();
            let service = service_of(&container).unwrap_or_default().to_owned();
            let flags = self.clone();
            let is_job = application.is_job(&service);
            followers.spawn(async move {
                let aborts = move |code| flags.aborts_at(&service, is_job, code);
                let code =
                    until_end(&connection, &container, prefix.as_deref(), since, aborts).await;
                code.map(|code| (container, code))
            });
        }
        followers
    }

    /// Ends with the code of the service of `--exit-code-from`, or else with that of `cause`: the
    /// service whose exit has aborted the application, and its exit code. With neither, it is 0.
    async fn exit(
        &self,
        application: &Application,
        services: &[&Service],
        cause: Option<(String, i32)>,
    ) -> Result<(), Error> {
        let mut code = cause.as_ref().map_or(0, |(_, code)| *code);
        let is_cause = |name: &str| cause.as_ref().is_some_and(|(service, _)| service == name);
        // If the selected service is the cause, its code is kept: its container can have restarted
        // since, and would then be listed with the code of a later run.
        if let Some(service) = self.exit_code_from.as_deref().filter(|name| !is_cause(name)) {
            let ended = find_all(application, services).await?;
            code = ended.container(service, None)?.exit_code;
        }
        if code == 0 {
            return Ok(());
        }
        Err(Error::Program { code: u8::try_from(code).unwrap_or(u8::MAX), reason: String::new() })
    }
}

/// Stops the containers of services, and kills them at an interrupt.
pub(super) async fn stop_all(
    application: &Application,
    services: &[&Service],
    timeout: Timeout,
    interrupts: &mut Interrupts,
) -> Result<(), Error> {
    output::note("Stopping the containers; press Ctrl-C to kill them");
    let running = find_all(application, services).await?;
    tokio::select! {
        stopped = running.stop(timeout) => stopped?,
        () = interrupts.next() => {
            find_all(application, services).await?.kill("SIGKILL").await?;
        }
    }
    Ok(())
}

fn is_attached(services: &[&Service], container: &Container) -> bool {
    let mut attached_services = services.iter().filter(|service| service.is_attached);
    attached_services.any(|service| service_of(container) == Some(service.name.as_str()))
}

async fn find_all(application: &Application, services: &[&Service]) -> Result<Existing, Error> {
    let names: Vec<String> = services.iter().map(|service| service.name.clone()).collect();
    Ok(Existing::of(application).await?.only(&names))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        foreground: Foreground,
    }

    #[test]
    fn flags_select_the_ends_that_abort() {
        // Each row says whether these exits of `web` abort: a success, a failure, and a success as
        // a job. `--no-color` stands for no abort flag.
        for (flag, expected) in [
            ("--no-color", [false, false, false]),
            ("--abort-on-container-failure", [false, true, false]),
            ("--abort-on-container-exit", [true, true, false]),
            ("--exit-code-from=other", [true, true, false]),
            ("--exit-code-from=web", [true, true, true]),
        ] {
            let flags = CommandLine::try_parse_from(["up", flag]).unwrap().foreground;
            let ends = [(false, 0), (false, 3), (true, 0)];
            let found = ends.map(|(is_job, code)| flags.aborts_at("web", is_job, code));
            assert_eq!(found, expected, "{flag}");
        }
    }
}
