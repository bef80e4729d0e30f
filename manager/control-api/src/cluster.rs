//! The settings of the cluster and its join tokens.

mod dns;
mod encryption;
mod settings;

pub use settings::ClusterUpdate;

use std::sync::Arc;

use identity::{Issuer, JoinToken, RootBundle};
use store::{Action, Object};
use types::cluster::RootRotation;
use types::{Cluster, ClusterId, ClusterSpec, Meta, NodeRole, Timestamp};

use crate::{ControlApi, Error};

/// The cluster without its private keys, and without join tokens if the caller may not see them.
#[derive(Clone, Debug)]
pub struct ClusterView {
    pub id: ClusterId,
    pub meta: Meta,
    /// The feature level of the swarm.
    pub level: u32,
    pub spec: ClusterSpec,
    /// PEM bundle of the trusted root CA certificates.
    pub root_cert_pem: String,
    /// Join token for workers; empty if the caller may not see it.
    pub worker_token: String,
    /// Join token for managers; empty if the caller may not see it.
    pub manager_token: String,
    /// Addresses of the managers. The leader is first.
    pub managers: Vec<String>,
    /// The replacement of the root CA that is in progress, if any.
    pub root_rotation: Option<RootRotationView>,
    /// Digest of the current root CA. A node that trusts this CA reports the same digest.
    pub trust_root_digest: String,
    /// Subject and public key of the current root CA; `None` if its certificate is invalid.
    pub issuer: Option<Issuer>,
    /// Multiplies the timeouts of Raft on slow networks.
    pub timeout_factor: u32,
    /// The reason why the last notification has not arrived; empty if it has.
    pub notify_failure: String,
}

/// A root rotation, without the new private key.
#[derive(Clone, Debug)]
pub struct RootRotationView {
    /// New root CA certificate in PEM format.
    pub cert_pem: String,
    /// Whether the rotation completes without waiting for nodes that are down.
    pub skip_unreachable: bool,
    /// Start of the rotation.
    pub started_at: Timestamp,
    /// Subject and public key of the new root CA, as a node reports them after its renewal.
    pub issuer: Issuer,
    /// Digest of the new root CA. A node that trusts this CA reports the same digest.
    pub trust_root_digest: String,
}

impl RootRotationView {
    fn new(rotation: &RootRotation) -> Result<Self, Error> {
        let issuer = Issuer::of_root(&rotation.cert_pem)
            .map_err(|error| Error::Precondition(format!("invalid new root CA: {error}")))?;
        Ok(Self {
            cert_pem: rotation.cert_pem.clone(),
            skip_unreachable: rotation.skip_unreachable,
            started_at: rotation.started_at,
            issuer,
            trust_root_digest: root_digest(&rotation.cert_pem).unwrap_or_default(),
        })
    }
}

/// Digest of a root CA, as nodes report it. `None` if the certificate is invalid.
fn root_digest(pem: &str) -> Option<String> {
    RootBundle::from_pem(pem).ok().map(|root| root.digest_text())
}

impl ControlApi {
    pub fn cluster(&self) -> Result<ClusterView, Error> {
        let mut cluster = self.stored_cluster()?;
        // The settings name secrets, registries and receivers, which are not those of a deployer.
        if self.deployer.is_some() {
            let shown = Arc::make_mut(&mut cluster);
            shown.spec = ClusterSpec::default();
            shown.notifications.failure.clear();
        }
        let leader = self.membership.leader();
        let mut managers = self.membership.managers();
        // `false` sorts before `true`, so the leader comes first.
        let is_follower = |raft_id| Some(raft_id) != leader;
        managers.sort_by_key(|manager| (is_follower(manager.raft_id), manager.addr.clone()));
        let rotation = cluster.root_ca.rotation.as_ref();
        let root_rotation = rotation.map(RootRotationView::new).transpose()?;
        Ok(ClusterView {
            id: cluster.id,
            meta: cluster.meta,
            level: cluster.feature_level,
            spec: cluster.spec.clone(),
            root_cert_pem: cluster.root_ca.cert_pem.clone(),
            worker_token: self.redact_token(&cluster.root_ca.worker_token),
            manager_token: self.redact_token(&cluster.root_ca.manager_token),
            managers: managers.into_iter().map(|manager| manager.addr).collect(),
            root_rotation,
            // A cluster that has never stored a factor has 0, which means unchanged timeouts.
            timeout_factor: cluster.timeout_factor.max(1),
            notify_failure: cluster.notifications.failure.clone(),
            trust_root_digest: root_digest(&cluster.root_ca.cert_pem).unwrap_or_default(),
            issuer: Issuer::of_root(&cluster.root_ca.cert_pem).ok(),
        })
    }

    /// Replaces the join token of a role, and returns the new one. Existing nodes stay.
    pub async fn rotate_join_token(&self, role: NodeRole) -> Result<String, Error> {
        self.change_cluster(|cluster| {
            let token = new_token(&cluster.root_ca.cert_pem)?;
            match role {
                NodeRole::Worker => cluster.root_ca.worker_token.clone_from(&token),
                NodeRole::Manager => cluster.root_ca.manager_token.clone_from(&token),
            }
            Ok(token)
        })
        .await
    }

    /// Applies `change` to the stored cluster. Retries with the new state if the cluster changes
    /// concurrently.
    pub(crate) async fn change_cluster<T>(
        &self,
        change: impl Fn(&mut Cluster) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.propose_with_retries(move || {
            let mut cluster = Arc::unwrap_or_clone(self.stored_cluster()?);
            let value = change(&mut cluster)?;
            Ok((vec![Action::Update(Object::from(cluster))], value))
        })
        .await
    }

    pub(crate) fn stored_cluster(&self) -> Result<Arc<Cluster>, Error> {
        self.store.state().cluster().cloned().ok_or(Error::NotReady)
    }
}

/// Generates a join token for the cluster with this root CA.
pub(crate) fn new_token(root_pem: &str) -> Result<String, Error> {
    RootBundle::from_pem(root_pem)
        .and_then(|bundle| JoinToken::generate(&bundle))
        .map(|token| token.reveal().to_string())
        .map_err(|error| Error::Token(error.to_string()))
}

#[cfg(test)]
mod tests {
    use crate::testing::Fixture;

    #[tokio::test]
    async fn token_rotation_keeps_other_token_and_root() {
        let fixture = Fixture::with_managers_and_workers(2, 0).await;
        let before = fixture.api.cluster().unwrap();
        assert_eq!(before.managers, ["10.0.0.1:2377", "10.0.0.2:2377"], "the leader comes first");
        let token = fixture.api.rotate_join_token(types::NodeRole::Worker).await.unwrap();
        let after = fixture.api.cluster().unwrap();
        assert_eq!(after.worker_token, token);
        assert_ne!(after.worker_token, before.worker_token);
        assert_eq!(after.manager_token, before.manager_token);
        // A token ends with its secret, and the part before contains the digest of the root CA.
        let root = |token: &str| token[..token.rfind('-').unwrap()].to_owned();
        assert_eq!(root(&after.worker_token), root(&before.worker_token));
    }
}
