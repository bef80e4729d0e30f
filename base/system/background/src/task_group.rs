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
#[derive(Debug)]
pub struct TaskGroup {
    tasks: TaskTracker,
    /// Requests all tasks to end.
    stop: CancellationToken,
    /// Drops the tasks that did not end in time.
    kill: CancellationToken,
    /// The reason of the first task that failed.
    failure: watch::Sender<Option<String>>,
}

impl Default for TaskGroup {
    fn default() -> Self {
        Self {
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            kill: CancellationToken::new(),
            failure: watch::Sender::new(None),
        }
    }
}

impl TaskGroup {
    /// Canceled when the tasks must end.
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Runs a task until it ends. It must end soon after [`Self::stopping`] is canceled.
    pub fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = Result<(), String>> + Send + 'static,
    ) {
        self.spawn_boxed(name, Box::pin(task));
    }

    /// Takes a boxed task, because otherwise the compiler would instantiate two hundred generic
    /// functions of tokio for each type of task.
    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, Result<(), String>>) {
        let kill = self.kill.clone();
        let failure = self.failure.clone();
        // The owner restarts the component, so no state that a panic left inconsistent is used.
        let task = AssertUnwindSafe(task).catch_unwind();
        self.tasks.spawn(async move {
            let reason = match kill.run_until_cancelled_owned(task).await {
                None | Some(Ok(Ok(()))) => return,
                Some(Ok(Err(reason))) => format!("{name}: {reason}"),
                // The panic's message may contain a secret. The panic hook logs the location.
                Some(Err(_)) => format!("{name} panicked"),
            };
            tracing::error!(reason, "background task failed");
            failure.send_if_modified(|first_reason| {
                let is_first = first_reason.is_none();
                first_reason.get_or_insert(reason);
                is_first
            });
        });
    }

    /// Runs a task that should never end, and drops it when the group stops. If it ends earlier,
    /// the group fails.
    pub fn spawn_endless(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let stop = self.stop.clone();
        self.spawn(name, async move {
            // While the group stops, a task can also end because another one has ended.
            match stop.run_until_cancelled(task).await {
                Some(()) if !stop.is_cancelled() => Err("ended unexpectedly".to_owned()),
                Some(()) | None => Ok(()),
            }
        });
    }

    /// Waits until a task has failed, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await;
        match reason.map(|reason| reason.clone()) {
            Ok(Some(reason)) => reason,
            // `self` keeps the channel open.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Requests all tasks to end, and drops those that still run after `timeout`.
    pub async fn stop(&self, timeout: Duration) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(timeout, self.tasks.wait()).await.is_err() {
            self.kill.cancel();
            self.tasks.wait().await;
        }
    }
}

impl Drop for TaskGroup {
    fn drop(&mut self) {
        self.stop.cancel();
        self.kill.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn failures_are_reported() {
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

        let group = TaskGroup::default();
        group.spawn("reader", async { Err("no input".to_owned()) });
        assert_eq!(group.failed().await, "reader: no input");
        let group = TaskGroup::default();
        group.spawn_endless("reader", async {});
        assert_eq!(group.failed().await, "reader: ended unexpectedly");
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
        let stopping = group.stopping();
        // An endless task that ends while the group stops is not a failure.
        group.spawn_endless("dependent", async move { stopping.cancelled().await });
        let started = tokio::time::Instant::now();
        group.stop(HOUR).await;
        assert_eq!(started.elapsed(), HOUR, "the stubborn task is dropped at the timeout");
        assert_eq!(*group.failure.borrow(), None);
    }
}
