//! Commands of the daemon to its node.

use transport::identity::UnlockKey;

use super::actor::{NodeActor, Waiter};
use super::facts::{Attempts, Request};
use super::{Command, ManagerHandle, SettingsChange};
use crate::Error;
use crate::membership::departure::Managers;
use crate::membership::leave;
use crate::node::dialer::reachable_addr;
use crate::state_dir::Settings;

impl NodeActor {
    /// Handles a command. A request to leave or to stop is only recorded as a fact, on which the
    /// actor then acts; `waiter` keeps its response channel. A send fails if the caller has gone.
    pub(super) async fn handle(&mut self, command: Command, waiter: &mut Waiter) {
        match command {
            Command::ChangeSettings { change, response } => {
                drop(response.send(self.change_settings(change).await));
            }
            Command::Leave { force, response } => match self.check_leave(force) {
                Ok(()) => {
                    self.facts.request = Some(Request::Leave);
                    *waiter = Waiter::Leave(response);
                }
                Err(error) => drop(response.send(Err(error))),
            },
            Command::Unlock { key, response } => drop(response.send(self.unlock(key).await)),
            Command::Stop { response } => {
                self.facts.request = Some(Request::Stop);
                *waiter = Waiter::Stop(response);
            }
            Command::Managers { response } => drop(response.send(self.managers())),
            Command::Manager { response } => {
                let handle = self.manager.as_ref().map(|manager| ManagerHandle {
                    store: manager.store().clone(),
                    raft: manager.raft().clone(),
                });
                drop(response.send(handle));
            }
        }
    }

    async fn change_settings(&mut self, change: SettingsChange) -> Result<Settings, Error> {
        let settings = change(&self.settings)?;
        self.environment.state_dir.save_settings(&settings)?;
        self.restart_with(settings.clone()).await;
        // A restart that a user has asked for is no failure, so earlier ones must not delay it.
        self.facts.role_changes = Attempts::default();
        // The caller waits for the restart, which the status must show by then.
        self.publish();
        Ok(settings)
    }

    fn managers(&self) -> Result<Managers, Error> {
        if self.is_locked() {
            return Err(Error::LeaveLocked);
        }
        let reachable = |addr: &String| reachable_addr(addr, &self.tls, &self.settings);
        let addrs = self.manager_addrs().iter().map(reachable).collect();
        Ok(Managers { tls: self.tls.clone(), addrs })
    }

    /// The node only knows its certificate once its keys are decrypted.
    fn is_locked(&self) -> bool {
        self.facts.certificate.is_none()
    }

    /// Fails for a running or locked manager, unless `force` is set.
    fn check_leave(&self, force: bool) -> Result<(), Error> {
        if force {
            return Ok(());
        }
        match &self.manager {
            Some(manager) => {
                let status = manager.raft().status().borrow().clone();
                Err(Error::LeaveNeedsForce(leave::warning(&status)))
            }
            None if self.is_locked() => Err(Error::LeaveLocked),
            None => Ok(()),
        }
    }

    /// Decrypts the node's keys and starts the node.
    async fn unlock(&mut self, unlock_key: UnlockKey) -> Result<(), Error> {
        if !self.is_locked() {
            return Err(Error::NotLocked);
        }
        self.environment.files.unlock(&unlock_key)?;
        let identity = self.environment.files.load()?.ok_or(Error::NotMember)?;
        self.use_identity(identity)?;
        tracing::info!("manager unlocked");
        self.start().await;
        Ok(())
    }
}
