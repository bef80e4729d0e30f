//! This machine's node in a swarm, from joining to leaving: agent, manager and certificate.
//!
//! One actor owns all of them: it collects facts ([`observe`]), decides ([`decide`]) and acts
//! ([`act`]), one action at a time, so that a role change never interferes with leaving. Role
//! changes do not restart the agent, and tasks keep running.
//!
//! For example, the promotion of a worker takes these steps:
//!
//! ```text
//! fact                                         action
//! the leader reports the role manager          RenewCertificate
//! the certificate has the role manager         StartManager
//! the manager is a member of the Raft group    OpenControlApi
//! ```

mod act;
mod actor;
pub(crate) mod certificate;
mod commands;
mod decide;
pub(crate) mod dialer;
pub(crate) mod disk;
mod facts;
pub(crate) mod internet;
pub(crate) mod key_rotator;
mod observe;
mod publish;
mod repair;
pub(crate) mod running_manager;

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use transport::identity::{Identity, UnlockKey};

use self::act::Absence;
use self::running_manager::Bootstrap;
use crate::Error;
use crate::environment::Environment;
use crate::membership::departure::Managers;
use crate::state_dir::Settings;

/// Maximum number of queued commands.
const COMMANDS_MAX: usize = 4;

/// Parameters for starting a node.
pub(crate) struct Start {
    pub(crate) identity: Identity,
    pub(crate) settings: Settings,
    /// For a manager: how it starts, and its listener. The caller binds the listener, so that it
    /// can report a port in use to the user.
    pub(crate) manager: Option<(Bootstrap, TcpListener)>,
}

/// Makes new settings from the current ones.
pub(crate) type SettingsChange = Box<dyn FnOnce(&Settings) -> Result<Settings, Error> + Send>;

enum Command {
    ChangeSettings {
        change: SettingsChange,
        response: oneshot::Sender<Result<Settings, Error>>,
    },
    Leave {
        force: bool,
        response: oneshot::Sender<Result<(), Error>>,
    },
    Unlock {
        key: UnlockKey,
        response: oneshot::Sender<Result<(), Error>>,
    },
    Stop {
        response: oneshot::Sender<()>,
    },
    /// Returns the means to reach the managers.
    Managers {
        response: oneshot::Sender<Result<Managers, Error>>,
    },
    /// Returns the manager, if it runs.
    Manager {
        response: oneshot::Sender<Option<ManagerHandle>>,
    },
}

/// Store and Raft member of the running manager.
pub(crate) struct ManagerHandle {
    pub(crate) store: manager::store::Store,
    pub(crate) raft: manager::raft::Raft,
}

/// Handle to the actor.
pub(crate) struct NodeHandle {
    commands: mpsc::Sender<Command>,
}

impl NodeHandle {
    /// Starts a node with a new identity.
    ///
    /// # Errors
    /// If the manager cannot start. Everything is stopped then.
    pub(crate) async fn start(environment: Arc<Environment>, start: Start) -> Result<Self, Error> {
        let Start { identity, settings, manager } = start;
        let mut actor = actor::NodeActor::new(environment, Some(identity), settings)?;
        if let Some((bootstrap, listener)) = manager {
            actor.start_manager(bootstrap, listener).await?;
            // The caller has stored the settings with `is_incomplete`, which makes a restart undo
            // the new swarm. The Raft log exists now, so they are saved without that mark.
            let saved = actor.environment.state_dir.save_settings(&actor.settings);
            if let Err(error) = saved {
                actor.stop(Absence::Temporary).await;
                return Err(error.into());
            }
        }
        Ok(Self::spawn(actor).await)
    }

    /// Starts a node that is already in a swarm. Failures are retried. Without an identity, its
    /// keys are locked, and it waits for [`NodeHandle::unlock`].
    pub(crate) async fn resume(
        environment: Arc<Environment>,
        identity: Option<Identity>,
        settings: Settings,
    ) -> Result<Self, Error> {
        let mut actor = actor::NodeActor::new(environment, identity, settings)?;
        // The managers have known this node since its first start.
        actor.facts.is_registered = true;
        Ok(Self::spawn(actor).await)
    }

    async fn spawn(mut actor: actor::NodeActor) -> Self {
        let (commands, queue) = mpsc::channel(COMMANDS_MAX);
        // Boxed, because the callers' futures are already large.
        Box::pin(actor.start()).await;
        let tasks = actor.environment.tasks.clone();
        tasks.spawn("node", async move {
            actor.run(queue).await;
            Ok(())
        });
        Self { commands }
    }

    /// Whether the node has left or was removed.
    pub(crate) fn has_ended(&self) -> bool {
        self.commands.is_closed()
    }

    /// Sends a command and waits for its result. Fails with `if_ended` once the node has ended.
    async fn request<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Command,
        if_ended: Error,
    ) -> Result<T, Error> {
        let (response, receiver) = oneshot::channel();
        self.commands.send(command(response)).await.map_err(|_| if_ended)?;
        receiver.await.map_err(|_| Error::Stopping)?
    }

    /// Leaves the swarm and removes its state. A running or locked manager requires `force`.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), Error> {
        self.request(|response| Command::Leave { force, response }, Error::NotMember).await
    }

    /// Decrypts the keys of a locked node and starts it.
    pub(crate) async fn unlock(&self, key: UnlockKey) -> Result<(), Error> {
        self.request(|response| Command::Unlock { key, response }, Error::NotLocked).await
    }

    /// Saves other settings, restarts agent and manager with them, and returns them.
    pub(crate) async fn change_settings(&self, change: SettingsChange) -> Result<Settings, Error> {
        self.request(|response| Command::ChangeSettings { change, response }, Error::NotMember)
            .await
    }

    /// The means to reach the managers. Fails if the node is locked.
    pub(crate) async fn managers(&self) -> Result<Managers, Error> {
        self.request(|response| Command::Managers { response }, Error::NotMember).await
    }

    /// The running manager, if there is one.
    pub(crate) async fn manager(&self) -> Option<ManagerHandle> {
        let (response, receiver) = oneshot::channel();
        self.commands.send(Command::Manager { response }).await.ok()?;
        receiver.await.ok()?
    }

    /// Stops everything except containers.
    pub(crate) async fn stop(&self) {
        let (response, receiver) = oneshot::channel();
        if self.commands.send(Command::Stop { response }).await.is_ok() {
            // Without a response the actor has ended too.
            drop(receiver.await);
        }
    }
}
