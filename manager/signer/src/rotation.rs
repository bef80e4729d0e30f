//! Root rotation: asks nodes to renew their certificates in batches, and removes the old root CA
//! when no node needs it.
//!
//! During a rotation, nodes trust both roots, and the signer issues certificates from the new one,
//! which the old one has cross-signed.
//!
//! ```text
//! leader   sets `renew_now` for up to 30 ready nodes with a certificate of the old root
//! node     renews its certificate, and reports the new issuer in its description
//! leader   continues with further nodes; a slow node no longer counts after 10 s
//! leader   drops the old root when all nodes report the new one (the user can skip down nodes)
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use identity::{Issuer, JoinToken, LINEAGE_MAX, RootBundle};
use store::{Action, Change, Object, Plan, PlanContext, Planner, State};
use types::cluster::RootRotation;
use types::node::NodeState;
use types::{Cluster, Node, NodeId, Timestamp};

/// Maximum number of nodes that renew at the same time, as in SwarmKit.
pub const BATCH_MAX: usize = 30;
/// Time after which a notified node without a new certificate no longer counts toward the batch.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Leader loop for root rotations.
#[derive(Debug, Default)]
pub struct RootRotator {
    /// The time at which this leader has set `renew_now` for each node.
    notified: BTreeMap<NodeId, Timestamp>,
    /// The PEM of the new root and its parsed form, so that it is only parsed once.
    cached_issuer: Option<(String, Issuer)>,
}

impl Planner for RootRotator {
    fn observe(&mut self, change: &Change) {
        // Notifications belong to one rotation.
        if let (Some(Object::Cluster(old)), Some(Object::Cluster(new))) = (&change.old, &change.new)
            && old.root_ca.rotation != new.root_ca.rotation
        {
            self.notified.clear();
        }
    }

    fn resync(&mut self, _: &State) {
        self.notified.clear();
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(cluster) = context.state.cluster() else { return plan };
        let Some(rotation) = &cluster.root_ca.rotation else { return plan };
        let Some(issuer) = self.issuer(rotation) else { return plan };
        let on_old_root: Vec<_> =
            context.state.nodes().filter(|node| !is_issued_by(node, &issuer)).collect();
        if on_old_root.iter().all(|node| rotation.skip_unreachable && is_down(node)) {
            match with_new_root(cluster, rotation) {
                Ok(cluster) => {
                    tracing::info!("root CA rotation complete");
                    plan.transactions.push(vec![Action::Update(cluster.into())]);
                }
                Err(error) => tracing::error!(%error, "root CA rotation failed"),
            }
            return plan;
        }
        self.notify_batch(on_old_root, context.now, &mut plan);
        plan
    }
}

impl RootRotator {
    /// Notifies as many ready nodes as fit into the batch beside those that are still renewing.
    fn notify_batch(&mut self, mut nodes: Vec<&Arc<Node>>, now: Timestamp, plan: &mut Plan) {
        nodes.retain(|node| node.status.state == NodeState::Ready);
        let renewing_since = |node: &Node| {
            self.notified.get(&node.id).copied().filter(|time| now.since(*time) < RENEWAL_TIMEOUT)
        };
        let renewal_starts: Vec<_> = nodes.iter().filter_map(|node| renewing_since(node)).collect();
        // A node with `renew_now` was already notified, maybe by a previous leader or long ago.
        nodes.retain(|node| renewing_since(node).is_none() && !node.certificate.renew_now);
        nodes.truncate(BATCH_MAX.saturating_sub(renewal_starts.len()));
        // The commit of a notification causes the next plan. Otherwise a timeout must cause it.
        if nodes.is_empty()
            && let Some(oldest) = renewal_starts.iter().min()
        {
            plan.wake_at_latest(oldest.plus(RENEWAL_TIMEOUT));
        }
        let mut actions = vec![];
        for node in nodes {
            self.notified.insert(node.id, now);
            let mut updated = Node::clone(node);
            updated.certificate.renew_now = true;
            actions.push(Action::Update(updated.into()));
        }
        plan.add_independent(actions);
    }

    fn issuer(&mut self, rotation: &RootRotation) -> Option<Issuer> {
        match &self.cached_issuer {
            Some((pem, issuer)) if *pem == rotation.cert_pem => Some(issuer.clone()),
            Some(_) | None => match Issuer::of_root(&rotation.cert_pem) {
                Ok(issuer) => {
                    self.cached_issuer = Some((rotation.cert_pem.clone(), issuer.clone()));
                    Some(issuer)
                }
                Err(error) => {
                    tracing::error!(%error, "failed to parse new root CA certificate");
                    None
                }
            },
        }
    }
}

/// Whether the node reports a certificate issued by this root CA.
fn is_issued_by(node: &Node, issuer: &Issuer) -> bool {
    let tls = node.description.as_ref().and_then(|description| description.tls.as_ref());
    tls.is_some_and(|tls| {
        tls.cert_issuer_subject == issuer.subject && tls.cert_issuer_public_key == issuer.public_key
    })
}

/// Whether the node is down. One in an unknown state is not: it has yet to connect to a new leader.
fn is_down(node: &Node) -> bool {
    matches!(node.status.state, NodeState::Down | NodeState::Disconnected)
}

/// Returns the cluster with the new root CA only. The join tokens get its digest. Its cross-signed
/// certificate joins those of earlier rotations (`lineage`), through which nodes that only trust an
/// old root accept it.
fn with_new_root(cluster: &Cluster, rotation: &RootRotation) -> Result<Cluster, identity::Error> {
    let mut cluster = cluster.clone();
    let bundle = RootBundle::from_pem(rotation.cert_pem.clone())?;
    // An invalid token stays unchanged: it is never accepted.
    let set_root_digest = |token: &mut String| {
        if let Ok(parsed) = token.parse::<JoinToken>() {
            *token = parsed.with_bundle(&bundle).reveal().to_string();
        }
    };
    let root = &mut cluster.root_ca;
    set_root_digest(&mut root.worker_token);
    set_root_digest(&mut root.manager_token);
    root.cert_pem.clone_from(&rotation.cert_pem);
    root.key_pem.clone_from(&rotation.key_pem);
    root.rotation = None;
    root.lineage.push(rotation.cross_signed_pem.clone());
    let excess_count = root.lineage.len().saturating_sub(LINEAGE_MAX);
    root.lineage.drain(..excess_count);
    for named in cluster.access.join_tokens.values_mut() {
        set_root_digest(&mut named.token);
    }
    // Clients do not renew their certificates, and the old root CA has signed all of them.
    for client in cluster.access.clients.values_mut() {
        client.is_locked_out = true;
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests;
