//! Joining in both roles, renewals and rejected requests.

use identity::{JoinToken, PrivateKey, RootCa};
use store::testing::LocalProposer;
use types::cluster::RootCaState;
use types::node::{ManagerStatus, NodeState};
use types::{Cluster, ClusterId, Node, Timestamp};

use super::*;

mod lagging;

const FROM: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

struct Fixture {
    signer: Signer,
    worker_token: String,
    manager_token: String,
}

async fn fixture() -> Fixture {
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
        system: types::System::host(),
    });
    Fixture { signer, worker_token, manager_token }
}

impl Fixture {
    async fn join(&self) -> Issued {
        let request = request(&self.worker_token);
        self.signer.join(&request, FROM).await.unwrap()
    }

    async fn renew(&self, issued: &Issued) -> Result<Issued, tonic::Status> {
        let csr_pem = request("").csr_pem;
        self.signer.renew(&peer(issued), None, &csr_pem).await
    }
}

fn request(token: &str) -> IssueNodeCertificateRequest {
    IssueNodeCertificateRequest {
        csr_pem: PrivateKey::generate().unwrap().csr_pem().unwrap(),
        token: token.to_owned(),
        availability: proto::objects::Availability::Pause.into(),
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
    let f = fixture().await;
    for (token, role) in
        [(&f.worker_token, NodeRole::Worker), (&f.manager_token, NodeRole::Manager)]
    {
        let issued = f.signer.join(&request(token), FROM).await.unwrap();
        let state = f.signer.store.state();
        let node = state.node(issued.subject.node_id).expect("the node is stored");
        assert_eq!((node.role, node.spec.role), (role, role));
        assert_eq!(node.spec.availability, Availability::Pause);
    }
}

#[tokio::test]
async fn invalid_tokens_are_rejected_with_reason() {
    let f = fixture().await;
    let wrong_secret = format!("{}{}", &f.worker_token[..60], "0".repeat(25));
    for token in ["nonsense", &f.worker_token[..80], &wrong_secret] {
        let refused = f.signer.join(&request(token), FROM).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument, "{token}");
        assert!(refused.message().contains("valid join token"), "{refused}");
    }
    assert_eq!(f.signer.store.state().nodes().count(), 0);
}

#[tokio::test]
async fn invalid_certificate_requests_are_rejected() {
    let f = fixture().await;
    let request = IssueNodeCertificateRequest { csr_pem: "x".into(), ..request(&f.worker_token) };
    let refused = f.signer.join(&request, FROM).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    assert_eq!(f.signer.store.state().nodes().count(), 0);
}

#[tokio::test]
async fn renewal_uses_the_desired_role() {
    let f = fixture().await;
    let issued = f.join().await;
    let change = |edit: fn(&mut Node)| {
        let state = f.signer.store.state();
        let mut node = Node::clone(state.node(issued.subject.node_id).unwrap());
        edit(&mut node);
        f.signer.proposer.propose(vec![Action::Update(node.into())])
    };
    let renewed = f.renew(&issued).await.unwrap();
    assert_eq!(renewed.subject.role, NodeRole::Worker);

    change(|node| node.spec.role = NodeRole::Manager).await.unwrap();
    let promoted = f.renew(&issued).await.unwrap();
    assert_eq!(promoted.subject.role, NodeRole::Manager);

    change(|node| {
        node.spec.role = NodeRole::Worker;
        node.manager_status = Some(ManagerStatus::default());
    })
    .await
    .unwrap();
    let refused = f.renew(&promoted).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);

    change(|node| node.manager_status = None).await.unwrap();
    let demoted = f.renew(&promoted).await.unwrap();
    assert_eq!(demoted.subject.role, NodeRole::Worker);
    let state = f.signer.store.state();
    assert_eq!(state.node(issued.subject.node_id).unwrap().role, NodeRole::Worker);
}

#[tokio::test]
async fn removed_node_gets_no_certificate() {
    let f = fixture().await;
    let issued = f.join().await;
    let id = issued.subject.node_id;
    f.signer.proposer.propose(removal(&f, id)).await.unwrap();
    let refused = f.renew(&issued).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);
    assert!(proves_removal(&refused, id));
    assert!(!proves_removal(&refused, NodeId::from_number(1)));
}

/// Removes a node as the control API does.
fn removal(f: &Fixture, id: NodeId) -> Vec<Action> {
    let state = f.signer.store.state();
    let mut cluster = Cluster::clone(state.cluster().unwrap());
    cluster.revoked.insert(id, Timestamp(u64::MAX));
    let id = store::ObjectId::Node(id);
    vec![Action::Update(cluster.into()), Action::Remove { id, version: None }]
}

/// Creates a revoked, expired or used token, and a valid one.
async fn with_token(f: &Fixture, expires_at: Option<Timestamp>, uses_max: Option<u64>) -> String {
    with_token_for(f, expires_at, uses_max, None).await
}

/// Like [`with_token`], for a machine that replaces a node.
async fn with_token_for(
    f: &Fixture,
    expires_at: Option<Timestamp>,
    uses_max: Option<u64>,
    node: Option<NodeId>,
) -> String {
    let state = f.signer.store.state();
    let mut cluster = Cluster::clone(state.cluster().unwrap());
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
    let action = Action::Update(cluster.into());
    f.signer.proposer.propose(vec![action]).await.unwrap();
    token
}

#[tokio::test]
async fn token_use_limit_holds_for_concurrent_joins() {
    let f = fixture().await;
    let token = with_token(&f, None, Some(3)).await;
    let mut joins = tokio::task::JoinSet::new();
    for number in 0..8u8 {
        let signer = f.signer.clone();
        let request = request(&token);
        joins.spawn(async move { signer.join(&request, [10, 0, 0, number].into()).await });
    }
    let joined = joins.join_all().await;
    let refused: Vec<_> = joined.iter().filter_map(|result| result.as_ref().err()).collect();
    assert_eq!(joined.len() - refused.len(), 3);
    for status in refused {
        assert!(status.message().contains("token batch is used up"), "{status}");
    }
    assert_eq!(f.signer.store.state().nodes().count(), 3);
}

#[tokio::test]
async fn machine_replaces_a_lost_node_once() {
    let f = fixture().await;
    let lost = f.join().await;
    let id = lost.subject.node_id;
    let set = async |state: NodeState| {
        let mut node = Node::clone(f.signer.store.state().node(id).unwrap());
        node.spec.labels = [("disk".to_owned(), "ssd".to_owned())].into();
        node.spec.availability = Availability::Pause;
        node.status.state = state;
        let action = Action::Update(node.into());
        f.signer.proposer.propose(vec![action]).await.unwrap();
    };
    let token = with_token_for(&f, None, Some(1), Some(id)).await;
    set(NodeState::Ready).await;
    let refused = f.signer.join(&request(&token), FROM).await.unwrap_err();
    assert!(refused.message().contains("still in use"), "{refused}");
    assert!(is_in_use(&refused), "{refused:?}");

    set(NodeState::Down).await;
    let new = PrivateKey::generate().unwrap();
    let joining =
        IssueNodeCertificateRequest { csr_pem: new.csr_pem().unwrap(), ..request(&token) };
    let joined = f.signer.join(&joining, FROM).await.unwrap();
    assert_eq!(joined.subject, lost.subject);
    let state = f.signer.store.state();
    assert_eq!(state.nodes().count(), 1);
    let node = state.node(id).unwrap();
    assert_eq!(node.spec.labels["disk"], "ssd");
    assert_eq!(node.spec.availability, Availability::Pause);
    assert_eq!(
        node.certificate.keys,
        [identity::csr_key_digest(&joining.csr_pem).unwrap()],
        "the key of the lost machine is no longer valid"
    );
    let again = f.signer.join(&request(&token), FROM).await.unwrap_err();
    assert!(again.message().contains("used up"), "{again}");
}

#[tokio::test]
async fn expired_and_revoked_tokens_are_rejected() {
    let f = fixture().await;
    let token = with_token(&f, Some(Timestamp::from_secs(1)), None).await;
    let refused = f.signer.join(&request(&token), FROM).await.unwrap_err();
    assert!(refused.message().contains("is expired"), "{refused}");
    let token = with_token(&f, None, None).await;
    f.signer.join(&request(&token), FROM).await.unwrap();
    let state = f.signer.store.state();
    let mut cluster = Cluster::clone(state.cluster().unwrap());
    cluster.access.join_tokens.clear();
    let action = Action::Update(cluster.into());
    f.signer.proposer.propose(vec![action]).await.unwrap();
    let refused = f.signer.join(&request(&token), FROM).await.unwrap_err();
    assert!(refused.message().contains("was revoked"), "{refused}");
}

#[tokio::test]
async fn manager_certificate_is_newer_than_last_demotion() {
    let f = fixture().await;
    let joined = f.signer.join(&request(&f.manager_token), FROM).await.unwrap();
    let state = f.signer.store.state();
    let mut cluster = Cluster::clone(state.cluster().unwrap());
    // The clock of another manager is ahead.
    let demoted_at = Timestamp::now().plus(std::time::Duration::from_secs(30));
    let demoted = &mut cluster.access.demoted;
    demoted.insert(joined.subject.node_id, demoted_at);
    let action = Action::Update(cluster.into());
    f.signer.proposer.propose(vec![action]).await.unwrap();
    let key = PrivateKey::generate().unwrap();
    let request = IssueNodeCertificateRequest { csr_pem: key.csr_pem().unwrap(), ..request("") };
    let again = f.signer.renew(&peer(&joined), None, &request.csr_pem).await.unwrap();
    let roots = identity::RootBundle::from_pem(again.bundle_pem).unwrap();
    let identity = identity::Identity::new(key, &again.chain_pem, roots).unwrap();
    assert!(identity.not_before().plus(identity::BACKDATE) > demoted_at);
}

#[tokio::test]
async fn certificate_is_reissued_for_known_keys_only() {
    let f = fixture().await;
    let first = PrivateKey::generate().unwrap();
    let second = PrivateKey::generate().unwrap();
    let mut joining = request(&f.worker_token);
    joining.csr_pem = first.csr_pem().unwrap();
    let joined = f.signer.join(&joining, FROM).await.unwrap();
    let id = joined.subject.node_id;
    let csr = |key: &PrivateKey| key.csr_pem().unwrap();
    let known = identity::csr_key_digest(&csr(&first)).unwrap();

    let back = f.signer.reissue(id, &csr(&first), Basis::Committed).await.unwrap();
    assert_eq!(back.subject, joined.subject);
    assert_eq!(identity::chain_key_digest(&back.chain_pem).unwrap(), known);
    let stranger = csr(&PrivateKey::generate().unwrap());
    let refused = f.signer.reissue(id, &stranger, Basis::Committed).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    assert!(refused.message().contains("a different key"), "{refused}");

    // The response to a renewal can be lost, so both keys are valid until the next one.
    let renew = async |old, new: &PrivateKey| {
        let peer = peer(&joined);
        f.signer.renew(&peer, Some(old), &csr(new)).await.unwrap();
    };
    renew(known, &second).await;
    f.signer.reissue(id, &csr(&first), Basis::Committed).await.unwrap();
    f.signer.reissue(id, &csr(&second), Basis::Committed).await.unwrap();
    let third = PrivateKey::generate().unwrap();
    renew(identity::csr_key_digest(&csr(&second)).unwrap(), &third).await;
    let refused = f.signer.reissue(id, &csr(&first), Basis::Committed).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);

    f.signer.proposer.propose(removal(&f, id)).await.unwrap();
    let refused = f.signer.reissue(id, &csr(&third), Basis::Committed).await;
    assert!(proves_removal(&refused.unwrap_err(), id));
}
