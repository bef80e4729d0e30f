//! Requests to the networking thread, and their results.

use std::collections::BTreeSet;

use tokio::sync::oneshot;
use types::{Network, NetworkId, TaskId};

use crate::Error;
use crate::request::NetworkRequest;
use crate::sandbox::Sandbox;
use crate::verify_result::VerifyResult;

/// Result of changing a task's networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttachmentChange {
    /// [`crate::NetworkHandle::reserve`] has not been called for the task.
    Unknown,
    Same,
    /// The networks were changed, and this is the new configuration.
    Changed(Sandbox),
}

/// The sender of the result of a command.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A call of the method of [`crate::NetworkHandle`] with the same name. `task` can also be the ID
/// of a local container. `Adjust` changes its networks. `Retain` releases all tasks except `known`,
/// and returns the running ones with their PIDs. `Flush` waits until all rules are up to date.
/// `Verify` repairs the kernel state and reports on it; `ReconcileNow` only starts a repair.
#[derive(Debug)]
pub(crate) enum Command {
    Reserve { task: TaskId, request: NetworkRequest, reply: Reply<Sandbox> },
    Attach { task: TaskId, pid: u32, reply: Reply<()> },
    Adjust { task: TaskId, request: NetworkRequest, reply: Reply<AttachmentChange> },
    Release { task: TaskId, reply: Reply<()> },
    Retain { known: BTreeSet<TaskId>, reply: Reply<Vec<(Sandbox, u32)>> },
    CreateNetwork { network: Network, reply: Reply<()> },
    RemoveNetwork { id: NetworkId, reply: Reply<()> },
    Verify { reply: Reply<VerifyResult> },
    Flush { reply: Reply<()> },
    ReconcileNow { reply: Reply<()> },
}

pub(crate) fn respond<T>(reply: Reply<T>, result: Result<T, Error>) {
    // The receiver is gone if the call was cancelled.
    let _ = reply.send(result);
}
