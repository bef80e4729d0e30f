//! Owner of background tasks: notices when one of them fails, and ends them.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The async tasks without which a component cannot work. The first one that panics or returns an
/// error makes the whole group fail, and the owner of the component must restart it.
#[derive(Debug, Default)]
pub struct TaskGroup {
    tasks: TaskTracker,
    /// Requests all tasks to end.
    stopping: CancellationToken,
    /// Drops the tasks that did not end in time.
    kill: CancellationToken,
    /// The reason of the first task that failed.
    failure: watch::Sender<Option<String>>,
}

impl TaskGroup {
    /// Canceled when the tasks must end.
    pub fn stopping(&self) -> CancellationToken {
        self.stopping.clone()
    }

    /// Runs a task until it ends. It must end soon after [`Self::stopping`] is canceled.
    pub fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = Result<(), String>> + Send + 'static,
    ) {
        self.spawn_boxed(name, Box::pin(task));
    }

    /// Takes a boxed task, so that tokio's many generic functions are not compiled for each task.
    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, Result<(), String>>) {
        let kill = self.kill.clone();
        let failure = self.failure.clone();
        // The owner restarts the component, so no state that a panic left inconsistent is used.
        let task = AssertUnwindSafe(task).catch_unwind();
        self.tasks.spawn(async move {
            let Some(ended) = kill.run_until_cancelled_owned(task).await else { return };
            let reason = match ended {
                Ok(Ok(())) => return,
                Ok(Err(reason)) => format!("{name}: {reason}"),
                // The panic's message may contain a secret. The panic hook logs the location.
                Err(_panic) => format!("{name} panicked"),
            };
            tracing::error!(reason, "background task failed");
            // Only the reason of the first failure is kept.
            failure.send_if_modified(|first_reason| {
                let is_first = first_reason.is_none();
                first_reason.get_or_insert(reason);
                is_first
            });
        });
    }

    /// Runs a task until the group stops, and then drops it. If it ends earlier, the group fails.
    pub fn spawn_endless(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let stopping = self.stopping.clone();
        self.spawn(name, async move {
            // While the group stops, `task` may end because a task that it needs has stopped first.
            // That is part of the shutdown, and not a failure.
            match stopping.run_until_cancelled(task).await {
                Some(()) if !stopping.is_cancelled() => Err("ended unexpectedly".to_owned()),
                Some(()) | None => Ok(()),
            }
        });
    }

    /// Waits until a task has failed, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await.expect("`self` holds the sender");
        reason.clone().expect("the wait ends only with a reason")
    }

    /// Requests all tasks to end, and drops those that still run after `timeout`.
    pub async fn stop(&self, timeout: Duration) {
        self.stopping.cancel();
        self.tasks.close();
        if tokio::time::timeout(timeout, self.tasks.wait()).await.is_err() {
            self.kill.cancel();
            self.tasks.wait().await;
        }
    }
}

impl Drop for TaskGroup {
    fn drop(&mut self) {
        self.stopping.cancel();
        self.kill.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn first_failure_is_reported() {
        let group = TaskGroup::default();
        group.spawn("once", async { Ok(()) });
        group.spawn_endless("forever", std::future::pending());
        let no_failure = tokio::time::timeout(HOUR, group.failed()).await;
        assert!(no_failure.is_err(), "{no_failure:?}");
        group.spawn("broken", async { panic!("on purpose") });
        assert_eq!(group.failed().await, "broken panicked");
        group.spawn("later", async { Err("too late".to_owned()) });
        group.stop(HOUR).await;
        assert_eq!(group.failed().await, "broken panicked", "the first reason");
    }

    #[tokio::test(start_paused = true)]
    async fn errors_and_unexpected_ends_are_failures() {
        let with_error = TaskGroup::default();
        with_error.spawn("reader", async { Err("no input".to_owned()) });
        assert_eq!(with_error.failed().await, "reader: no input");
        let with_end = TaskGroup::default();
        with_end.spawn_endless("reader", async {});
        assert_eq!(with_end.failed().await, "reader: ended unexpectedly");
    }

    #[tokio::test(start_paused = true)]
    async fn stop_waits_for_a_limited_time() {
        let group = TaskGroup::default();
        let stopping = group.stopping();
        group.spawn("polite", async move {
            stopping.cancelled().await;
            Ok(())
        });
        group.spawn("stubborn", std::future::pending());
        // An endless task that ends while the group stops is not a failure.
        group.spawn_endless("dependent", group.stopping().cancelled_owned());
        let started = tokio::time::Instant::now();
        group.stop(HOUR).await;
        assert_eq!(started.elapsed(), HOUR, "the stubborn task is dropped at the timeout");
        assert_eq!(*group.failure.borrow(), None);
    }
}
