//! The first objects of a cluster, and how its first manager writes them.

use std::time::Duration;

use identity::{
    Identity, JoinToken, PrivateKey, RootCa, Subject, UnlockKey, chain_key_digest,
    effective_validity,
};
use raft::Raft;
use store::{Action, Propose};
use types::cluster::{ClusterLock, REPLACE_AFTER_DEFAULT, RootCaState};
use types::feature_level::PREVIOUS_LEVEL;
use types::network::{PROXY_ADDRESS_DEFAULT, PROXY_ADDRESS_OPTION};
use types::node::{Availability, ManagerStatus};
use types::{
    Cluster, ClusterId, ClusterSpec, Meta, Network, NetworkId, NetworkSpec, Node, NodeId, NodeRole,
    NodeSpec, System, Timestamp,
};

use crate::state_machine::DecodedSnapshot;
use crate::{Error, Parts, RestoredState};

/// How a manager starts.
pub enum Bootstrap {
    /// With a new cluster and these initial objects.
    Create(Box<(Cluster, Node)>),
    /// By joining the Raft group of the managers at these addresses. A manager that has a Raft log
    /// already knows its group, so the list can be empty.
    Join(Vec<String>),
    /// As the only manager of a cluster that is restored from a backup.
    Restore(Box<RestoredState>),
}

impl Bootstrap {
    /// For `Restore`, writes the new Raft group to storage, and returns `Join` with the snapshot
    /// from which that group starts. Returns the other variants unchanged.
    pub(crate) async fn prepare(
        self,
        parts: &Parts,
    ) -> Result<(Self, Option<DecodedSnapshot>), Error> {
        let Self::Restore(restored) = self else { return Ok((self, None)) };
        let snapshot = restored.create_group(parts.raft.clone(), &parts.advertise_addr).await?;
        Ok((Self::Join(vec![]), Some(snapshot)))
    }
}

/// The first objects of a new cluster, and the identity of its first manager.
pub struct InitialState {
    pub identity: Identity,
    pub cluster: Cluster,
    pub node: Node,
}

impl InitialState {
    /// Creates a cluster with a new root CA, and a manager certificate for at least `validity_min`.
    pub fn generate(
        mut spec: ClusterSpec,
        availability: Availability,
        validity_min: Duration,
        system: &System,
    ) -> Result<Self, identity::Error> {
        // `None` turns early replacement off, so a new cluster must store the default.
        spec.replace_after.get_or_insert(REPLACE_AFTER_DEFAULT);
        let now = system.now();
        let root = RootCa::generate(now)?;
        let bundle = root.bundle().clone();
        let cert_pem = String::from_utf8(bundle.pem().to_vec()).expect("PEM is ASCII");
        let lock = if spec.autolock_managers { initial_lock()? } else { ClusterLock::default() };
        let cluster = Cluster {
            id: ClusterId::generate(&mut system.random()),
            meta: Meta::default(),
            feature_level: PREVIOUS_LEVEL,
            is_settled: true,
            spec,
            root_ca: RootCaState {
                cert_pem,
                key_pem: root.key_pem().to_string(),
                worker_token: JoinToken::generate(&bundle)?.reveal().to_string(),
                manager_token: JoinToken::generate(&bundle)?.reveal().to_string(),
                ..RootCaState::default()
            },
            lock,
            revoked: [].into(),
            // The leader generates the gossip keys, and the first secret creates the content key.
            gossip_keys: vec![],
            gossip_keys_at: Timestamp::default(),
            content_key: types::SecretBytes::default(),
            // 0 means that the Raft timeouts were never extended for a slow network.
            timeout_factor: 0,
            lost_volumes: vec![],
            lost_images: vec![],
            volume_moves: vec![],
            backups: None,
            acme_account: None,
            notifications: types::cluster::Notifications::default(),
            access: types::access::Access::default(),
        };
        let role = NodeRole::Manager;
        let mut node = Node {
            spec: NodeSpec { role, availability, ..NodeSpec::default() },
            role,
            ..Node::new(NodeId::generate(&mut system.random()))
        };
        let key = PrivateKey::generate()?;
        let subject = Subject { cluster_id: cluster.id, role, node_id: node.id };
        let validity = effective_validity(cluster.spec.node_cert_expiry, validity_min);
        let chain = root.issue(&key.csr_pem()?, &subject, validity, now)?;
        // With the digest of its key on record, the node can replace an expired certificate.
        node.certificate.keys = vec![chain_key_digest(&chain)?];
        Ok(Self { identity: Identity::new(key, &chain, bundle)?, cluster, node })
    }
}

/// Creates the unlock key for autolock. The counters start at 1, because 0 means no lock.
fn initial_lock() -> Result<ClusterLock, identity::Error> {
    Ok(ClusterLock {
        unlock_key: UnlockKey::generate()?.reveal().to_string(),
        key_version: 1,
        data_key_epoch: 1,
    })
}

/// Creates the Raft group of a new cluster and writes the initial objects.
pub(crate) async fn create_cluster(
    raft: &Raft,
    proposer: &dyn Propose,
    addr: &str,
    cluster: Cluster,
    mut node: Node,
    system: &System,
) -> Result<(), Error> {
    raft.bootstrap(addr).await?;
    node.manager_status = Some(ManagerStatus { raft_id: raft.member_id(), addr: addr.to_owned() });
    let ingress = ingress_network(cluster.spec.network.encrypt_all, system);
    let objects = [cluster.into(), node.into(), ingress.into()];
    proposer.propose(objects.map(Action::Create).to_vec()).await?;
    Ok(())
}

/// The ingress network for published ports. Users can replace it.
fn ingress_network(encrypted: bool, system: &System) -> Network {
    Network {
        id: NetworkId::generate(&mut system.random()),
        meta: Meta::default(),
        spec: NetworkSpec {
            name: "ingress".to_owned(),
            ingress: true,
            encrypted,
            // Without this, IPv6 clients could not reach ports through the routing mesh.
            ipv6: true,
            // Applications only trust the forwarding headers of proxies with a private address.
            options: [(PROXY_ADDRESS_OPTION.to_owned(), PROXY_ADDRESS_DEFAULT.to_owned())].into(),
            ..NetworkSpec::default()
        },
        subnets: vec![],
    }
}
