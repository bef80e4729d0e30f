//! The gRPC service with which nodes get their certificates, and the meaning of its error statuses.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use identity::effective_validity;
use parking_lot::Mutex;
use proto::ca::ca_server::Ca;
use proto::ca::{
    GetRootCertificateRequest, GetRootCertificateResponse, IssueNodeCertificateRequest,
    IssueNodeCertificateResponse, ReissueNodeCertificateRequest,
};
use store::{Action, Propose, ProposeError, RefusalReason, State, Store};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};
use transport::Tls;
use transport::authorize::{self, Origin};
use transport::tls::ConnInfo;
use types::node::{Availability, KeyDigest};
use types::{Cluster, NodeId, NodeRole, System};

use crate::authority::{Authority, SigningRequest};
use crate::bad_tokens::InvalidTokens;
use crate::issue::{self, IssueError, Issued, PendingCertificate};
use crate::port_probe::{self, PortProber};
use crate::token_grant;

/// Number of attempts if the node object changes at the same time, as in SwarmKit.
const UPDATE_TRIES_MAX: usize = 3;
/// Number of attempts for a join, which is repeated if the generated node ID is in use, or if
/// another node has joined at the same time with the same token of limited uses.
const JOIN_TRIES_MAX: usize = 16;

/// Metadata key of the response to a removed node, with the node's ID. Only a response with this
/// key proves the removal: a manager adds it after a quorum has confirmed its state.
const REMOVED_KEY: &str = "swarm-removed-node";

/// Whether a response of the CA service proves that the cluster has removed this node.
#[must_use]
pub fn proves_removal(status: &Status, node_id: NodeId) -> bool {
    let removed = status.metadata().get(REMOVED_KEY);
    removed.is_some_and(|removed| removed.as_bytes() == node_id.to_string().as_bytes())
}

/// Metadata key of the response of a manager without a leader.
const NO_LEADER_KEY: &str = "swarm-no-leader";

/// Whether a manager rejected a request because there was no leader. The request had no effect, so
/// it can be repeated, unlike after other errors: a node may have joined although the response was
/// lost.
#[must_use]
pub fn has_no_leader(status: &Status) -> bool {
    status.metadata().contains_key(NO_LEADER_KEY)
}

/// Metadata key of the response to a machine whose node is still ready.
const IN_USE_KEY: &str = "swarm-node-in-use";

/// Whether a manager rejected the replacement of a node that is still ready. The request had no
/// effect, and succeeds once the managers have noticed the end of the previous machine.
#[must_use]
pub fn is_in_use(status: &Status) -> bool {
    status.metadata().contains_key(IN_USE_KEY)
}

pub struct Options {
    /// Store with the signing key.
    pub store: Store,
    pub proposer: Arc<dyn Propose>,
    /// Identity of this manager, for external CAs.
    pub tls: Tls,
    /// Shortest lifetime of a certificate: [`identity::NODE_VALIDITY_MIN`], except in tests.
    pub validity_min: Duration,
    /// `None` admits new nodes without a test of their ports.
    pub port_prober: Option<Arc<dyn PortProber>>,
    /// Time and random numbers.
    pub system: System,
}

/// State on which a decision is based.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Basis {
    /// Everything that the cluster has committed, confirmed by a quorum.
    Committed,
    /// This manager's copy, which can be old.
    OwnCopy,
}

/// Issues certificates based on the committed state of the cluster.
#[derive(Clone)]
pub struct Signer {
    store: Store,
    proposer: Arc<dyn Propose>,
    tls: Tls,
    validity_min: Duration,
    port_prober: Option<Arc<dyn PortProber>>,
    system: System,
    bad_tokens: Arc<Mutex<InvalidTokens>>,
}

impl Signer {
    #[must_use]
    pub fn new(options: Options) -> Self {
        let Options { store, proposer, tls, validity_min, port_prober, system } = options;
        Self { store, proposer, tls, validity_min, port_prober, system, bad_tokens: Arc::default() }
    }

    /// Returns the state on this basis. Decisions about other nodes need `Committed`, because a
    /// partitioned manager misses joins, demotions and revoked tokens.
    async fn state(&self, basis: Basis) -> Result<Arc<State>, Status> {
        if basis == Basis::Committed {
            self.proposer.read_barrier().await.map_err(no_quorum_status)?;
        }
        Ok(self.store.state())
    }

    async fn join(
        &self,
        request: &IssueNodeCertificateRequest,
        from: IpAddr,
    ) -> Result<Issued, Status> {
        let now = self.system.now();
        if self.bad_tokens.lock().must_wait(from, now) {
            return Err(Status::resource_exhausted(
                "too many invalid join tokens from this address: try again in a minute",
            ));
        }
        let availability = Availability::from(request.availability());
        let key = key_of(&request.csr_pem)?;
        let mut probe = self.port_prober.as_deref().zip(request.port_probe.as_ref());
        for _ in 0..JOIN_TRIES_MAX {
            let state = self.state(Basis::Committed).await?;
            let cluster = state.cluster().ok_or(IssueError::NoCluster).map_err(to_status)?;
            let grant =
                token_grant::token_grant(cluster, &request.token, now).map_err(|refusal| {
                    if self.bad_tokens.lock().record(from, now) {
                        tracing::warn!(%from, %refusal, "rejected invalid join token");
                    }
                    to_status(refusal)
                })?;
            // Only the holder of a valid token can make this manager send packets.
            if let Some((prober, probe)) = probe.take() {
                port_probe::check(prober, probe, cluster.spec.network.wireguard_port()).await?;
            }
            let pending = match grant.replaced_node {
                Some(id) => issue::replace(&state, id, key, now).map_err(to_status)?,
                None => {
                    let id = NodeId::generate(&mut self.system.random());
                    issue::join(cluster, id, grant.role, availability, key, now)
                }
            };
            let issued = self.sign(cluster, pending, &request.csr_pem).await?;
            let id = issued.subject.node_id;
            let role = issued.subject.role;
            let node = issued.node.clone().into();
            let mut actions = vec![match grant.replaced_node {
                Some(_) => Action::Update(node),
                None => Action::Create(node),
            }];
            if let Some(name) = &grant.limited_token {
                // The use is counted in the same transaction, so that the limit is never exceeded.
                actions.push(Action::Update(token_grant::count_use(cluster, name).into()));
            }
            match self.proposer.propose(actions).await {
                Ok(_) => {
                    let is_replacement = grant.replaced_node.is_some();
                    tracing::info!(node = %id, %role, token = grant.limited_token, is_replacement, "node joined");
                    return Ok(issued);
                }
                // The ID is in use, or an object has changed: decide again.
                Err(ProposeError::Refused(refusal))
                    if matches!(refusal.reason, RefusalReason::Exists | RefusalReason::Stale) => {}
                Err(error) => return Err(Status::unavailable(error.to_string())),
            }
        }
        Err(Status::aborted("too many concurrent changes of the cluster: try again"))
    }

    async fn renew(
        &self,
        peer: &identity::NodeIdentity,
        old_key: Option<KeyDigest>,
        csr_pem: &str,
    ) -> Result<Issued, Status> {
        let new_key = key_of(csr_pem)?;
        self.issue_to_existing(csr_pem, Basis::Committed, |state| {
            issue::renew(state, peer, old_key, new_key, self.system.now())
        })
        .await
    }

    /// Issues a certificate to this manager itself, which has the signing key. Needs no quorum, so
    /// that managers can form one again after all their certificates have expired.
    #[boxed::future]
    pub async fn reissue_own(&self, node_id: NodeId, csr_pem: &str) -> Result<Issued, Status> {
        self.reissue(node_id, csr_pem, Basis::OwnCopy).await
    }

    /// Issues a certificate to a node whose certificate is no longer valid but that has its key.
    async fn reissue(
        &self,
        node_id: NodeId,
        csr_pem: &str,
        basis: Basis,
    ) -> Result<Issued, Status> {
        let key = key_of(csr_pem)?;
        let issued = self
            .issue_to_existing(csr_pem, basis, |state| {
                issue::reissue(state, node_id, key, self.system.now())
            })
            .await?;
        tracing::info!(node = %node_id, "reissued certificate to known node key");
        Ok(issued)
    }

    /// Signs the certificate and stores the node object if it has changed.
    async fn issue_to_existing(
        &self,
        csr_pem: &str,
        basis: Basis,
        decide: impl Fn(&State) -> Result<PendingCertificate, IssueError>,
    ) -> Result<Issued, Status> {
        for _ in 0..UPDATE_TRIES_MAX {
            let state = self.state(basis).await?;
            let cluster = state.cluster().ok_or(IssueError::NoCluster).map_err(to_status)?;
            let pending = decide(&state).map_err(to_status)?;
            let issued = self.sign(cluster, pending, csr_pem).await?;
            let node_id = issued.subject.node_id;
            let has_new_role = state.node(node_id).is_none_or(|node| node.role != issued.node.role);
            let has_changed = state.node(node_id).is_none_or(|node| **node != issued.node);
            if !has_changed {
                return Ok(issued);
            }
            match self.proposer.propose(vec![Action::Update(issued.node.clone().into())]).await {
                Ok(_) => {
                    if has_new_role {
                        tracing::info!(node = %node_id, role = %issued.node.role, "role changed");
                    }
                    return Ok(issued);
                }
                // The node object has changed: read it again.
                Err(ProposeError::Refused(_)) => {}
                Err(error) => return Err(Status::unavailable(error.to_string())),
            }
        }
        Err(Status::aborted("too many concurrent changes of the node: try again"))
    }
}

#[boxed::future]
impl Ca for Signer {
    async fn get_root_certificate(
        &self,
        request: Request<GetRootCertificateRequest>,
    ) -> Result<Response<GetRootCertificateResponse>, Status> {
        let state = self.store.state();
        let cluster = state.cluster().ok_or(IssueError::NoCluster).map_err(to_status)?;
        Ok(Response::new(GetRootCertificateResponse {
            bundle_pem: cluster.root_ca.cert_pem.clone(),
            lineage: cluster.root_ca.lineage.clone(),
            recovered_at: cluster.access.recovered_at.0,
            caller_addr: authorize::origin(&request)
                .map(|origin| source_address(origin).to_canonical().to_string())
                .unwrap_or_default(),
            is_mesh: state.is_mesh(),
            encrypt_all: cluster.spec.network.encrypt_all,
            data_path_port: Some(cluster.spec.network.data_path_port.into()),
            wireguard_port: cluster.spec.network.wireguard_port.map(u32::from),
        }))
    }

    async fn reissue_node_certificate(
        &self,
        request: Request<ReissueNodeCertificateRequest>,
    ) -> Result<Response<IssueNodeCertificateResponse>, Status> {
        let from = source_address(authorize::origin(&request)?);
        let ReissueNodeCertificateRequest { node_id, csr_pem } = request.into_inner();
        let now = self.system.now();
        if self.bad_tokens.lock().must_wait(from, now) {
            return Err(Status::resource_exhausted(
                "too many invalid requests from this address: try again in a minute",
            ));
        }
        let node_id = node_id
            .parse()
            .map_err(|error| Status::invalid_argument(format!("node_id: {error}")))?;
        let reissued = self.reissue(node_id, &csr_pem, Basis::Committed).await;
        let issued = reissued.inspect_err(|status| {
            tracing::warn!(node = %node_id, %from, reason = status.message(), "certificate reissue denied");
            self.bad_tokens.lock().record(from, now);
        })?;
        Ok(Response::new(self.response(issued)))
    }

    async fn issue_node_certificate(
        &self,
        request: Request<IssueNodeCertificateRequest>,
    ) -> Result<Response<IssueNodeCertificateResponse>, Status> {
        let origin = *authorize::origin(&request)?;
        let peer = origin.node().copied();
        let from = source_address(&origin);
        // A forwarded request arrives on the connection of a manager, whose key is not the node's.
        let own_connection =
            request.extensions().get::<ConnInfo>().filter(|_| origin.forwarded_by.is_none());
        let old_key = own_connection.and_then(|connection| connection.key);
        let request = request.into_inner();
        let issued = match (request.token.as_str(), &peer) {
            ("", None) => return Err(to_status(IssueError::NoCredential)),
            ("", Some(peer)) => self.renew(peer, old_key, &request.csr_pem).await?,
            (_, _) => self.join(&request, from).await?,
        };
        Ok(Response::new(self.response(issued)))
    }
}

impl Signer {
    async fn sign(
        &self,
        cluster: &Cluster,
        pending: PendingCertificate,
        csr_pem: &str,
    ) -> Result<Issued, Status> {
        let authority = Authority::of_cluster(cluster).map_err(to_status)?;
        let validity = effective_validity(cluster.spec.node_cert_expiry, self.validity_min);
        let request = SigningRequest {
            csr_pem,
            subject: &pending.subject,
            validity,
            issued_at: pending.issued_at,
        };
        let chain_pem = authority.sign(&self.tls, &request).await.map_err(to_status)?;
        Ok(Issued {
            subject: pending.subject,
            node: pending.node,
            chain_pem,
            bundle_pem: cluster.root_ca.bundle_pem(),
        })
    }

    fn response(&self, issued: Issued) -> IssueNodeCertificateResponse {
        let state = self.store.state();
        let lists = state.managers().filter_map(|node| types::node::ManagerAddresses::of(node));
        IssueNodeCertificateResponse {
            node_id: issued.subject.node_id.to_string(),
            cluster_id: issued.subject.cluster_id.to_string(),
            role: proto::objects::NodeRole::from(issued.subject.role).into(),
            chain_pem: issued.chain_pem,
            bundle_pem: issued.bundle_pem,
            managers: manager_addresses(&state),
            manager_addresses: lists.map(|list| (&list).into()).collect(),
        }
    }
}

/// Source address of a request. Only requests from the local socket have none, and this service
/// does not accept those, so the fallback has no effect.
fn source_address(origin: &Origin) -> IpAddr {
    origin.remote_addr.map_or(Ipv4Addr::LOCALHOST.into(), |addr| addr.ip())
}

/// Returns the digest of the public key of a certificate request.
fn key_of(csr_pem: &str) -> Result<KeyDigest, Status> {
    identity::csr_key_digest(csr_pem)
        .map_err(|error| to_status(IssueError::Request(error.to_string())))
}

fn manager_addresses(state: &State) -> Vec<String> {
    let managers = state.nodes().filter(|node| node.role == NodeRole::Manager);
    managers.filter_map(|node| Some(node.manager_status.as_ref()?.addr.clone())).collect()
}

/// The response if a quorum does not confirm this manager's state.
fn no_quorum_status(error: ProposeError) -> Status {
    let mut status = Status::unavailable(format!(
        "this manager cannot verify its copy of the cluster state: {error}"
    ));
    if error == ProposeError::NoLeader {
        status.metadata_mut().insert(NO_LEADER_KEY, MetadataValue::from_static("true"));
    }
    status
}

fn to_status(refusal: IssueError) -> Status {
    let text = refusal.to_string();
    match refusal {
        IssueError::NoCredential => Status::unauthenticated(text),
        IssueError::Token(_) | IssueError::Request(_) => Status::invalid_argument(text),
        IssueError::Removed(node_id) => {
            let mut status = Status::permission_denied(text);
            if let Ok(value) = node_id.to_string().parse() {
                status.metadata_mut().insert(REMOVED_KEY, value);
            }
            status
        }
        IssueError::Unknown(_) => Status::not_found(text),
        IssueError::StillMember(_) | IssueError::UnknownKey(_) => Status::failed_precondition(text),
        IssueError::InUse(_) => {
            let mut status = Status::failed_precondition(text);
            status.metadata_mut().insert(IN_USE_KEY, MetadataValue::from_static("true"));
            status
        }
        IssueError::Authority(_) => Status::internal(text),
        IssueError::NoCluster => Status::unavailable(text),
    }
}

#[cfg(test)]
mod tests;
