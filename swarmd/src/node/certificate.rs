//! Requests certificates for this node from a manager: with a join token, with the current
//! certificate, or with the key of an invalid one.
//!
//! A joining machine trusts no manager until the token has confirmed the root CA:
//!
//! ```text
//! connection without verification    GetRootCertificate      the token must match the root CA
//! connection under this root CA      IssueNodeCertificate    with the token, for a new key
//! ```
//!
//! A node with an invalid certificate takes the same two steps. Instead of a token, the *lineage*
//! confirms the current root CA: a chain of signatures from one that the node already trusts. Its
//! old key proves its identity.

use std::time::Duration;

use manager::signer::Signer;
use proto::ca::ca_client::CaClient;
use proto::ca::{
    GetRootCertificateRequest, GetRootCertificateResponse, IssueNodeCertificateRequest,
    IssueNodeCertificateResponse, ReissueNodeCertificateRequest,
};
use proto::objects;
use tokio::time::Instant;
use tonic::{Code, Status};
use transport::Tls;
use transport::identity::{Identity, JoinToken, PrivateKey, RootBundle};
use transport::tls::{DialOptions, ExpectRole, bootstrap_channel, pinned_channel};
use types::Timestamp;
use types::node::{Availability, ManagerAddresses};

use crate::Error;
use crate::address::port_probe::{Responder, Target};

/// Time limit for an attempt to join. The wait for the node to become ready has it too.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before a manager that does not respond is tried again.
const JOIN_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Time after which a manager that does not respond is given up. Its address is probably wrong.
const UNREACHABLE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a join is retried while the manager has no leader. In each attempt, the manager waits
/// 3 s for a leader before it responds.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a machine that takes over an existing node retries while that node is still ready. A
/// node stays ready for 15 s after its daemon has stopped.
const NODE_IN_USE_TIME_MAX: Duration = Duration::from_secs(30);
/// Time limit for a renewal by one manager.
const RENEW_TIMEOUT: Duration = Duration::from_secs(5);

/// The response of a manager that has issued a certificate.
pub(crate) struct Issued {
    pub(crate) identity: Identity,
    /// Addresses of the managers.
    pub(crate) managers: Vec<String>,
    /// Their other addresses, for a joining node. Later, the leader's notices have them.
    pub(crate) manager_addresses: Vec<ManagerAddresses>,
}

/// Decides from the first response of a manager whether this machine can join its cluster, and
/// whether a port must be tested first.
pub(crate) type JoinCheck<'a> =
    &'a (dyn Fn(&GetRootCertificateResponse) -> Result<Option<Target>, Error> + Sync);

/// Joins the cluster of `token` through the manager at `addr`. Also returns its first response.
///
/// # Errors
/// If no manager responds, the token belongs to another cluster, or the manager rejects it.
pub(crate) async fn join(
    addr: &str,
    token: &JoinToken,
    availability: Availability,
    check: JoinCheck<'_>,
) -> Result<(Issued, GetRootCertificateResponse), Error> {
    // Boxed, because the TLS handshakes make the future large.
    let attempt = || Box::pin(join_once(addr, token, availability, check));
    with_retries(|| with_timeout(addr, JOIN_TIMEOUT, attempt())).await
}

/// Repeats an attempt to join, for as long as [`retry_period`] allows for its error.
async fn with_retries<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let started_at = Instant::now();
    loop {
        match attempt().await {
            Err(error) if started_at.elapsed() + JOIN_RETRY_PAUSE < retry_period(&error) => {
                tracing::info!(error = failure::chain(&error), "failed to join, retrying");
                tokio::time::sleep(JOIN_RETRY_PAUSE).await;
            }
            done => return done,
        }
    }
}

/// How long a join is repeated after this error. Not at all if the node may have joined: the next
/// attempt would create another node.
fn retry_period(error: &Error) -> Duration {
    match error {
        Error::Unreachable { .. } => UNREACHABLE_TIME_MAX,
        Error::Refused { status, .. } if manager::signer::has_no_leader(status) => {
            ELECTION_TIME_MAX
        }
        Error::Refused { status, .. } if manager::signer::is_in_use(status) => NODE_IN_USE_TIME_MAX,
        _ => Duration::ZERO,
    }
}

async fn join_once(
    addr: &str,
    token: &JoinToken,
    availability: Availability,
    check: JoinCheck<'_>,
) -> Result<(Issued, GetRootCertificateResponse), Error> {
    let introduction = fetch_unverified_roots(addr).await?;
    let bundle = introduction.bundle_pem.clone();
    // This comparison is the only proof that the root CA is authentic.
    if !token.matches_bundle(bundle.as_bytes()) {
        return Err(Error::RootMismatch { addr: addr.to_owned() });
    }
    let mut responder = match check(&introduction)? {
        Some(target) => Responder::bind(target).await?,
        None => None,
    };
    let roots = RootBundle::from_pem(bundle)?;
    let pinned = pinned_channel(addr, &roots).await.map_err(unreachable_at(addr))?;
    let key = PrivateKey::generate()?;
    let request = IssueNodeCertificateRequest {
        csr_pem: key.csr_pem()?,
        token: token.reveal().to_string(),
        availability: objects::Availability::from(availability).into(),
        port_probe: responder.as_ref().map(Responder::request),
    };
    let client = CaClient::new(pinned);
    let issuing = client.issue_node_certificate(request);
    let response = match &mut responder {
        Some(responder) => tokio::select! {
            response = issuing => response,
            never = responder.respond() => match never {},
        },
        None => issuing.await,
    };
    if response.as_ref().is_err_and(manager::signer::is_port_closed)
        && let Some(responder) = &responder
        && let Some(error) = responder.own_problem().await
    {
        return Err(error);
    }
    let issued = response.map_err(refused(addr))?;
    let identity = Identity::new(key, &issued.chain_pem, roots)?;
    // The node has joined by now, so an unreadable list is no reason to fail.
    let lists = issued.manager_addresses.into_iter().filter_map(|list| list.try_into().ok());
    let manager_addresses = lists.collect();
    Ok((Issued { identity, managers: issued.managers, manager_addresses }, introduction))
}

pub(crate) async fn fetch_unverified_roots(
    addr: &str,
) -> Result<GetRootCertificateResponse, Error> {
    let channel = bootstrap_channel(addr).await.map_err(unreachable_at(addr))?;
    let client = CaClient::new(channel);
    client.get_root_certificate(GetRootCertificateRequest {}).await.map_err(refused(addr))
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RenewError {
    /// The cluster has removed the node: confirmed by a quorum of the managers.
    #[error("this node was removed from the swarm: {0}")]
    Removed(String),
    /// The cluster does not know the node, without proof that it was removed.
    #[error("{0}")]
    Unknown(String),
    /// The renewal failed temporarily.
    #[error("no manager renewed the certificate: {0}")]
    NotNow(String),
}

/// Requests a new certificate from any manager, for the current role of the node.
///
/// If a manager rejects the current certificate, for example because it is expired or its root CA
/// was replaced, the node authenticates with its key. A rejection does not prove that the node was
/// removed, because that manager's state can be old. Only a response that a quorum confirms does.
pub(crate) async fn renew(tls: &Tls, managers: &[String]) -> Result<Issued, RenewError> {
    let identity = tls
        .identity()
        .ok_or_else(|| RenewError::NotNow("this node has no certificate to renew".to_owned()))?;
    // If all managers fail, the first of these that is set is reported, because it says the most.
    let mut not_found = None;
    let mut refusal = None;
    let mut last_error = "no manager is known".to_owned();
    for addr in managers {
        let mut result = if identity.is_expired(Timestamp::now()) {
            with_timeout(addr, RENEW_TIMEOUT, reissue_at(&identity, addr)).await
        } else {
            with_timeout(addr, RENEW_TIMEOUT, renew_at(tls, addr)).await
        };
        if let Err(error) = &result
            && is_rejected(error)
        {
            result = with_timeout(addr, RENEW_TIMEOUT, reissue_at(&identity, addr)).await;
        }
        match result {
            Ok(issued) => return Ok(issued),
            Err(Error::Refused { status, .. })
                if manager::signer::proves_removal(&status, identity.node_id()) =>
            {
                return Err(RenewError::Removed(status.message().to_owned()));
            }
            Err(Error::Refused { status, .. }) if status.code() == Code::NotFound => {
                not_found = Some(status.message().to_owned());
            }
            Err(error @ Error::Refused { .. }) => refusal = Some(failure::chain(&error)),
            Err(error) => last_error = failure::chain(&error),
        }
    }
    Err(match not_found {
        Some(reason) => RenewError::Unknown(reason),
        None => RenewError::NotNow(refusal.unwrap_or(last_error)),
    })
}

async fn with_timeout<T>(
    addr: &str,
    limit: Duration,
    attempt: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let result = tokio::time::timeout(limit, attempt).await;
    result.unwrap_or_else(|_| Err(Error::Timeout { addr: addr.to_owned(), after: limit }))
}

/// Whether one side rejected the other's certificate.
fn is_rejected(error: &Error) -> bool {
    match error {
        // In TLS 1.3, a client only sees the rejection of its certificate with its first request.
        Error::Refused { status, .. } => {
            matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
                || transport::tls::refusal(status).is_some()
        }
        error => transport::tls::refusal(error).is_some(),
    }
}

async fn renew_at(tls: &Tls, addr: &str) -> Result<Issued, Error> {
    let channel = tls.connect(addr, ExpectRole::Manager, &DialOptions::default()).await?;
    let key = PrivateKey::generate()?;
    // The current certificate authenticates a renewal. The other fields are only for joins.
    let request = IssueNodeCertificateRequest { csr_pem: key.csr_pem()?, ..Default::default() };
    let IssueNodeCertificateResponse { chain_pem, bundle_pem, managers, .. } =
        CaClient::new(channel).issue_node_certificate(request).await.map_err(refused(addr))?;
    // The connection is authenticated, so the root CAs are authentic.
    let identity = Identity::new(key, &chain_pem, RootBundle::from_pem(bundle_pem)?)?;
    Ok(Issued { identity, managers, manager_addresses: vec![] })
}

/// Authenticates with the key only: verifies the chain from the trusted root CAs to the current
/// one, then requests a certificate for the known key.
async fn reissue_at(identity: &Identity, addr: &str) -> Result<Issued, Error> {
    let response = fetch_unverified_roots(addr).await?;
    // The signatures of trusted root CAs are the only proof that the new one is authentic.
    let roots = RootBundle::from_pem(response.bundle_pem)
        .and_then(|offered| identity.roots().follow(&response.lineage, offered, Timestamp::now()))
        .map_err(|source| Error::Lineage { addr: addr.to_owned(), source })?;
    let pinned = pinned_channel(addr, &roots).await.map_err(unreachable_at(addr))?;
    let request = ReissueNodeCertificateRequest {
        node_id: identity.node_id().to_string(),
        csr_pem: identity.key().csr_pem()?,
    };
    let issued =
        CaClient::new(pinned).reissue_node_certificate(request).await.map_err(refused(addr))?;
    let roots = RootBundle::from_pem(issued.bundle_pem)?;
    let identity = identity.with_certificate(&issued.chain_pem, roots)?;
    Ok(Issued { identity, managers: issued.managers, manager_addresses: vec![] })
}

/// Lets a manager without reachable peers issue its own certificate, with the signing key in its
/// store. This recovers a swarm whose managers were all off for longer than the lifetime of a
/// certificate.
pub(crate) async fn reissue_self(identity: &Identity, signer: &Signer) -> Result<Issued, Error> {
    let csr_pem = identity.key().csr_pem()?;
    let issued =
        signer.reissue_own(identity.node_id(), &csr_pem).await.map_err(refused("this manager"))?;
    let roots = RootBundle::from_pem(issued.bundle_pem)?;
    let identity = identity.with_certificate(&issued.chain_pem, roots)?;
    Ok(Issued { identity, managers: vec![], manager_addresses: vec![] })
}

fn refused(addr: &str) -> impl FnOnce(Status) -> Error {
    move |status| Error::Refused { addr: addr.to_owned(), status }
}

fn unreachable_at(addr: &str) -> impl FnOnce(transport::tls::Error) -> Error {
    move |source| Error::Unreachable { addr: addr.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The listener never responds. Time is paused, so only the timeouts add to the elapsed time.
    #[tokio::test(start_paused = true)]
    async fn silent_address_is_reported_soon() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = silent.local_addr().unwrap().to_string();
        let root = transport::identity::RootCa::generate(Timestamp::now()).unwrap();
        let token = JoinToken::generate(root.bundle()).unwrap();
        let started_at = Instant::now();
        let joined = join(&addr, &token, Availability::Active, &|_| Ok(None)).await;
        assert!(matches!(joined, Err(Error::Unreachable { .. })));
        assert!(started_at.elapsed() < 2 * UNREACHABLE_TIME_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn replacement_waits_until_the_previous_machine_is_down() {
        let mut in_use = Status::failed_precondition("node n is still in use");
        // Managers mark the reason of a refusal with a metadata key.
        in_use.metadata_mut().insert("swarm-node-in-use", "true".parse().unwrap());
        // The join is retried for `NODE_IN_USE_TIME_MAX`, 30 s.
        for (down_after_secs, should_join) in [(20, true), (60, false)] {
            let down_at = Instant::now() + Duration::from_secs(down_after_secs);
            let joined = with_retries(|| async {
                if Instant::now() < down_at {
                    return Err(refused("m1")(in_use.clone()));
                }
                Ok(())
            });
            assert_eq!(joined.await.is_ok(), should_join, "{down_after_secs} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn join_is_repeated_during_an_election() {
        let mut without_leader = Status::unavailable("the swarm does not have a leader");
        without_leader.metadata_mut().insert("swarm-no-leader", "true".parse().unwrap());
        // After this error the node may have joined, so the attempt must not be repeated.
        let unconfirmed = Status::unavailable("the change may still be applied");
        for (status, should_join) in [(without_leader, true), (unconfirmed, false)] {
            let mut attempts = 0;
            let joined = with_retries(|| {
                attempts += 1;
                let response = match attempts {
                    1 => Err(refused("m1")(status.clone())),
                    _ => Ok(()),
                };
                async move {
                    // The manager waits for a leader.
                    tokio::time::sleep(Duration::from_secs(3)).await;
                    response
                }
            });
            assert_eq!(joined.await.is_ok(), should_join);
            assert_eq!(attempts, if should_join { 2 } else { 1 });
        }
    }
}
