//! Waits until the dependencies of a service are up, or with `up --wait` until all services are.

use std::time::Duration;

use compose::Service;
use ctl_client::error::Error;
use ctl_client::output;
use proto::containers::WaitRequest;
use proto::local::State;
use types::dependency::{Dependency, DependencyCondition};

use super::application::Application;
use crate::container::ls::is_running;

const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before `up --wait` first checks the containers, so that a program that exits right after
/// its start counts as a failure, as in Docker Compose.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(500);

/// Whether a container needs a health check to count as healthy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HealthCheck {
    Required,
    Optional,
}

impl Application {
    /// Waits until a dependency fulfills its condition. Its containers already exist, because
    /// services start in dependency order. The failure of an optional dependency is only a warning.
    pub(super) async fn wait_for_dependency(&self, dependency: &Dependency) -> Result<(), Error> {
        let name = &dependency.service;
        let awaited = match dependency.condition {
            DependencyCondition::Started => Ok(()),
            DependencyCondition::Healthy => {
                self.wait_until_healthy(name, HealthCheck::Required).await
            }
            DependencyCondition::Completed => self.wait_until_completed(name).await,
        };
        match awaited {
            Err(Error::Failed(problem)) if !dependency.required => {
                output::note(format_args!("warning: {problem}"));
                Ok(())
            }
            result => result,
        }
    }

    async fn wait_until_completed(&self, name: &str) -> Result<(), Error> {
        for container in self.containers_of(name).await? {
            let client = self.connection.container(&container.id)?;
            let code = client.wait(WaitRequest::default()).await?.exit_code;
            if code != 0 {
                let container_name = &container.name;
                return Err(Error::Failed(format!(
                    "service {name:?} did not complete: container {container_name} exited with \
                             code {code}; see \"swarmctl logs {container_name}\""
                )));
            }
        }
        Ok(())
    }

    /// Waits until services run and are healthy if they have a health check. A service that another
    /// one waits for to complete (a job) must exit with code 0 instead.
    pub(super) async fn wait_until_ready(&self, services: &[&Service]) -> Result<(), Error> {
        tokio::time::sleep(FIRST_CHECK_DELAY).await;
        // Each service is checked twice, because it can fail during the wait for later services.
        for service in services.iter().chain(services) {
            if self.is_job(&service.name) {
                self.wait_until_completed(&service.name).await?;
            } else {
                self.wait_until_healthy(&service.name, HealthCheck::Optional).await?;
            }
        }
        Ok(())
    }

    /// Whether a service is a job, which means that another service waits for it to complete.
    pub(super) fn is_job(&self, name: &str) -> bool {
        self.project.services.iter().flat_map(Service::dependencies).any(|dependency| {
            dependency.service == name && dependency.condition == DependencyCondition::Completed
        })
    }

    async fn wait_until_healthy(&self, name: &str, check: HealthCheck) -> Result<(), Error> {
        let mut has_printed_note = false;
        loop {
            let containers = self.containers_of(name).await?;
            let failure = containers.iter().find_map(|container| {
                // The health is empty for a container without a health check.
                let problem = match container.health.as_str() {
                    _ if !is_running(container) => "does not run",
                    "unhealthy" => "is unhealthy",
                    "" if check == HealthCheck::Required => "has no health check",
                    _ => return None,
                };
                Some(format!("container {0} {problem}; see \"swarmctl logs {0}\"", container.name))
            });
            if let Some(reason) = failure {
                let problem = format!("service {name:?} cannot become healthy: {reason}");
                return Err(Error::Failed(problem));
            }
            let is_ready = containers.iter().all(|container| {
                container.state() != State::Restarting
                    && matches!(container.health.as_str(), "healthy" | "")
            });
            if is_ready {
                return Ok(());
            }
            if !has_printed_note {
                output::note(format_args!("Waiting for {name} to be healthy"));
                has_printed_note = true;
            }
            tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
        }
    }
}
