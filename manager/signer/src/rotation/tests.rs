//! Root rotations: batches, nodes that are waited for, and the result.

use identity::RootCa;
use store::{Propose as _, Store, testing::LocalProposer};
use types::cluster::RootCaState;
use types::id::OsRandom;
use types::node::{NodeDescription, NodeStatus, TlsInfo};

use super::*;

/// How a rotation treats nodes that are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DownNodes {
    Await,
    Skip,
}

struct World {
    store: Store,
    proposer: LocalProposer,
    old_root: RootCa,
    new_root: RootCa,
    rotator: RootRotator,
    now: Timestamp,
}

fn pem(root: &RootCa) -> String {
    String::from_utf8(root.bundle().pem().to_vec()).unwrap()
}

fn tls_of(root: &RootCa) -> TlsInfo {
    let issuer = Issuer::of_root(&pem(root)).unwrap();
    TlsInfo {
        trust_root_digest: root.bundle().digest_text(),
        cert_issuer_subject: issuer.subject,
        cert_issuer_public_key: issuer.public_key,
    }
}

fn token(root: &RootCa) -> String {
    let token = JoinToken::generate(root.bundle()).unwrap();
    token.reveal().to_string()
}

impl World {
    async fn new(nodes: usize, down_nodes: DownNodes) -> Self {
        let now = Timestamp::now();
        let old_root = RootCa::generate(now).unwrap();
        let new_root = RootCa::generate(now).unwrap();
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let cluster = Cluster {
            root_ca: RootCaState {
                cert_pem: pem(&old_root),
                key_pem: old_root.key_pem().to_string(),
                worker_token: token(&old_root),
                manager_token: token(&old_root),
                rotation: Some(RootRotation {
                    cert_pem: pem(&new_root),
                    key_pem: new_root.key_pem().to_string(),
                    cross_signed_pem: old_root.cross_sign(&pem(&new_root), now).unwrap(),
                    skip_unreachable: down_nodes == DownNodes::Skip,
                    started_at: now,
                }),
                lineage: vec![],
            },
            ..types::testing::cluster()
        };
        let mut world =
            Self { store, proposer, old_root, new_root, rotator: RootRotator::default(), now };
        world.write(vec![Action::Create(cluster.into())]).await;
        for number in 0..nodes {
            let node = Node {
                description: Some(NodeDescription {
                    tls: Some(tls_of(&world.old_root)),
                    ..NodeDescription::default()
                }),
                status: NodeStatus { state: NodeState::Ready, ..NodeStatus::default() },
                ..Node::new(NodeId::from_number(number as u128 + 1))
            };
            world.write(vec![Action::Create(node.into())]).await;
        }
        world
    }

    async fn write(&mut self, actions: Vec<Action>) {
        self.proposer.propose(actions).await.unwrap();
    }

    /// Applies one plan. Returns the number of notified nodes.
    async fn step(&mut self) -> usize {
        let state = self.store.state();
        let plan = self.rotator.plan(&mut PlanContext {
            state: &state,
            now: self.now,
            ids: &mut OsRandom,
        });
        let mut notified = 0;
        let is_notification = |action: &&Action| matches!(action, Action::Update(Object::Node(_)));
        for actions in plan.transactions {
            notified += actions.iter().filter(is_notification).count();
            self.write(actions).await;
        }
        notified
    }

    /// Renews the certificates of up to `count` notified nodes.
    async fn renew(&mut self, count: usize) {
        let state = self.store.state();
        for node in state.nodes().filter(|node| node.certificate.renew_now).take(count) {
            let mut node = Node::clone(node);
            node.certificate.renew_now = false;
            node.description.as_mut().unwrap().tls = Some(tls_of(&self.new_root));
            self.write(vec![Action::Update(node.into())]).await;
        }
    }

    async fn edit_node(&mut self, number: u128, edit: impl FnOnce(&mut Node)) {
        let mut node = Node::clone(self.store.state().node(NodeId::from_number(number)).unwrap());
        edit(&mut node);
        self.write(vec![Action::Update(node.into())]).await;
    }

    fn stored_root_ca(&self) -> RootCaState {
        self.store.state().cluster().unwrap().root_ca.clone()
    }
}

#[tokio::test]
async fn nodes_renew_in_batches_of_thirty_until_rotation_completes() {
    let mut world = World::new(2 * BATCH_MAX + 10, DownNodes::Await).await;
    let before = world.stored_root_ca();
    assert_eq!(world.step().await, BATCH_MAX);
    assert_eq!(world.step().await, 0, "the batch is full");
    world.renew(10).await;
    assert_eq!(world.step().await, 10);
    world.renew(BATCH_MAX).await;
    assert_eq!(world.step().await, BATCH_MAX, "the remaining nodes");
    assert!(world.stored_root_ca().rotation.is_some());
    world.renew(BATCH_MAX).await;
    assert_eq!(world.step().await, 0);
    let after = world.stored_root_ca();
    assert_eq!(after.rotation, None);
    assert_eq!(after.cert_pem, pem(&world.new_root));
    assert_eq!(after.bundle_pem(), pem(&world.new_root));
    assert_eq!(after.lineage.len(), 1);
    // A join token ends with the digest of the root CA, a hyphen, and its secret.
    for (old_token, new_token) in
        [(&before.worker_token, &after.worker_token), (&before.manager_token, &after.manager_token)]
    {
        let (old_digest, old_secret) = old_token.rsplit_once('-').unwrap();
        let (new_digest, new_secret) = new_token.rsplit_once('-').unwrap();
        assert_ne!(old_digest, new_digest, "the digest is the new root's");
        assert_eq!(old_secret, new_secret, "the secret stays");
    }
    // The cross-signed certificates in `lineage` lead from the old root CA to the new one.
    let offered = RootBundle::from_pem(after.cert_pem.clone()).unwrap();
    let previous = world.old_root.bundle().clone();
    previous.follow(&after.lineage, offered.clone(), world.now).unwrap();
    let stranger = RootCa::generate(world.now).unwrap();
    stranger.bundle().follow(&after.lineage, offered, world.now).unwrap_err();
}

#[tokio::test]
async fn unresponsive_node_delays_others_only_temporarily() {
    let mut world = World::new(BATCH_MAX + 10, DownNodes::Await).await;
    assert_eq!(world.step().await, BATCH_MAX);
    world.now = world.now.plus(RENEWAL_TIMEOUT);
    assert_eq!(world.step().await, 10, "the remaining nodes");
}

#[tokio::test]
async fn rotation_waits_for_nodes_that_are_down_unless_skipped() {
    for (down_nodes, state, completes) in [
        (DownNodes::Await, NodeState::Down, false),
        (DownNodes::Skip, NodeState::Down, true),
        (DownNodes::Skip, NodeState::Disconnected, true),
        (DownNodes::Skip, NodeState::Unknown, false),
        (DownNodes::Skip, NodeState::Ready, false),
    ] {
        let mut world = World::new(3, down_nodes).await;
        world.edit_node(2, |node| node.status.state = state).await;
        let notified = world.step().await;
        assert_eq!(notified, if state == NodeState::Ready { 3 } else { 2 }, "only ready nodes");
        // All nodes except the second renew: its notification, if any, is withdrawn first.
        world.edit_node(2, |node| node.certificate.renew_now = false).await;
        world.renew(notified).await;
        world.step().await;
        assert_eq!(world.stored_root_ca().rotation.is_none(), completes, "{down_nodes:?} {state}");
    }
}

#[tokio::test]
async fn new_root_marks_the_clients_as_locked_out() {
    let world = World::new(0, DownNodes::Skip).await;
    let mut cluster = Cluster::clone(world.store.state().cluster().unwrap());
    let client = types::access::Client {
        name: "ci".into(),
        role: types::access::ClientRole::Operator,
        created_at: world.now,
        expires_at: world.now,
        confinement: None,
        is_locked_out: false,
    };
    let id = types::ClientId::from_number(1);
    cluster.access.clients.insert(id, client);
    let rotated = with_new_root(&cluster, cluster.root_ca.rotation.as_ref().unwrap()).unwrap();
    assert!(rotated.access.clients[&id].is_locked_out);
}
