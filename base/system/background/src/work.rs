//! Runs blocking work on other threads, and passes on or catches the panics of tasks.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::task::JoinError;

/// Work that returns a value of any type.
type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Runs `work` on a thread that may block. Its panic continues in the task that awaits the result.
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BoxFuture<'static, T> {
    Box::pin(run_boxed(Box::new(move || Box::new(work()))))
}

/// Takes boxed work, so that tokio's many generic functions are not compiled for each closure.
async fn run_boxed<T: 'static>(work: Work) -> T {
    match joined(tokio::task::spawn_blocking(work).await) {
        Some(value) => *value.downcast().expect("the work returns this type"),
        // Only a runtime that shuts down cancels blocking work, and it drops this future as well.
        None => std::future::pending().await,
    }
}

/// Like [`blocking`], but starts `work` on its own thread before the future is polled. Use it for
/// work that waits for other machines, which could otherwise exhaust the limited thread pool.
pub fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        // Sending fails if the caller has dropped the future, and then the result is not needed.
        drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
    });
    async {
        match receiver.await {
            Ok(Ok(value)) => value,
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => unreachable!("the thread always sends a result"),
        }
    }
}

/// The result of a task, or `None` if its owner has canceled it. A panic continues in the owner, so
/// that no one waits for the task in vain.
pub fn joined<T>(ended: Result<T, JoinError>) -> Option<T> {
    match ended {
        Ok(value) => Some(value),
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        Err(_) => None,
    }
}

/// Runs a future, and returns `None` if it panics; the panic hook has logged the location. The
/// caller must not use state that the panic can leave inconsistent.
pub async fn caught<T>(work: impl Future<Output = T>) -> Option<T> {
    AssertUnwindSafe(work).catch_unwind().await.ok()
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn results_and_panics_reach_the_owner() {
        let mut tasks = JoinSet::new();
        tasks.spawn(async { 7 });
        assert_eq!(joined(tasks.join_next().await.unwrap()), Some(7), "finished");
        tasks.spawn(std::future::pending()).abort();
        assert_eq!(joined(tasks.join_next().await.unwrap()), None, "canceled");
        tasks.spawn(async { panic!("on purpose") });
        let owner = async { tasks.join_next().await.map(joined) };
        assert_eq!(caught(owner).await, None);
        assert_eq!(caught(blocking(|| panic!("on purpose"))).await, None::<()>);
        assert_eq!(caught(blocking(|| 7)).await, Some(7));
        assert_eq!(caught(on_thread(|| panic!("on purpose"))).await, None::<()>);
        assert_eq!(caught(on_thread(|| 7)).await, Some(7));
    }
}
