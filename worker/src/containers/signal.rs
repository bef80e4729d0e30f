//! Signals of users to the containers of tasks. The agent notices their end like any other.

use local::StopOptions;
use tonic::Status;
use types::TaskId;
use types::container_spec::Signal;

use super::{ContainersService, status};

impl ContainersService {
    /// Sends a signal to the container of a task.
    pub async fn kill_task(&self, id: TaskId, signal: Signal) -> Result<(), Status> {
        let container = self.container(id.as_str()).await?;
        if let Some(event) = self.event(id, "kill").await {
            self.executor()?
                .report(event.with("signal", signal.number()));
        }
        let sent = container.signal(signal.number()).await;
        sent.map_err(|error| status(&error))
    }

    /// Stops the container of a task. Returns false if it does not run.
    pub async fn stop_task(&self, id: TaskId, options: StopOptions) -> Result<bool, Status> {
        let found = self.any_container(id.as_str()).await?;
        if !found.is_running() {
            return Ok(false);
        }
        let spec = &found.task.spec.container;
        let own = self.describe(id.as_str(), false).await?.config.stop_signal;
        let signal = options
            .signal
            .or(own.parse().ok())
            .unwrap_or(Signal::TERM)
            .number();
        let grace = options.grace.unwrap_or_else(|| spec.stop_grace());
        let (executor, container) = (self.executor()?, self.open(&found).await?);
        let event = |action| executor.event(&found.task, None, action);
        executor.report(event("kill").with("signal", signal));
        container
            .stop(signal, grace)
            .await
            .map_err(|error| status(&error))?;
        executor.report(event("stop"));
        Ok(true)
    }
}
