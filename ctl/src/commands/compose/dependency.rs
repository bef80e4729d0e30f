//! Waits until the dependencies of a service are up.

use std::time::Duration;

use proto::containers::WaitRequest;
use types::dependency::{Dependency, DependencyCondition};

use super::application::Application;
use crate::commands::container::ls::is_running;
use crate::error::Error;
use crate::output;

/// Time between two looks at the health of a container.
const HEALTH_EVERY: Duration = Duration::from_millis(200);

impl Application {
    /// Waits until a dependency fulfills its condition. Services start after those that they depend on, so
    /// that its containers exist. The failure of one that is not required is a warning.
    pub(super) async fn wait_for(&self, dependency: &Dependency) -> Result<(), Error> {
        match self.wait_for_condition(dependency).await {
            Err(Error::Failed(problem)) if !dependency.required => {
                output::note(format_args!("warning: {problem}"));
                Ok(())
            }
            result => result,
        }
    }

    async fn wait_for_condition(&self, dependency: &Dependency) -> Result<(), Error> {
        let name = &dependency.service;
        match dependency.condition {
            DependencyCondition::Started => Ok(()),
            DependencyCondition::Healthy => self.wait_until_healthy(name).await,
            DependencyCondition::Completed => {
                for container in self.containers_of(name).await? {
                    let mut containers = self.connection.container(&container.id)?;
                    let exit = containers.wait(WaitRequest::default()).await?.into_inner();
                    if exit.exit_code != 0 {
                        return Err(Error::Failed(format!(
                            "service {name:?} did not complete: container {} exited with code {}; see \
                             \"swarmctl logs {1}\"",
                            container.name, exit.exit_code
                        )));
                    }
                }
                Ok(())
            }
        }
    }

    async fn wait_until_healthy(&self, name: &str) -> Result<(), Error> {
        let mut is_waiting = false;
        loop {
            let containers = self.containers_of(name).await?;
            let failed = containers.iter().find_map(|container| {
                let state = match container.health.as_str() {
                    _ if !is_running(container) => "does not run",
                    "unhealthy" => "is unhealthy",
                    "" => "has no health check",
                    _ => return None,
                };
                Some(format!(
                    "container {} {state}; see \"swarmctl logs {0}\"",
                    container.name
                ))
            });
            if let Some(reason) = failed {
                let problem = format!("service {name:?} cannot become healthy: {reason}");
                return Err(Error::Failed(problem));
            }
            if containers
                .iter()
                .all(|container| container.health == "healthy")
            {
                return Ok(());
            }
            if !is_waiting {
                output::note(format_args!("Waiting for {name} to be healthy"));
                is_waiting = true;
            }
            tokio::time::sleep(HEALTH_EVERY).await;
        }
    }
}
