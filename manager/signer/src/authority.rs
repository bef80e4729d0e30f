//! Signing authority: the current root CA, the next one during a rotation, or an external CA.

use std::time::Duration;

use identity::{RootBundle, RootCa, Subject, check_issued};
use transport::Tls;
use transport::external_ca::ExternalCa as ExternalCaClient;
use types::cluster::ExternalCa;
use types::{Cluster, Timestamp};

use crate::issue::IssueError;

/// Signs node certificates as the cluster currently requires.
pub(crate) struct Authority {
    backend: SigningBackend,
    /// Appended to each chain during a root rotation, so that nodes that only trust the old root
    /// accept certificates of the new one.
    cross_signed_pem: Option<String>,
    /// Root CAs to which a chain must lead.
    roots: RootBundle,
}

enum SigningBackend {
    /// The cluster has the key of its root CA.
    Own(Box<RootCa>),
    /// These CAs have the key, and are tried in order.
    External(Vec<ExternalCa>),
}

/// A certificate signing request, with the subject and lifetime that the cluster gives it.
pub(crate) struct SigningRequest<'a> {
    pub(crate) csr_pem: &'a str,
    pub(crate) subject: &'a Subject,
    pub(crate) validity: Duration,
    pub(crate) issued_at: Timestamp,
}

impl Authority {
    /// Creates the authority from the cluster object. An external CA for the same root takes
    /// precedence over the cluster's own key.
    pub(crate) fn of_cluster(cluster: &Cluster) -> Result<Self, IssueError> {
        let invalid = |error: identity::Error| IssueError::Authority(error.to_string());
        let current = &cluster.root_ca;
        let next = current.rotation.as_ref();
        let signing_cert_pem = next.map_or(&current.cert_pem, |root| &root.cert_pem);
        // The key is empty if only an external CA has it.
        let signing_key_pem = next.map_or(&current.key_pem, |root| &root.key_pem);
        // An external CA with an empty `ca_cert_pem` belongs to the current root.
        let is_for_signing_root = |ca: &&ExternalCa| {
            let has_own_root = !ca.ca_cert_pem.trim().is_empty();
            let root_pem = if has_own_root { &ca.ca_cert_pem } else { &current.cert_pem };
            root_pem.trim() == signing_cert_pem.trim()
        };
        let external_cas: Vec<_> =
            cluster.spec.external_cas.iter().filter(is_for_signing_root).cloned().collect();
        let backend = if !external_cas.is_empty() {
            SigningBackend::External(external_cas)
        } else if signing_key_pem.is_empty() {
            return Err(IssueError::Authority(
                "the swarm has neither the key of its root CA nor an external CA that has it: add one \
                 with `swarmctl swarm ca --rotate --external-ca`"
                    .to_owned(),
            ));
        } else {
            SigningBackend::Own(Box::new(
                RootCa::from_pem(signing_cert_pem, signing_key_pem).map_err(invalid)?,
            ))
        };
        Ok(Self {
            backend,
            cross_signed_pem: next
                .map(|root| root.cross_signed_pem.clone())
                .filter(|pem| !pem.is_empty()),
            roots: RootBundle::from_pem(current.bundle_pem()).map_err(invalid)?,
        })
    }

    /// Signs a certificate and returns the chain.
    pub(crate) async fn sign(
        &self,
        tls: &Tls,
        request: &SigningRequest<'_>,
    ) -> Result<String, IssueError> {
        match &self.backend {
            SigningBackend::Own(_) => self.sign_own(request),
            SigningBackend::External(external_cas) => {
                let chain = self.sign_externally(external_cas, tls, request).await?;
                Ok(self.append_cross_signed(chain))
            }
        }
    }

    /// Signs a certificate with the cluster's own key and returns the chain.
    pub(crate) fn sign_own(&self, request: &SigningRequest<'_>) -> Result<String, IssueError> {
        let SigningBackend::Own(root) = &self.backend else {
            let reason = "an external CA signs the certificates of this swarm";
            return Err(IssueError::Authority(reason.to_owned()));
        };
        let chain = root
            .issue(request.csr_pem, request.subject, request.validity, request.issued_at)
            .map_err(|error| IssueError::Request(error.to_string()))?;
        Ok(self.append_cross_signed(chain))
    }

    fn append_cross_signed(&self, mut chain: String) -> String {
        if let Some(cross_signed_pem) = &self.cross_signed_pem {
            if !chain.ends_with('\n') {
                chain.push('\n');
            }
            chain.push_str(cross_signed_pem);
        }
        chain
    }

    /// Tries the external CAs in order and verifies each certificate. Returns the last failure.
    async fn sign_externally(
        &self,
        external_cas: &[ExternalCa],
        tls: &Tls,
        request: &SigningRequest<'_>,
    ) -> Result<String, IssueError> {
        let mut last_reason = String::new();
        let SigningRequest { csr_pem, subject, .. } = *request;
        for ca in external_cas {
            let client = ExternalCaClient {
                url: &ca.url,
                profile: ca.options.get("profile").map_or("", String::as_str),
                roots: self.roots.clone(),
            };
            let reason = match client.sign(tls, csr_pem, subject).await {
                Ok(chain) => match check_issued(&chain, csr_pem, subject, &self.roots) {
                    Ok(()) => return Ok(chain),
                    Err(error) => format!("external CA {}: {error}", ca.url),
                },
                Err(error) => failure::chain(&error),
            };
            tracing::warn!(url = ca.url, reason, "external CA failed to sign certificate");
            last_reason = reason;
        }
        Err(IssueError::Authority(last_reason))
    }
}
