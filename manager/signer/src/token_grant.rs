//! Rights of a join token: the cluster's permanent tokens and additional ones.

use identity::{JoinToken, RootBundle};
use types::{Cluster, NodeId, NodeRole, Timestamp};

use crate::IssueError;

/// Rights of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TokenGrant {
    /// Role of the joining node.
    pub(crate) role: NodeRole,
    /// Name of the limited token whose use must be counted in the same transaction.
    pub(crate) counted: Option<String>,
    /// The node that the joining machine replaces.
    pub(crate) replaced: Option<NodeId>,
}

/// Returns the rights of a token at `now`.
pub(crate) fn token_grant(
    cluster: &Cluster,
    text: &str,
    now: Timestamp,
) -> Result<TokenGrant, IssueError> {
    let token: JoinToken =
        text.parse().map_err(|e: identity::TokenError| IssueError::Token(e.to_string()))?;
    let stored = |text: &str| -> Result<JoinToken, IssueError> {
        text.parse().map_err(|e: identity::TokenError| IssueError::Authority(e.to_string()))
    };
    let bundle = RootBundle::from_pem(cluster.root_ca.cert_pem.clone())
        .map_err(|error| IssueError::Authority(error.to_string()))?;
    // Constant-time comparison with every token.
    let is_worker = token == stored(&cluster.root_ca.worker_token)?;
    let is_manager = token == stored(&cluster.root_ca.manager_token)?;
    let mut named = None;
    for (name, known) in &cluster.access.join_tokens {
        // The stored token contains the digest of the root CA at its creation.
        if token == stored(&known.token)?.with_bundle(&bundle) {
            named = Some((name, known));
        }
    }
    let permanent = |role| TokenGrant { role, counted: None, replaced: None };
    match (is_manager, is_worker, named) {
        (true, _, _) => Ok(permanent(NodeRole::Manager)),
        (false, true, _) => Ok(permanent(NodeRole::Worker)),
        (false, false, Some((name, known))) => match known.ended(now) {
            None => Ok(TokenGrant {
                role: known.role,
                counted: known.uses_max.map(|_| name.clone()),
                replaced: known.node,
            }),
            Some(why) => Err(IssueError::Token(format!("token {name} is {why}"))),
        },
        (false, false, None) => {
            Err(IssueError::Token("this token is invalid or was revoked".to_owned()))
        }
    }
}

/// Returns the cluster with one more use of a limited token.
pub(crate) fn count_use(cluster: &Cluster, name: &str) -> Cluster {
    let mut cluster = cluster.clone();
    if let Some(token) = cluster.access.join_tokens.get_mut(name) {
        token.uses += 1;
    }
    cluster
}
