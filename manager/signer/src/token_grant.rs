//! Checks a join token, and returns the rights that it grants. A cluster has one permanent token
//! for each role, and named tokens, which can expire or be limited to a number of uses.

use identity::{JoinToken, RootBundle, TokenError};
use types::{Cluster, NodeId, NodeRole, Timestamp};

use crate::IssueError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TokenGrant {
    /// Role of the joining node.
    pub(crate) role: NodeRole,
    /// Name of the limited token whose use must be counted in the same transaction.
    pub(crate) limited_token: Option<String>,
    /// The node that the joining machine replaces.
    pub(crate) replaced_node: Option<NodeId>,
}

pub(crate) fn token_grant(
    cluster: &Cluster,
    text: &str,
    now: Timestamp,
) -> Result<TokenGrant, IssueError> {
    let token: JoinToken =
        text.parse().map_err(|error: TokenError| IssueError::Token(error.to_string()))?;
    let parse_stored = |text: &str| -> Result<JoinToken, IssueError> {
        text.parse().map_err(|error: TokenError| IssueError::Authority(error.to_string()))
    };
    let bundle = RootBundle::from_pem(cluster.root_ca.cert_pem.clone())
        .map_err(|error| IssueError::Authority(error.to_string()))?;
    // Every token is compared, each in constant time, so the duration does not reveal a match.
    let is_worker = token == parse_stored(&cluster.root_ca.worker_token)?;
    let is_manager = token == parse_stored(&cluster.root_ca.manager_token)?;
    let mut named = None;
    for (name, named_token) in &cluster.access.join_tokens {
        // A stored token may have the digest of an earlier root CA, so it gets the current one.
        if token == parse_stored(&named_token.token)?.with_bundle(&bundle) {
            named = Some((name, named_token));
        }
    }
    let permanent = |role| TokenGrant { role, limited_token: None, replaced_node: None };
    match (is_manager, is_worker, named) {
        (true, _, _) => Ok(permanent(NodeRole::Manager)),
        (false, true, _) => Ok(permanent(NodeRole::Worker)),
        (false, false, Some((name, named_token))) => match named_token.ended(now) {
            None => Ok(TokenGrant {
                role: named_token.role,
                limited_token: named_token.uses_max.map(|_| name.clone()),
                replaced_node: named_token.node,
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
