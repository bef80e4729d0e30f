//! Waits for the end of containers.

use std::time::Duration;

use local::{State, WaitCondition};
use types::TaskId;

use super::Containers;
use crate::Error;

/// Time between two checks whether a container was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time for which a request waits for a removal that has begun.
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(30);

/// How a container has exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// Exit code, or 128 + signal number.
    pub code: i32,
    /// The reason if the program was not executed; otherwise empty.
    pub error: String,
}

impl Containers {
    /// Waits for a local container. The wait is registered at the first poll, so a caller that
    /// polls once before it starts the container cannot miss the exit.
    pub async fn wait_local(&self, key: &str, condition: WaitCondition) -> Result<Exit, Error> {
        let exit = self.local()?.wait(key, condition).await?;
        Ok(Exit { code: exit.code, error: exit.error })
    }

    /// Waits for a removal that has begun, and returns whether the container is gone. During its
    /// removal a container can still be found, but requests fail because its files are missing.
    pub(super) async fn wait_if_removing(&self, id: TaskId) -> bool {
        if let Ok(found) = self.get_local(id.as_str())
            && found.state() == State::Removing
        {
            let removed = self.wait_local(id.as_str(), WaitCondition::Removed);
            // A timeout or an error is ignored, because the lookup below decides.
            drop(tokio::time::timeout(REMOVAL_WAIT_MAX, removed).await);
        }
        self.any_container(id.as_str()).await.is_err()
    }

    /// Waits until a container of this node, local or of a task, meets the condition.
    #[boxed::future]
    pub async fn wait(&self, key: &str, condition: WaitCondition) -> Result<Exit, Error> {
        let found = self.any_container(key).await?;
        if found.is_local() {
            return self.wait_local(found.id.as_str(), condition).await;
        }
        let container = self.open(&found).await?;
        let earlier_exit = container.exit_status()?;
        let exit = container.wait().await?;
        let is_removal_awaited = match condition {
            WaitCondition::NotRunning => false,
            // A task's container never restarts, so if it has exited, only its removal can follow.
            WaitCondition::NextExit => earlier_exit.is_some(),
            WaitCondition::Removed => true,
        };
        let runtime = self.runtime()?;
        // `attach` only opens the container, and returns `None` once it was removed.
        while is_removal_awaited && runtime.attach(found.id.as_str()).await?.is_some() {
            tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
        }
        let error = exit.error.map_or_else(String::new, |fault| fault.to_string());
        Ok(Exit { code: exit.code, error })
    }
}
