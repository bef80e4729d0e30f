//! Access to the cluster beyond its permanent join tokens for workers and managers: additional join
//! tokens, remote clients, and the managers that have lost access. Also the logins for registries.

use std::collections::BTreeMap;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::deployer::Confinement;
use crate::{ClientId, NodeId, NodeRole, SecretBytes, TaskId, Timestamp};

/// Access rules in the cluster object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Additional join tokens by name.
    pub join_tokens: BTreeMap<String, NamedToken>,
    /// Remote clients. A client certificate is valid only while its client is listed here.
    pub clients: BTreeMap<ClientId, Client>,
    /// Managers that were demoted to workers, with the time of demotion. Manager certificates
    /// issued earlier are no longer accepted.
    pub demoted: BTreeMap<NodeId, Timestamp>,
    /// Credentials for registries, by host and port.
    pub registries: BTreeMap<String, RegistryLogin>,
    /// Time of the last recovery, in which one manager replaced all others after a loss of quorum
    /// or from a backup; zero if there was none. The managers that it replaced are obsolete.
    pub recovered_at: Timestamp,
}

/// Credentials that all nodes use for a registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryLogin {
    /// Username, for listings.
    pub username: String,
    /// The credentials, encrypted with the cluster's key for secrets (`Cluster::content_key`).
    pub credentials: SecretBytes,
    pub updated_at: Timestamp,
}

impl RegistryLogin {
    /// Associated data (AEAD) that binds the encrypted `credentials` to their registry.
    #[must_use]
    pub fn context(registry: &str) -> Vec<u8> {
        format!("registry {registry}").into_bytes()
    }

    /// Associated data (AEAD) that binds credentials to a task, when they are sent to its node.
    #[must_use]
    pub fn task_context(task: TaskId) -> Vec<u8> {
        format!("registry credentials of task {task}").into_bytes()
    }
}

/// A join token with an optional expiry and usage limit.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct NamedToken {
    /// Role that nodes join with.
    pub role: NodeRole,
    /// Text of the token. It contains the digest of the root CA at the time of its creation.
    #[debug(skip)] // Logs must never contain a token.
    pub token: String,
    pub created_at: Timestamp,
    /// `None` means that the token does not expire.
    pub expires_at: Option<Timestamp>,
    /// Maximum number of nodes that can join, at least 1; `None` means unlimited.
    pub uses_max: Option<u64>,
    /// Number of nodes that have joined.
    pub uses: u64,
    /// The node that the joining machine replaces; `None` for a new node.
    pub node: Option<NodeId>,
}

impl NamedToken {
    /// The reason why the token is invalid at `now`, if it is.
    pub fn ended(&self, now: Timestamp) -> Option<&'static str> {
        if self.expires_at.is_some_and(|expires_at| now >= expires_at) {
            Some("expired")
        } else if self.uses_max.is_some_and(|max| self.uses >= max) {
            Some("used up")
        } else {
            None
        }
    }
}

/// A remote client, authenticated by a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Client {
    pub name: String,
    pub role: ClientRole,
    pub created_at: Timestamp,
    /// Expiry time of the certificate.
    pub expires_at: Timestamp,
    /// Set for the role deployer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confinement: Option<Confinement>,
    /// Whether the root CA that has signed its certificate was replaced. This only informs users.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_locked_out: bool,
}

/// Permissions of a remote client.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum ClientRole {
    /// Read access, except to secrets and tokens.
    Reader,
    /// Read and write access.
    Operator,
    /// Deploys and reads the stacks of its [`Confinement`].
    Deployer,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_invalid_after_expiry_or_last_use() {
        let token = |expires: Option<u64>, uses_max, uses| NamedToken {
            role: NodeRole::Worker,
            token: "SWMTKN-1-secret".to_owned(),
            created_at: Timestamp::from_secs(1),
            expires_at: expires.map(Timestamp::from_secs),
            uses_max,
            uses,
            node: None,
        };
        let now = Timestamp::from_secs(100);
        // Arguments of `token`: expiry in seconds, maximum uses, past uses.
        for (token, expected) in [
            (token(None, None, 1000), None),
            (token(Some(101), Some(2), 1), None),
            (token(Some(100), None, 0), Some("expired")),
            (token(Some(99), Some(1), 1), Some("expired")),
            (token(None, Some(2), 2), Some("used up")),
            (token(None, Some(0), 0), Some("used up")),
        ] {
            assert_eq!(token.ended(now), expected, "{token:?}");
            assert!(!format!("{token:?}").contains("secret"), "`Debug` must omit the token");
        }
    }
}
