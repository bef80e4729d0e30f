//! Errors of this crate.

use std::io;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed kernel operation, or an invalid input.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("failed to open a netfilter socket")]
    Open { source: io::Error },
    /// The descriptor is not a network namespace, or entering it is not permitted.
    #[error("failed to enter the network namespace")]
    EnterNamespace { source: io::Error },
    #[error("failed to send {bytes} bytes to netfilter")]
    Send {
        /// Length of the request.
        bytes: usize,
        source: io::Error,
    },
    #[error("failed to receive from netfilter")]
    Receive { source: io::Error },
    /// When a connection to an ended task is deleted, TCP packets (*probes*) make its other end
    /// notice. The sockets for them could not be opened.
    #[error("failed to send probes to clients of deleted connections")]
    Probe { source: io::Error },
    /// The kernel rejected a request or a transaction. Nothing of it was applied.
    #[error("netfilter rejected a change, {step}{}", in_parentheses(.explanation))]
    Rejected {
        /// The rejected request or change, for example `adding chain swarm-balancer/10.0.0.2`.
        step: String,
        /// The kernel's explanation, if it sent one.
        explanation: Option<String>,
        source: io::Error,
    },
    /// The kernel sent an invalid message. `what` names its invalid part.
    #[error("invalid response from netfilter: {what}")]
    Malformed { what: &'static str },
    /// The kernel did not acknowledge the transaction.
    #[error("netfilter did not respond")]
    Unanswered,
    /// The rules changed during each attempt to read them. `what` is the request.
    #[error("{what}: the rules changed {tries} times in the meantime")]
    Unstable { what: &'static str, tries: u32 },
    /// The caller has passed an invalid value. `allowed` describes the valid ones.
    #[error("{field} is {value:?}: {allowed}")]
    Invalid { field: &'static str, value: String, allowed: &'static str },
}

fn in_parentheses(explanation: &Option<String>) -> String {
    explanation.as_ref().map_or_else(String::new, |words| format!(" ({words})"))
}

impl Error {
    /// Whether the object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Rejected { source, .. }
            if source.raw_os_error() == Some(libc::ENOENT))
    }

    /// Whether another program may have changed the rules since the last transaction, in which case
    /// the caller reads them from the kernel and tries again.
    pub(crate) fn is_state_mismatch(&self) -> bool {
        const MISMATCHES: [i32; 4] = [libc::ENOENT, libc::EEXIST, libc::EBUSY, libc::EINVAL];
        matches!(self, Self::Rejected { source, .. }
            if source.raw_os_error().is_some_and(|errno| MISMATCHES.contains(&errno)))
    }
}
