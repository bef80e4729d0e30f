//! Commands of the daemon to its node.

use transport::identity::UnlockKey;

use super::actor::{NodeActor, Waiter};
use super::facts::Request;
use super::{Command, ManagerHandle};
use crate::running_manager::RunningManager;
use crate::{Error, leave};

impl NodeActor {
    /// Handles a command. A request to leave or to stop is only recorded for the next decision, and
    /// `waiter` keeps its response channel until the node has ended.
    pub(super) async fn handle(&mut self, command: Command, waiter: &mut Waiter) {
        match command {
            Command::Leave { force, response: left } => match self.check_leave(force) {
                Ok(()) => {
                    self.facts.request = Some(Request::Leave);
                    *waiter = Waiter::Left(left);
                }
                Err(error) => drop(left.send(Err(error))),
            },
            Command::Unlock { key, response: unlocked } => {
                let result = self.unlock(key).await;
                drop(unlocked.send(result));
            }
            Command::Stop { response: stopped } => {
                self.facts.request = Some(Request::Stop);
                *waiter = Waiter::Stopped(stopped);
            }
            Command::Manager { response } => {
                let manager = self.manager.as_ref().map(RunningManager::inner);
                drop(response.send(manager.map(|manager| ManagerHandle {
                    store: manager.store().clone(),
                    raft: manager.raft().clone(),
                })));
            }
            Command::HandleDropped => self.facts.request = Some(Request::Stop),
        }
    }

    /// Fails for a running or locked manager, unless `force` is set.
    fn check_leave(&self, force: bool) -> Result<(), Error> {
        if force {
            return Ok(());
        }
        let is_locked = self.facts.certificate.is_none();
        match &self.manager {
            Some(manager) => {
                let status = manager.inner().raft().status().borrow().clone();
                Err(Error::LeaveNeedsForce(leave::warning(&status)))
            }
            None if is_locked => Err(Error::LeaveLocked),
            None => Ok(()),
        }
    }

    /// Decrypts the node's keys and starts the node.
    async fn unlock(&mut self, key: UnlockKey) -> Result<(), Error> {
        if self.facts.certificate.is_some() {
            return Err(Error::NotLocked);
        }
        self.environment.files.unlock(&key)?;
        let identity = self.environment.files.load()?.ok_or(Error::NotMember)?;
        self.use_identity(identity)?;
        tracing::info!("manager unlocked");
        self.start().await;
        Ok(())
    }
}
