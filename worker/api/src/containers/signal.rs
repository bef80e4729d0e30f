//! Stops and kills containers, local ones and those of tasks. The agent is not notified: it sees
//! the container of a task exit as if its program had ended.

use local::StopOptions;
use types::container_spec::Signal;

use super::Containers;
use crate::Error;

impl Containers {
    /// Sends a signal to a running container, local or of a task. After SIGKILL, waits for its end.
    #[boxed::future]
    pub async fn kill_any(&self, key: &str, signal: Signal) -> Result<(), Error> {
        let found = self.any_container(key).await?;
        if found.task.is_local() {
            return self.kill(found.id(), signal).await;
        }
        let executor = self.executor()?;
        let container = self.running(found.id()).await?;
        let event = executor.event(&found.task, None, "kill");
        executor.report(event.with("signal", signal.number()));
        container.signal(signal.number()).await?;
        if signal == Signal::KILL {
            // This fails if the agent has already removed the container, which then has ended too.
            drop(container.wait().await);
        }
        Ok(())
    }

    /// Stops a container, local or of a task. Returns false if it does not run.
    #[boxed::future]
    pub async fn stop_any(&self, key: &str, options: StopOptions) -> Result<bool, Error> {
        let found = self.any_container(key).await?;
        if found.task.is_local() {
            return self.stop(found.id(), options).await;
        }
        if !found.is_running() {
            return Ok(false);
        }
        let spec = &found.task.spec.container;
        let with_size = false;
        let stop_signal = self.describe(found.id(), with_size).await?.config.stop_signal;
        let signal = options.signal.or(stop_signal.parse().ok()).unwrap_or(Signal::TERM).number();
        let grace = options.grace.unwrap_or_else(|| spec.stop_grace());
        let executor = self.executor()?;
        let container = self.open(&found).await?;
        let event = |action| executor.event(&found.task, None, action);
        executor.report(event("kill").with("signal", signal));
        container.stop(signal, grace).await?;
        executor.report(event("stop"));
        Ok(true)
    }
}
