//! Root rotations: batches, nodes that are waited for, and the result.

use identity::RootCa;
use store::{Propose as _, Store, testing::LocalProposer};
use types::id::OsRandom;
use types::node::{NodeDescription, NodeStatus, TlsInfo};

use super::*;

/// Length of the part of a join token before its secret, which has the digest of the root CA.
const SECRET_START: usize = 60;

/// How a rotation treats nodes that are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DownNodes {
    Await,
    Skip,
}

struct World {
    store: Store,
    proposer: LocalProposer,
    old: RootCa,
    new: RootCa,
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
        let old = RootCa::generate(now).unwrap();
        let new = RootCa::generate(now).unwrap();
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let cluster = Cluster {
            root_ca: RootCaState {
                cert_pem: pem(&old),
                key_pem: old.key_pem().to_string(),
                worker_token: token(&old),
                manager_token: token(&old),
                rotation: Some(RootRotation {
                    cert_pem: pem(&new),
                    key_pem: new.key_pem().to_string(),
                    cross_signed_pem: old.cross_sign(&pem(&new), now).unwrap(),
                    skip_unreachable: down_nodes == DownNodes::Skip,
                    started_at: now,
                }),
                lineage: vec![],
            },
            ..types::testing::cluster()
        };
        let mut world = Self { store, proposer, old, new, rotator: RootRotator::default(), now };
        world.write(vec![Action::Create(cluster.into())]).await;
        for number in 0..nodes {
            let node = Node {
                description: Some(NodeDescription {
                    tls: Some(tls_of(&world.old)),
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
            node.description.as_mut().unwrap().tls = Some(tls_of(&self.new));
            self.write(vec![Action::Update(node.into())]).await;
        }
    }

    async fn set_state(&mut self, number: u128, state: NodeState) {
        let mut node = Node::clone(self.store.state().node(NodeId::from_number(number)).unwrap());
        node.status.state = state;
        self.write(vec![Action::Update(node.into())]).await;
    }

    fn root(&self) -> RootCaState {
        self.store.state().cluster().unwrap().root_ca.clone()
    }
}

#[tokio::test]
async fn nodes_renew_in_batches_of_thirty_until_rotation_completes() {
    let mut world = World::new(70, DownNodes::Await).await;
    let before = world.root();
    assert_eq!(world.step().await, BATCH_MAX);
    assert_eq!(world.step().await, 0, "the batch is full");
    world.renew(10).await;
    assert_eq!(world.step().await, 10);
    world.renew(70).await;
    assert_eq!(world.step().await, 30, "the rest of the 70 nodes");
    assert!(world.root().rotation.is_some());
    world.renew(70).await;
    assert_eq!(world.step().await, 0);
    let after = world.root();
    assert_eq!(after.rotation, None);
    assert_eq!(after.cert_pem, pem(&world.new));
    assert_eq!(after.bundle_pem(), pem(&world.new));
    assert_eq!(after.lineage.len(), 1);
    for (old, new) in [
        (before.worker_token, after.worker_token.clone()),
        (before.manager_token, after.manager_token.clone()),
    ] {
        assert_ne!(old[..SECRET_START], new[..SECRET_START], "the digest is the new root's");
        assert_eq!(old[SECRET_START..], new[SECRET_START..], "the secret stays");
    }
    // Nodes that only trust the old root CA accept the new one.
    let offered = RootBundle::from_pem(after.cert_pem.clone()).unwrap();
    let previous = world.old.bundle().clone();
    previous.follow(&after.lineage, offered.clone(), world.now).unwrap();
    let stranger = RootCa::generate(world.now).unwrap();
    stranger.bundle().follow(&after.lineage, offered, world.now).unwrap_err();
}

#[tokio::test]
async fn unresponsive_node_delays_others_only_temporarily() {
    let mut world = World::new(40, DownNodes::Await).await;
    assert_eq!(world.step().await, BATCH_MAX);
    world.now = world.now.plus(RENEWAL_TIMEOUT);
    assert_eq!(world.step().await, 10, "the rest of the 40 nodes");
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
        world.set_state(2, state).await;
        let notified = world.step().await;
        assert_eq!(notified, if state == NodeState::Ready { 3 } else { 2 });
        // All nodes except the second renew: its notification, if any, is withdrawn first.
        let second = NodeId::from_number(2);
        let mut node = Node::clone(world.store.state().node(second).unwrap());
        node.certificate.renew_now = false;
        world.write(vec![Action::Update(node.into())]).await;
        world.renew(3).await;
        world.step().await;
        assert_eq!(world.root().rotation.is_none(), completes, "{down_nodes:?} {state}");
    }
}
