//! Requests to the networking thread.

use std::collections::BTreeSet;

use tokio::sync::oneshot;
use types::{Network, NetworkId, TaskId};

use crate::Error;
use crate::network::AttachmentChange;
use crate::request::NetworkRequest;
use crate::sandbox::Sandbox;
use crate::verify_result::VerifyResult;

pub(crate) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A call of a method of [`crate::NetworkHandle`], which documents the arguments and the reply.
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
    // The caller may have dropped the receiver.
    let _ = reply.send(result);
}
