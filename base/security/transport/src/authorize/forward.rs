//! Request forwarding: a manager that is not the leader passes the identity of the original caller
//! to the leader.
//!
//! The metadata contains the caller, followed by its address if it has one:
//!
//! ```text
//! swarm-forwarded-for: node/CLUSTER/ROLE/NODE/NOT_BEFORE/NOT_AFTER 10.0.0.7:40112
//! swarm-forwarded-for: client/CLUSTER/ROLE/CLIENT/NOT_AFTER 10.0.0.8:51000
//! swarm-forwarded-for: local/UID/GID/PID/IS_ALLOWED
//! swarm-forwarded-for: anonymous 10.0.0.9:33000
//! ```
//!
//! The times are the certificate's validity in nanoseconds since 1970. `IS_ALLOWED` is 1 if the
//! user may use the local socket, and otherwise 0.

use std::net::SocketAddr;

use http::HeaderValue;
use identity::{ClientIdentity, NodeIdentity};
use tonic::metadata::{MetadataMap, MetadataValue};
use types::access::ClientRole;
use types::{NodeRole, Timestamp};

use super::{CallerIdentity, Denial, Origin};
use crate::unix::UnixPeer;

/// Metadata key for the original caller. Only managers may set it.
pub const FORWARD_KEY: &str = "swarm-forwarded-for";

/// Adds the original caller to the metadata of a forwarded request.
///
/// Call this for every forwarded request, including anonymous ones. Otherwise the leader authorizes
/// the forwarding manager instead of the caller.
pub fn forward(origin: &Origin, metadata: &mut MetadataMap) {
    let value = MetadataValue::try_from(encode(origin))
        .expect("ids, numbers and addresses are visible ASCII");
    metadata.insert(FORWARD_KEY, value);
}

/// Decodes a forwarded identity. Fails unless `sender`, the other end of the connection, is a
/// manager. The certificate of `sender` must already be checked.
pub(super) fn restore(sender: &Origin, header: &HeaderValue) -> Result<Origin, Denial> {
    let forwarder = match &sender.peer {
        CallerIdentity::Node(node) if node.role == NodeRole::Manager => node,
        CallerIdentity::Node(_)
        | CallerIdentity::Client(_)
        | CallerIdentity::Anonymous
        | CallerIdentity::Local(_) => {
            return Err(Denial::ForwardingNotAllowed { caller: sender.peer.caller() });
        }
    };
    let text = header.to_str().map_err(|_| Denial::ForwardedMalformed)?;
    let (peer, remote_addr) = decode(text).ok_or(Denial::ForwardedMalformed)?;
    Ok(Origin { peer, remote_addr, forwarded_by: Some(forwarder.node_id) })
}

fn encode(origin: &Origin) -> String {
    let caller_text = match &origin.peer {
        CallerIdentity::Anonymous => "anonymous".to_owned(),
        CallerIdentity::Node(node) => format!(
            "node/{}/{}/{}/{}/{}",
            node.cluster_id, node.role, node.node_id, node.cert_not_before.0, node.cert_not_after.0
        ),
        CallerIdentity::Client(client) => format!(
            "client/{}/{}/{}/{}",
            client.cluster_id, client.role, client.client_id, client.cert_not_after.0
        ),
        CallerIdentity::Local(local) => {
            let is_allowed = u8::from(local.is_allowed);
            format!("local/{}/{}/{}/{is_allowed}", local.uid, local.gid, local.pid)
        }
    };
    match origin.remote_addr {
        Some(addr) => format!("{caller_text} {addr}"),
        None => caller_text,
    }
}

fn decode(text: &str) -> Option<(CallerIdentity, Option<SocketAddr>)> {
    match text.split_once(' ') {
        Some((caller_text, addr)) => Some((decode_caller(caller_text)?, Some(addr.parse().ok()?))),
        None => Some((decode_caller(text)?, None)),
    }
}

fn decode_caller(text: &str) -> Option<CallerIdentity> {
    let parts: Vec<_> = text.split('/').collect();
    Some(match parts[..] {
        ["anonymous"] => CallerIdentity::Anonymous,
        ["node", cluster_id, role, node_id, not_before, not_after] => {
            CallerIdentity::Node(NodeIdentity {
                node_id: node_id.parse().ok()?,
                role: decode_role(role, [NodeRole::Worker, NodeRole::Manager])?,
                cluster_id: cluster_id.parse().ok()?,
                cert_not_before: Timestamp(not_before.parse().ok()?),
                cert_not_after: Timestamp(not_after.parse().ok()?),
            })
        }
        ["client", cluster_id, role, client_id, not_after] => {
            CallerIdentity::Client(ClientIdentity {
                client_id: client_id.parse().ok()?,
                role: decode_role(
                    role,
                    [ClientRole::Reader, ClientRole::Operator, ClientRole::Deployer],
                )?,
                cluster_id: cluster_id.parse().ok()?,
                cert_not_after: Timestamp(not_after.parse().ok()?),
            })
        }
        ["local", uid, gid, pid, is_allowed] => CallerIdentity::Local(UnixPeer {
            uid: uid.parse().ok()?,
            gid: gid.parse().ok()?,
            pid: pid.parse().ok()?,
            is_allowed: is_allowed.parse::<u8>().ok()? == 1,
        }),
        _ => return None,
    })
}

fn decode_role<R: ToString>(text: &str, roles: impl IntoIterator<Item = R>) -> Option<R> {
    roles.into_iter().find(|role| role.to_string() == text)
}

#[cfg(test)]
mod tests;
