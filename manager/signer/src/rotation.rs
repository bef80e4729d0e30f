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
//! leader   makes the new root the only one, when all nodes report it or may be skipped
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use identity::{Issuer, JoinToken, LINEAGE_MAX, RootBundle};
use store::{Action, Change, Object, Plan, PlanContext, Planner, State};
use types::cluster::{RootCaState, RootRotation};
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
        let Some(next) = &cluster.root_ca.rotation else { return plan };
        let Some(issuer) = self.issuer(next) else { return plan };
        let on_old_root: Vec<_> =
            context.state.nodes().filter(|node| !is_issued_by(node, &issuer)).collect();
        if on_old_root.iter().all(|node| next.skip_unreachable && is_down(node)) {
            match with_new_root(cluster, next) {
                Ok(cluster) => {
                    tracing::info!("root CA rotation complete");
                    plan.transactions.push(vec![Action::Update(cluster.into())]);
                }
                Err(error) => tracing::error!(%error, "root CA rotation failed"),
            }
            return plan;
        }
        let is_renewing = |node: &Node| {
            self.notified.get(&node.id).is_some_and(|at| context.now.since(*at) < RENEWAL_TIMEOUT)
        };
        let ready: Vec<_> =
            on_old_root.into_iter().filter(|node| node.status.state == NodeState::Ready).collect();
        let renewing_count = ready.iter().filter(|node| is_renewing(node)).count();
        let mut actions = vec![];
        for node in ready.iter().filter(|node| !is_renewing(node)) {
            // This node was already notified, by a previous leader or too long ago.
            if node.certificate.renew_now {
                continue;
            }
            if renewing_count + actions.len() >= BATCH_MAX {
                break;
            }
            let mut notified = Node::clone(node);
            notified.certificate.renew_now = true;
            actions.push(Action::Update(notified.into()));
        }
        if actions.is_empty() {
            let notified = ready.iter().filter_map(|node| self.notified.get(&node.id));
            if let Some(at) = notified.filter(|at| context.now.since(**at) < RENEWAL_TIMEOUT).min()
            {
                plan.wake_at_latest(at.plus(RENEWAL_TIMEOUT));
            }
        }
        for action in &actions {
            if let Action::Update(Object::Node(node)) = action {
                self.notified.insert(node.id, context.now);
            }
        }
        plan.add_independent(actions);
        plan
    }
}

impl RootRotator {
    fn issuer(&mut self, next: &RootRotation) -> Option<Issuer> {
        match &self.cached_issuer {
            Some((pem, issuer)) if *pem == next.cert_pem => Some(issuer.clone()),
            Some(_) | None => match Issuer::of_root(&next.cert_pem) {
                Ok(issuer) => {
                    self.cached_issuer = Some((next.cert_pem.clone(), issuer.clone()));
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

/// Whether the node is down. A node in an unknown state has not connected to a new leader yet.
fn is_down(node: &Node) -> bool {
    matches!(node.status.state, NodeState::Down | NodeState::Disconnected)
}

/// Returns the cluster with the new root CA only. The join tokens get its digest. Its cross-signed
/// certificate joins those of earlier rotations (`lineage`), through which nodes that only trust an
/// old root accept it.
fn with_new_root(cluster: &Cluster, next: &RootRotation) -> Result<Cluster, identity::Error> {
    let mut cluster = cluster.clone();
    let bundle = RootBundle::from_pem(next.cert_pem.clone())?;
    // An invalid token stays unchanged: it is never accepted.
    let set_root_digest = |token: &mut String| {
        if let Ok(parsed) = token.parse::<JoinToken>() {
            *token = parsed.with_bundle(&bundle).reveal().to_string();
        }
    };
    let root = &mut cluster.root_ca;
    set_root_digest(&mut root.worker_token);
    set_root_digest(&mut root.manager_token);
    let mut lineage = std::mem::take(&mut root.lineage);
    lineage.push(next.cross_signed_pem.clone());
    let forgotten = lineage.len().saturating_sub(LINEAGE_MAX);
    lineage.drain(..forgotten);
    *root = RootCaState {
        cert_pem: next.cert_pem.clone(),
        key_pem: next.key_pem.clone(),
        worker_token: std::mem::take(&mut root.worker_token),
        manager_token: std::mem::take(&mut root.manager_token),
        rotation: None,
        lineage,
    };
    for named in cluster.access.join_tokens.values_mut() {
        set_root_digest(&mut named.token);
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests;
