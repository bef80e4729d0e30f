//! The inputs of the control loops that run while this manager is the Raft leader.

use std::sync::Arc;

use dispatcher::Dispatcher;
use log_broker::LogBroker;
use raft::Raft;
use store::{LoopMonitor, Propose, Store};
use tokio_util::sync::CancellationToken;
use types::System;

use crate::NodeDialer;

/// Everything that the leader loops use. Clones share all state.
#[derive(Clone)]
pub(crate) struct LeaderParts {
    pub(crate) store: Store,
    pub(crate) raft: Raft,
    pub(crate) api: control_api::ControlApi,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) log_broker: LogBroker,
    /// Provides the time and random numbers.
    pub(crate) system: System,
    pub(crate) node_dialer: Arc<dyn NodeDialer>,
    /// Reaches ACME authorities, and resolves the hosts of routes.
    pub(crate) internet: Arc<dyn acme::Internet>,
    /// The progress of each loop, in the order of [`LOOPS`](crate::loops::LOOPS).
    pub(crate) monitors: Arc<[LoopMonitor]>,
}

/// Inputs of one loop during one term as leader.
#[derive(Clone)]
pub(crate) struct LoopContext {
    pub(crate) leader: LeaderParts,
    /// Proposes transactions, which fail after this manager has lost leadership.
    pub(crate) proposer: Arc<dyn Propose>,
    pub(crate) monitor: LoopMonitor,
    /// Canceled when this manager loses leadership.
    pub(crate) term_ended: CancellationToken,
}
