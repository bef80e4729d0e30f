//! The node actor: collects [`Facts`] and carries out the actions that [`decide`] returns.
//! It also owns the worker, whose tasks (agent and image transfers) end with the actor.

use std::sync::Arc;

use failure::chain;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use transport::Tls;
use transport::identity::Identity;
use types::Timestamp;
use types::node::TlsInfo;
use worker::{Announcement, NodeNotice, Worker};

use super::Command;
use super::act::{Absence, certificate_facts};
use super::decide::{Action, decide};
use super::facts::{Facts, Request};
use crate::address::interfaces::KnownAddresses;
use crate::environment::Environment;
use crate::node::dialer::Rejection;
use crate::node::running_manager::RunningManager;
use crate::state_dir::Settings;
use crate::{Error, LocalNodeStatus};

/// The state of this machine's node. The sibling modules add its methods.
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
    /// Canceled by the agent if another machine is connected as this node.
    pub(super) refused_as_copy: CancellationToken,
    pub(super) worker: Option<Worker>,
    pub(super) manager: Option<RunningManager>,
    /// The list of this node's addresses, as of the last check of the machine's addresses.
    pub(super) listed_addrs: Vec<std::net::SocketAddr>,
    pub(super) machine_addresses: KnownAddresses,
    /// Time of the next check of the machine's addresses.
    pub(super) next_address_check: Instant,
    /// Settings with a changed address of this machine, until `Action::ChangeAddress` applies them.
    pub(super) new_settings: Option<Settings>,
    /// The present managers, as they have announced themselves, and the time at which one of them
    /// last replaced all others by force. The worker sends through `announcements_tx`.
    pub(super) announcements: watch::Receiver<Announcement>,
    pub(super) announcements_tx: watch::Sender<Announcement>,
    /// Set when the Raft log is damaged or was replaced in a recovery: its deletion keeps a copy.
    pub(super) must_archive_log: bool,
    /// Whether the latest notice has ordered the end of this boot.
    pub(super) has_reboot_order: bool,
}

enum StepOutcome {
    /// Facts may have changed: decide again.
    Acted,
    /// Nothing to do until something happens, or until this time if there is one.
    Wait(Option<Timestamp>),
    /// The node has stopped or left.
    Ended(Result<(), Error>),
}

/// The caller that waits for the end of the node, after a request to leave or to stop.
pub(super) enum Waiter {
    None,
    Leave(oneshot::Sender<Result<(), Error>>),
    Stop(oneshot::Sender<()>),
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
            has_reboot_order: false,
            settings,
            notices,
            notices_tx,
            tls_info: watch::Sender::default(),
            rejected: watch::Sender::default(),
            refused_as_copy: CancellationToken::new(),
            worker: None,
            manager: None,
            machine_addresses: KnownAddresses::default(),
            next_address_check: Instant::now(),
            listed_addrs: vec![],
            new_settings: None,
        };
        actor.tls.set_manager_addresses(actor.settings.manager_addresses.clone());
        if let Some(identity) = identity {
            actor.use_identity(identity)?;
        }
        Ok(actor)
    }

    /// Uses an identity that is already saved on disk.
    pub(super) fn use_identity(&mut self, identity: Identity) -> Result<(), Error> {
        let key_file = self.environment.files.key_file()?;
        // The key file has this mark if its private key was once stored in plaintext.
        self.facts.is_key_exposed = key_file.is_some_and(|file| file.wants_renewal());
        self.facts.certificate = Some(certificate_facts(&identity));
        let kept = self.environment.files.kept(&identity)?;
        self.facts.kept_certificate = kept.as_ref().map(certificate_facts);
        self.tls_info.send_replace(identity.tls_info());
        Ok(self.tls.swap(identity)?)
    }

    /// The identity, which the node has unless its keys are locked.
    pub(super) fn identity(&self) -> Result<Identity, Error> {
        self.tls.identity().ok_or(Error::Locked)
    }

    /// Starts manager and agent. Returns earlier if the node is locked or was removed.
    pub(super) async fn start(&mut self) {
        while !self.facts.has_agent && !self.facts.is_removed {
            if !matches!(self.step().await, StepOutcome::Acted) {
                return;
            }
        }
    }

    /// Acts until the node stops or leaves, and then responds to the caller that requested that.
    pub(super) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut waiter = Waiter::None;
        let ended = loop {
            match self.step().await {
                StepOutcome::Acted => {}
                StepOutcome::Wait(until) => self.wait(&mut commands, until, &mut waiter).await,
                StepOutcome::Ended(result) => break result,
            }
        };
        if self.facts.request != Some(Request::Stop) {
            // Unlike a stopped node, this one has left. The daemon can start another once the
            // command channel is closed. Closing it inside the update keeps the status from
            // announcing the end too early, or replacing that of the next node.
            self.environment.status.send_modify(|status| {
                commands.close();
                *status = LocalNodeStatus::default();
            });
        }
        match waiter {
            Waiter::Leave(response) => drop(response.send(ended)),
            Waiter::Stop(response) => drop(response.send(())),
            Waiter::None => {
                if let Err(error) = ended {
                    tracing::error!(error = chain(&error), "failed to remove swarm state");
                }
            }
        }
    }

    /// Carries out the next actions, and returns the outcome of the last one.
    async fn step(&mut self) -> StepOutcome {
        // The watchdog detects a hang by how long this guard exists.
        let _busy = self.environment.node_activity.begin();
        self.observe().await;
        let mut step = StepOutcome::Wait(None);
        for action in decide(&self.facts, Timestamp::now()) {
            step = match action {
                Action::Wait(until) => StepOutcome::Wait(Some(until)),
                Action::Stop => {
                    self.stop(Absence::Temporary).await;
                    return StepOutcome::Ended(Ok(()));
                }
                Action::DeleteState => return StepOutcome::Ended(self.erase().await),
                Action::ArchiveState => match self.archive_state().await {
                    Some(result) => return StepOutcome::Ended(result),
                    // The copy has failed, and is tried again later.
                    None => StepOutcome::Acted,
                },
                action => {
                    if action == Action::StopManager {
                        // Stopping takes time, during which the status must show the reason.
                        self.publish();
                    }
                    // Boxed, because the callers' futures are already large.
                    Box::pin(self.carry_out(action)).await;
                    StepOutcome::Acted
                }
            };
        }
        self.publish();
        step
    }
}
