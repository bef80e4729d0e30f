//! Stops and kills containers, local ones and those of tasks. The agent is not notified: it sees
//! the container of a task exit as if its program had ended.

use local::StopOptions;
use types::container_spec::Signal;
use types::task_key::has_container;

use super::Containers;
use crate::Error;

impl Containers {
    /// Sends a signal to a running container, local or of a task. After SIGKILL, waits for its end.
    #[boxed::future]
    pub async fn kill_local_or_task(&self, key: &str, signal: Signal) -> Result<(), Error> {
        let target = self.any_container(key).await?;
        if target.is_local() {
            return self.kill(target.id.as_str(), signal).await;
        }
        let executor = self.executor()?;
        let container = self.running(target.id.as_str()).await?;
        let event = executor.event(&target, None, "kill");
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
    pub async fn stop_local_or_task(&self, key: &str, options: StopOptions) -> Result<bool, Error> {
        let target = self.any_container(key).await?;
        if target.is_local() {
            return self.stop(target.id.as_str(), options).await;
        }
        if !has_container(&target) {
            return Ok(false);
        }
        let spec = &target.spec.container;
        // Unlike the spec, the description includes the image's stop signal. It is empty if unset.
        let with_size = false;
        let stop_signal = self.describe(target.id.as_str(), with_size).await?.config.stop_signal;
        let signal = options.signal.or(stop_signal.parse().ok()).unwrap_or(Signal::TERM);
        let grace = options.grace.unwrap_or_else(|| spec.stop_grace());
        let executor = self.executor()?;
        let container = self.open(&target).await?;
        let event = |action| executor.event(&target, None, action);
        executor.report(event("kill").with("signal", signal.number()));
        container.stop(signal.number(), grace).await?;
        executor.report(event("stop"));
        Ok(true)
    }
}
