//! Issues and renews node certificates, also after a restore, and rotates the root CA.
//!
//! Every manager can sign, because it has the complete store including the signing key. The token
//! or the current certificate determines the role and the node; only the public key is taken from
//! the request. A node without a valid certificate authenticates with the key of its last one.
//! Whether another node was removed, demoted or may join is only decided with a quorum, because
//! this manager's own copy of the state can be old. Clients classify the signer's errors with
//! [`has_no_leader`], [`is_in_use`] and [`proves_removal`].

mod authority;
mod bad_tokens;
mod issue;
mod port_probe;
mod rotation;
mod service;
mod token_grant;

pub use issue::{IssueError, Issued, issue_restored};
pub use port_probe::{PortProber, is_port_closed};
pub use rotation::{BATCH_MAX, RootRotator};
pub use service::{Options, Signer, has_no_leader, is_in_use, proves_removal};
