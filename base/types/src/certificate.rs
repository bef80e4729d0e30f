//! HTTPS certificates for the host names of routes. The leader orders them from an ACME authority.
//! Their private keys are stored encrypted with the content key, the cluster's key for secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::{CertificateId, Meta, SecretBytes, Timestamp};

/// The certificate of a host, with the state that a new leader needs to continue its renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub id: CertificateId,
    pub meta: Meta,
    pub host: String,
    /// The ACME directory URL of the authority to which `order` and `failures` refer. If `issued`
    /// is from another authority, it is due for renewal.
    pub directory: String,
    /// The addresses to which the host resolved at the last attempt to order a certificate.
    pub addresses: BTreeSet<IpAddr>,
    pub issued: Option<Issued>,
    pub order: Option<OpenOrder>,
    pub failures: Failures,
}

/// A certificate that an authority has issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// Chain and key in PEM format, encrypted with the content key of the cluster.
    pub pem: SecretBytes,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub renew_at: Timestamp,
    /// When to query the authority again for the renewal window that it suggests (RFC 9773).
    pub ask_at: Timestamp,
    /// The ACME directory URL of the authority that has issued it.
    pub directory: String,
}

/// An order that the authority has not completed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenOrder {
    pub url: String,
    /// Private key of the new certificate as PEM, encrypted with the content key of the cluster.
    pub key: SecretBytes,
}

/// The failed orders since the last certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    pub count: u32,
    pub first_at: Timestamp,
    /// The times of the last few failures, oldest first.
    pub recent: Vec<Timestamp>,
    /// The last error, also if it occurred before an order was placed.
    pub error: String,
    /// Earliest time of the next attempt, after the backoff and `retry_after`.
    pub next_at: Timestamp,
    /// Time before which the authority wants no attempt, from its `Retry-After` header.
    pub retry_after: Timestamp,
}

/// The key with which the cluster registers at authorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeAccount {
    /// PKCS #8, encrypted with the content key of the cluster.
    pub key: SecretBytes,
    /// Thumbprint of the key (RFC 7638), which is part of the response to each challenge.
    pub thumbprint: String,
}

/// The keys that a proxy needs for HTTPS. Nodes keep them in memory only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteKeys {
    /// See [`AcmeAccount::thumbprint`].
    pub thumbprint: String,
    /// Chain and key in PEM format, by host.
    pub certificates: BTreeMap<String, SecretBytes>,
}

/// Associated data (AEAD) that binds encrypted keys to their host.
#[must_use]
pub fn key_context(host: &str) -> Vec<u8> {
    format!("certificate of {host}").into_bytes()
}
