//! Holds back the program of a [one-off job](types::one_off) until its client has attached.

use std::collections::BTreeSet;
use std::time::Duration;

use executor::Error;
use tokio::sync::watch;
use types::TaskId;

const CLIENT_WAIT_MAX: Duration = Duration::from_secs(60);

/// The one-off tasks to which a client has attached.
#[derive(Default)]
pub(crate) struct Attended(watch::Sender<BTreeSet<TaskId>>);

impl Attended {
    pub(crate) fn add(&self, task: TaskId) {
        self.0.send_if_modified(|tasks| tasks.insert(task));
    }

    pub(crate) fn remove(&self, task: TaskId) {
        self.0.send_if_modified(|tasks| tasks.remove(&task));
    }

    pub(crate) async fn wait_for(&self, task: TaskId) -> Result<(), Error> {
        let mut changes = self.0.subscribe();
        let attached = async { changes.wait_for(|tasks| tasks.contains(&task)).await.is_ok() };
        if tokio::time::timeout(CLIENT_WAIT_MAX, attached).await == Ok(true) {
            return Ok(());
        }
        Err(Error::Fatal("the command was not started, because no client has attached".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn command_only_starts_for_its_own_client() {
        let attended = Attended::default();
        let (own, other, ()) =
            tokio::join!(attended.wait_for(TaskId::MIN), attended.wait_for(TaskId::MAX), async {
                attended.add(TaskId::MIN)
            });
        assert!(own.is_ok() && other.is_err());
    }
}
