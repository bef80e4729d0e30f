//! Options of the dispatcher.

use std::sync::Arc;

use event_log::EventLog;
use store::{Propose, Store};
use types::{NodeId, System};

use crate::SecretDrivers;

/// Returns the leader's address as `host:port`, if known.
pub type LeaderAddr = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// A callback that returns whether the machine of a node answers gossip. Its datapath process does
/// so also while its daemon is down. Returns `None` if gossip has never reached the machine.
pub type Answers = Arc<dyn Fn(NodeId) -> Option<bool> + Send + Sync>;

/// Options of a dispatcher.
#[derive(Clone)]
pub struct Options {
    /// The node of this manager.
    pub own_node: NodeId,
    pub store: Store,
    /// Proposes changes; only used on the leader.
    pub proposer: Arc<dyn Propose>,
    /// Address to which agents are redirected.
    pub leader_addr: LeaderAddr,
    /// Whether machines answer gossip, which distinguishes a failed machine from a failed daemon.
    pub answers: Answers,
    /// The programs that provide the values of secrets which are not stored.
    pub secret_drivers: Arc<SecretDrivers>,
    /// Contains the events that nodes have reported.
    pub events: EventLog,
    /// Time and random numbers.
    pub system: System,
}
