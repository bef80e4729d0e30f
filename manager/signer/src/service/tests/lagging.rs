//! Requests to a manager that has not received the latest changes. `renew` needs a valid
//! certificate and `reissue` only its key; with `Basis::Committed`, a quorum must confirm the state
//! first. `reissue_own` is for the manager itself, and relies on its own copy.

use std::sync::atomic::{AtomicBool, Ordering};

use tonic::Code;
use types::Version;

use super::*;

/// Proposer of a manager that missed a change. It receives the change with the next read barrier or
/// proposal, unless it is partitioned.
struct Lagging {
    inner: Arc<dyn Propose>,
    missed: Mutex<Vec<Action>>,
    is_partitioned: AtomicBool,
}

impl Lagging {
    fn end_partition(&self) {
        self.is_partitioned.store(false, Ordering::Relaxed);
    }

    async fn catch_up(&self) -> Result<(), ProposeError> {
        if self.is_partitioned.load(Ordering::Relaxed) {
            return Err(ProposeError::NoLeader);
        }
        let missed = std::mem::take(&mut *self.missed.lock());
        if !missed.is_empty() {
            self.inner.propose(missed).await?;
        }
        Ok(())
    }
}

#[boxed::future]
impl Propose for Lagging {
    async fn propose(&self, actions: Vec<Action>) -> Result<Version, ProposeError> {
        self.catch_up().await?;
        self.inner.propose(actions).await
    }

    async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.catch_up().await
    }
}

/// Partitions the signer's manager, which misses these changes until the partition ends.
fn partition(fixture: &mut Fixture, missed: Vec<Action>) -> Arc<Lagging> {
    let lagging = Arc::new(Lagging {
        inner: fixture.signer.proposer.clone(),
        missed: Mutex::new(missed),
        is_partitioned: AtomicBool::new(true),
    });
    fixture.signer.proposer = lagging.clone();
    lagging
}

/// Joins a node with this request, and deletes it from the store without a record of a removal.
async fn join_and_delete_node(fixture: &Fixture, joining: &IssueNodeCertificateRequest) -> Issued {
    let joined = fixture.signer.join(joining, CALLER_IP).await.unwrap();
    let id = store::ObjectId::Node(joined.subject.node_id);
    fixture.propose(vec![Action::Remove { id, version: None }]).await;
    joined
}

#[tokio::test]
async fn partitioned_manager_does_not_decide_about_unknown_nodes() {
    let mut fixture = new_fixture().await;
    let joining = request(&fixture.worker_token);
    let joined = join_and_delete_node(&fixture, &joining).await;
    let id = joined.subject.node_id;
    let lagging = partition(&mut fixture, vec![Action::Create(joined.node.clone().into())]);
    let caller = peer(&joined);
    let old_key = None;
    let requests = async || {
        [
            fixture.signer.renew(&caller, old_key, &joining.csr_pem).await,
            fixture.signer.reissue(id, &joining.csr_pem, Basis::Committed).await,
        ]
    };
    for result in requests().await {
        let refused = result.unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable, "{refused}");
        assert!(!proves_removal(&refused, id), "the node must not consider itself removed");
    }
    lagging.end_partition();
    for issued in requests().await {
        assert_eq!(issued.unwrap().subject, joined.subject);
    }
}

/// The managers of a restored cluster do not know nodes that joined after the backup was made.
#[tokio::test]
async fn missing_node_does_not_count_as_removed() {
    let fixture = new_fixture().await;
    let joining = request(&fixture.worker_token);
    let id = join_and_delete_node(&fixture, &joining).await.subject.node_id;
    let refused = fixture.signer.reissue(id, &joining.csr_pem, Basis::Committed).await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound, "{refused}");
    assert!(!proves_removal(&refused, id));
}

#[tokio::test]
async fn partitioned_manager_issues_no_certificate_to_a_demoted_one() {
    let mut fixture = new_fixture().await;
    let joining = request(&fixture.manager_token);
    let joined = fixture.signer.join(&joining, CALLER_IP).await.unwrap();
    let id = joined.subject.node_id;
    let mut node = Node::clone(fixture.signer.store.state().node(id).unwrap());
    node.spec.role = NodeRole::Worker;
    let lagging = partition(&mut fixture, vec![Action::Update(node.into())]);
    let reissue = || fixture.signer.reissue(id, &joining.csr_pem, Basis::Committed);
    assert_eq!(reissue().await.unwrap_err().code(), Code::Unavailable);
    // A manager has the signing key, so it can always issue its own certificate.
    let own = fixture.signer.reissue_own(id, &joining.csr_pem).await.unwrap();
    assert_eq!(own.subject.role, NodeRole::Manager);
    lagging.end_partition();
    assert_eq!(reissue().await.unwrap().subject.role, NodeRole::Worker);
}

#[tokio::test]
async fn lagging_manager_rejects_revoked_tokens() {
    let mut fixture = new_fixture().await;
    let token = add_token(&fixture, Limits::default()).await;
    let mut cluster = fixture.cluster();
    cluster.access.join_tokens.clear();
    let lagging = partition(&mut fixture, vec![Action::Update(cluster.into())]);
    let refused = fixture.signer.join(&request(&token), CALLER_IP).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(has_no_leader(&refused), "{refused:?}");
    lagging.end_partition();
    let refused = fixture.signer.join(&request(&token), CALLER_IP).await.unwrap_err();
    assert!(refused.message().contains("was revoked"), "{refused}");
    assert!(!has_no_leader(&refused), "{refused:?}");
}
