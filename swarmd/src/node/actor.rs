//! The node actor: collects [`Facts`] and carries out the actions that [`decide`] returns.
//! It also owns the worker, whose tasks (agent and image transfers) end with the actor.

use std::sync::Arc;

use failure::chain;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use transport::Tls;
use transport::identity::Identity;
use types::Timestamp;
use types::node::TlsInfo;
use worker::{Announcement, NodeNotice, Worker};

use super::Command;
use super::act::{Absence, certificate};
use super::decide::{Action, decide};
use super::facts::{Facts, Request};
use crate::dialer::Rejection;
use crate::environment::Environment;
use crate::running_manager::RunningManager;
use crate::state_dir::Settings;
use crate::{Error, LocalNodeStatus};

pub(super) struct NodeActor {
    pub(super) environment: Arc<Environment>,
    pub(super) facts: Facts,
    /// Has no identity while the keys of the node are locked.
    pub(super) tls: Tls,
    pub(super) settings: Settings,
    /// The latest notice of the leader about this node. The agent sends it through `notices_tx`.
    pub(super) notices: watch::Receiver<Option<NodeNotice>>,
    pub(super) notices_tx: watch::Sender<Option<NodeNotice>>,
    /// Certificate information that is reported to the managers.
    pub(super) tls_info: watch::Sender<TlsInfo>,
    /// The latest rejection of this node by a manager, which the agent reports when it connects.
    pub(super) rejected: watch::Sender<Option<Rejection>>,
    pub(super) worker: Option<Worker>,
    pub(super) manager: Option<RunningManager>,
    /// Time of the next check of the machine's addresses.
    pub(super) next_address_check: Instant,
    /// Settings with a changed address of this machine, until `Action::ChangeAddress` applies them.
    pub(super) new_settings: Option<Settings>,
    /// The managers that have announced themselves to this node, and the time of the last recovery,
    /// in which one manager has replaced all others. The worker sends through `announcements_tx`.
    pub(super) announcements: watch::Receiver<Announcement>,
    pub(super) announcements_tx: watch::Sender<Announcement>,
    /// Whether to keep a copy of the Raft log that is deleted next.
    pub(super) must_archive_log: bool,
}

/// Result of a step.
enum Step {
    /// Facts may have changed: decide again.
    Acted,
    /// Nothing to do until this time, or until something happens.
    Wait(Option<Timestamp>),
    /// The node's life has ended.
    Ended(Result<(), Error>),
}

/// The caller that waits for the end of the node, after a request to leave or to stop.
pub(super) enum Waiter {
    None,
    Left(oneshot::Sender<Result<(), Error>>),
    Stopped(oneshot::Sender<()>),
}

impl NodeActor {
    /// Creates an actor. `identity` is `None` while the node's keys are locked.
    pub(super) fn new(
        environment: Arc<Environment>,
        identity: Option<Identity>,
        settings: Settings,
    ) -> Result<Self, Error> {
        let (notices_tx, notices) = watch::channel(None);
        let (announcements_tx, announcements) = watch::channel(Announcement {
            recovered_at: Timestamp(settings.recovered_at),
            ..Announcement::default()
        });
        let mut actor = Self {
            facts: Facts {
                has_raft_log: environment.state_dir.raft().exists(),
                ..Facts::default()
            },
            environment,
            tls: Tls::new(None)?,
            announcements,
            announcements_tx,
            must_archive_log: false,
            settings,
            notices,
            notices_tx,
            tls_info: watch::Sender::default(),
            rejected: watch::Sender::default(),
            worker: None,
            manager: None,
            next_address_check: Instant::now(),
            new_settings: None,
        };
        if let Some(identity) = identity {
            actor.use_identity(identity)?;
        }
        Ok(actor)
    }

    /// Uses an identity that is already saved on disk.
    pub(super) fn use_identity(&mut self, identity: Identity) -> Result<(), Error> {
        let key_file = self.environment.files.key_file()?;
        self.facts.is_key_exposed = key_file.is_some_and(|file| file.wants_renewal());
        self.facts.certificate = Some(certificate(&identity));
        self.tls_info.send_replace(identity.tls_info());
        Ok(self.tls.swap(identity)?)
    }

    /// The identity, which the node has unless its keys are locked.
    pub(super) fn identity(&self) -> Result<Identity, Error> {
        self.tls.identity().ok_or(Error::Locked)
    }

    /// Starts manager and agent. A locked node waits, and a removed one ends in [`NodeActor::run`].
    pub(super) async fn start(&mut self) {
        while !self.facts.has_agent && !self.facts.is_removed {
            if !matches!(self.step().await, Step::Acted) {
                return;
            }
        }
    }

    pub(super) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut waiter = Waiter::None;
        let ended = loop {
            match self.step().await {
                Step::Acted => {}
                Step::Wait(until) => self.wait(&mut commands, until, &mut waiter).await,
                Step::Ended(result) => break result,
            }
        };
        if self.facts.request != Some(Request::Stop) {
            // The daemon can start another node once the channel is closed. The channel is
            // closed while the status is locked, so that the status neither announces the end too
            // early nor replaces the status of the next node.
            self.environment.status.send_modify(|status| {
                commands.close();
                *status = LocalNodeStatus::default();
            });
        }
        match waiter {
            Waiter::Left(response) => drop(response.send(ended)),
            Waiter::Stopped(response) => drop(response.send(())),
            Waiter::None => {
                if let Err(error) = ended {
                    tracing::error!(error = chain(&error), "failed to remove swarm state");
                }
            }
        }
    }

    /// Carries out the next actions.
    async fn step(&mut self) -> Step {
        // The watchdog detects a hang by how long this guard exists.
        let _busy = self.environment.activity.begin();
        self.observe().await;
        let mut step = Step::Wait(None);
        for action in decide(&self.facts, Timestamp::now()) {
            step = match action {
                Action::Wait(until) => Step::Wait(Some(until)),
                Action::Stop => {
                    self.stop(Absence::Temporary).await;
                    return Step::Ended(Ok(()));
                }
                Action::DeleteState => return Step::Ended(self.erase().await),
                Action::ArchiveState => match self.archive_state().await {
                    Some(result) => return Step::Ended(result),
                    None => Step::Acted,
                },
                action => {
                    if action == Action::StopManager {
                        // Stopping takes time, during which the status must show the reason.
                        self.publish();
                    }
                    // Boxed, because the callers' futures are already large.
                    Box::pin(self.carry_out(action)).await;
                    Step::Acted
                }
            };
        }
        self.publish();
        step
    }
}
