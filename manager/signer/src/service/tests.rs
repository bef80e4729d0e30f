//! Joining in both roles, renewals and rejected requests.

use identity::{JoinToken, PrivateKey, RootCa};
use store::testing::LocalProposer;
use types::cluster::RootCaState;
use types::node::{ManagerStatus, NodeState};
use types::{Cluster, ClusterId, Node, Timestamp};

use super::*;

mod lagging;

const CALLER_IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

struct Fixture {
    signer: Signer,
    worker_token: String,
    manager_token: String,
}

async fn new_fixture() -> Fixture {
    let root = RootCa::generate(Timestamp::now()).unwrap();
    let token = || JoinToken::generate(root.bundle()).unwrap().reveal().to_string();
    let worker_token = token();
    let manager_token = token();
    let cluster = Cluster {
        id: ClusterId::from_number(7),
        root_ca: RootCaState {
            cert_pem: String::from_utf8(root.bundle().pem().to_vec()).unwrap(),
            key_pem: root.key_pem().to_string(),
            worker_token: worker_token.clone(),
            manager_token: manager_token.clone(),
            ..RootCaState::default()
        },
        ..types::testing::cluster()
    };
    let store = Store::new();
    let proposer = LocalProposer::new(store.clone());
    proposer.propose(vec![Action::Create(cluster.into())]).await.unwrap();
    let signer = Signer::new(Options {
        store,
        proposer: Arc::new(proposer),
        tls: Tls::new(None).unwrap(),
        validity_min: identity::NODE_VALIDITY_MIN,
        port_prober: None,
        system: types::System::host(),
    });
    Fixture { signer, worker_token, manager_token }
}

impl Fixture {
    async fn propose(&self, actions: Vec<Action>) {
        self.signer.proposer.propose(actions).await.unwrap();
    }

    fn cluster(&self) -> Cluster {
        Cluster::clone(self.signer.store.state().cluster().unwrap())
    }

    async fn join(&self) -> Issued {
        let request = request(&self.worker_token);
        self.signer.join(&request, CALLER_IP).await.unwrap()
    }

    async fn renew(&self, issued: &Issued) -> Result<Issued, tonic::Status> {
        let old_key = None;
        self.signer.renew(&peer(issued), old_key, &new_csr()).await
    }
}

fn new_csr() -> String {
    PrivateKey::generate().unwrap().csr_pem().unwrap()
}

fn request(token: &str) -> IssueNodeCertificateRequest {
    IssueNodeCertificateRequest {
        csr_pem: new_csr(),
        token: token.to_owned(),
        availability: proto::objects::Availability::Pause.into(),
        port_probe: None,
    }
}

fn peer(issued: &Issued) -> identity::NodeIdentity {
    identity::NodeIdentity {
        node_id: issued.subject.node_id,
        role: issued.subject.role,
        cluster_id: issued.subject.cluster_id,
        cert_not_before: Timestamp::default(),
        cert_not_after: Timestamp(u64::MAX),
    }
}

#[tokio::test]
async fn token_determines_the_role() {
    let fixture = new_fixture().await;
    for (token, role) in
        [(&fixture.worker_token, NodeRole::Worker), (&fixture.manager_token, NodeRole::Manager)]
    {
        let issued = fixture.signer.join(&request(token), CALLER_IP).await.unwrap();
        let state = fixture.signer.store.state();
        let node = state.node(issued.subject.node_id).expect("the node is stored");
        assert_eq!((node.role, node.spec.role), (role, role));
        assert_eq!(node.spec.availability, Availability::Pause);
    }
}

#[tokio::test]
async fn invalid_tokens_are_rejected_with_reason() {
    let fixture = new_fixture().await;
    let (public_part, secret) = fixture.worker_token.rsplit_once('-').unwrap();
    let wrong_secret = format!("{public_part}-{}", "0".repeat(secret.len()));
    let truncated = &fixture.worker_token[..fixture.worker_token.len() - 5];
    for token in ["nonsense", truncated, &wrong_secret] {
        let refused = fixture.signer.join(&request(token), CALLER_IP).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument, "{token}");
        assert!(refused.message().contains("valid join token"), "{refused}");
    }
    assert_eq!(fixture.signer.store.state().nodes().count(), 0);
}

#[tokio::test]
async fn invalid_certificate_requests_are_rejected() {
    let fixture = new_fixture().await;
    let request =
        IssueNodeCertificateRequest { csr_pem: "x".into(), ..request(&fixture.worker_token) };
    let refused = fixture.signer.join(&request, CALLER_IP).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    assert_eq!(fixture.signer.store.state().nodes().count(), 0);
}

#[tokio::test]
async fn renewal_uses_the_desired_role() {
    let fixture = new_fixture().await;
    let issued = fixture.join().await;
    let change = |edit: fn(&mut Node)| {
        let state = fixture.signer.store.state();
        let mut node = Node::clone(state.node(issued.subject.node_id).unwrap());
        edit(&mut node);
        fixture.signer.proposer.propose(vec![Action::Update(node.into())])
    };
    let renewed = fixture.renew(&issued).await.unwrap();
    assert_eq!(renewed.subject.role, NodeRole::Worker);

    change(|node| node.spec.role = NodeRole::Manager).await.unwrap();
    let promoted = fixture.renew(&issued).await.unwrap();
    assert_eq!(promoted.subject.role, NodeRole::Manager);

    // A demoted manager gets no certificate until it has left the Raft group.
    change(|node| {
        node.spec.role = NodeRole::Worker;
        node.manager_status = Some(ManagerStatus::default());
    })
    .await
    .unwrap();
    let refused = fixture.renew(&promoted).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);

    change(|node| node.manager_status = None).await.unwrap();
    let demoted = fixture.renew(&promoted).await.unwrap();
    assert_eq!(demoted.subject.role, NodeRole::Worker);
    let state = fixture.signer.store.state();
    assert_eq!(state.node(issued.subject.node_id).unwrap().role, NodeRole::Worker);
}

#[tokio::test]
async fn removed_node_gets_no_certificate() {
    let fixture = new_fixture().await;
    let issued = fixture.join().await;
    let id = issued.subject.node_id;
    fixture.propose(removal(&fixture, id)).await;
    let refused = fixture.renew(&issued).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);
    assert!(proves_removal(&refused, id));
    assert!(!proves_removal(&refused, NodeId::from_number(1)));
}

/// Removes a node as the control API does.
fn removal(fixture: &Fixture, id: NodeId) -> Vec<Action> {
    let mut cluster = fixture.cluster();
    cluster.revoked.insert(id, Timestamp(u64::MAX));
    let remove = Action::Remove { id: store::ObjectId::Node(id), version: None };
    vec![Action::Update(cluster.into()), remove]
}

/// The limits of a token. The default has none.
#[derive(Default)]
struct Limits {
    expires_at: Option<Timestamp>,
    uses_max: Option<u64>,
    /// The node that the joining machine replaces.
    node: Option<NodeId>,
}

/// Stores a worker token named `batch`, and returns its text.
async fn add_token(fixture: &Fixture, limits: Limits) -> String {
    let Limits { expires_at, uses_max, node } = limits;
    let mut cluster = fixture.cluster();
    let bundle = identity::RootBundle::from_pem(cluster.root_ca.cert_pem.clone()).unwrap();
    let token = JoinToken::generate(&bundle).unwrap().reveal().to_string();
    let named = types::access::NamedToken {
        role: NodeRole::Worker,
        token: token.clone(),
        created_at: Timestamp::default(),
        expires_at,
        uses_max,
        uses: 0,
        node,
    };
    cluster.access.join_tokens.insert("batch".to_owned(), named);
    fixture.propose(vec![Action::Update(cluster.into())]).await;
    token
}

#[tokio::test]
async fn token_use_limit_holds_for_concurrent_joins() {
    let fixture = new_fixture().await;
    let token = add_token(&fixture, Limits { uses_max: Some(3), ..Limits::default() }).await;
    let mut joins = tokio::task::JoinSet::new();
    for number in 0..8u8 {
        let signer = fixture.signer.clone();
        let request = request(&token);
        joins.spawn(async move { signer.join(&request, [10, 0, 0, number].into()).await });
    }
    let joined = joins.join_all().await;
    let refused: Vec<_> = joined.iter().filter_map(|result| result.as_ref().err()).collect();
    assert_eq!(joined.len() - refused.len(), 3);
    for status in refused {
        assert!(status.message().contains("token batch is used up"), "{status}");
    }
    assert_eq!(fixture.signer.store.state().nodes().count(), 3);
}

#[tokio::test]
async fn machine_replaces_a_lost_node_once() {
    let fixture = new_fixture().await;
    let lost = fixture.join().await;
    let id = lost.subject.node_id;
    let set_state = async |state: NodeState| {
        let mut node = Node::clone(fixture.signer.store.state().node(id).unwrap());
        node.spec.labels = [("disk".to_owned(), "ssd".to_owned())].into();
        node.spec.availability = Availability::Pause;
        node.status.state = state;
        fixture.propose(vec![Action::Update(node.into())]).await;
    };
    let limits = Limits { expires_at: None, uses_max: Some(1), node: Some(id) };
    let token = add_token(&fixture, limits).await;
    set_state(NodeState::Ready).await;
    let refused = fixture.signer.join(&request(&token), CALLER_IP).await.unwrap_err();
    assert!(refused.message().contains("still in use"), "{refused}");
    assert!(is_in_use(&refused), "{refused:?}");

    set_state(NodeState::Down).await;
    let joining = request(&token);
    let joined = fixture.signer.join(&joining, CALLER_IP).await.unwrap();
    assert_eq!(joined.subject, lost.subject);
    let state = fixture.signer.store.state();
    assert_eq!(state.nodes().count(), 1);
    let node = state.node(id).unwrap();
    assert_eq!(node.spec.labels["disk"], "ssd");
    assert_eq!(node.spec.availability, Availability::Pause);
    assert_eq!(
        node.certificate.keys,
        [identity::csr_key_digest(&joining.csr_pem).unwrap()],
        "the key of the lost machine is no longer valid"
    );
    let again = fixture.signer.join(&request(&token), CALLER_IP).await.unwrap_err();
    assert!(again.message().contains("used up"), "{again}");
}

#[tokio::test]
async fn expired_and_revoked_tokens_are_rejected() {
    let fixture = new_fixture().await;
    let expires_at = Some(Timestamp::from_secs(1));
    let token = add_token(&fixture, Limits { expires_at, ..Limits::default() }).await;
    let refused = fixture.signer.join(&request(&token), CALLER_IP).await.unwrap_err();
    assert!(refused.message().contains("is expired"), "{refused}");
    let token = add_token(&fixture, Limits::default()).await;
    fixture.signer.join(&request(&token), CALLER_IP).await.unwrap();
    let mut cluster = fixture.cluster();
    cluster.access.join_tokens.clear();
    fixture.propose(vec![Action::Update(cluster.into())]).await;
    let refused = fixture.signer.join(&request(&token), CALLER_IP).await.unwrap_err();
    assert!(refused.message().contains("was revoked"), "{refused}");
}

#[tokio::test]
async fn manager_certificate_is_newer_than_last_demotion() {
    let fixture = new_fixture().await;
    let joined = fixture.signer.join(&request(&fixture.manager_token), CALLER_IP).await.unwrap();
    let mut cluster = fixture.cluster();
    // The clock of another manager is ahead.
    let demoted_at = Timestamp::now().plus(Duration::from_secs(30));
    cluster.access.demoted.insert(joined.subject.node_id, demoted_at);
    fixture.propose(vec![Action::Update(cluster.into())]).await;
    let key = PrivateKey::generate().unwrap();
    let again = fixture.signer.renew(&peer(&joined), None, &key.csr_pem().unwrap()).await.unwrap();
    let roots = identity::RootBundle::from_pem(again.bundle_pem).unwrap();
    let identity = identity::Identity::new(key, &again.chain_pem, roots).unwrap();
    // The validity of a certificate begins shortly before it is issued.
    let issued_at = identity.not_before().plus(identity::BACKDATE);
    assert!(issued_at > demoted_at);
}

#[tokio::test]
async fn certificate_is_reissued_for_known_keys_only() {
    let fixture = new_fixture().await;
    let first_key = PrivateKey::generate().unwrap();
    let second_key = PrivateKey::generate().unwrap();
    let mut joining = request(&fixture.worker_token);
    joining.csr_pem = first_key.csr_pem().unwrap();
    let joined = fixture.signer.join(&joining, CALLER_IP).await.unwrap();
    let id = joined.subject.node_id;
    let csr = |key: &PrivateKey| key.csr_pem().unwrap();
    let first_digest = identity::csr_key_digest(&csr(&first_key)).unwrap();

    let reissued = fixture.signer.reissue(id, &csr(&first_key), Basis::Committed).await.unwrap();
    assert_eq!(reissued.subject, joined.subject);
    assert_eq!(identity::chain_key_digest(&reissued.chain_pem).unwrap(), first_digest);
    let refused = fixture.signer.reissue(id, &new_csr(), Basis::Committed).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    assert!(refused.message().contains("a different key"), "{refused}");

    // The response to a renewal can be lost, so both keys are valid until the next one.
    let renew = async |old, new: &PrivateKey| {
        fixture.signer.renew(&peer(&joined), Some(old), &csr(new)).await.unwrap();
    };
    renew(first_digest, &second_key).await;
    fixture.signer.reissue(id, &csr(&first_key), Basis::Committed).await.unwrap();
    fixture.signer.reissue(id, &csr(&second_key), Basis::Committed).await.unwrap();
    let third_key = PrivateKey::generate().unwrap();
    renew(identity::csr_key_digest(&csr(&second_key)).unwrap(), &third_key).await;
    let refused = fixture.signer.reissue(id, &csr(&first_key), Basis::Committed).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);

    fixture.propose(removal(&fixture, id)).await;
    let refused = fixture.signer.reissue(id, &csr(&third_key), Basis::Committed).await;
    assert!(proves_removal(&refused.unwrap_err(), id));
}
