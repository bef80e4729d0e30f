//! Certificates for the hosts of routes, which the leader orders from an ACME authority.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::{CertificateId, Meta, SecretBytes, Timestamp};

/// The certificate of a host, and all that a new leader needs to continue with the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub id: CertificateId,
    pub meta: Meta,
    pub host: String,
    /// The directory URL of the authority to which the order and the failures refer. A certificate
    /// of another authority is due for renewal.
    pub directory: String,
    /// The addresses of the host at the last attempt.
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
    /// Time at which the authority is next asked when to renew.
    pub ask_at: Timestamp,
    /// The authority that has issued it.
    pub directory: String,
}

/// An order that the authority has not completed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenOrder {
    pub url: String,
    /// In PEM format, encrypted with the content key of the cluster.
    pub key: SecretBytes,
}

/// The failed orders since the last certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    pub count: u32,
    pub first_at: Timestamp,
    /// The times of the last few failures, oldest first.
    pub recent: Vec<Timestamp>,
    /// The last problem, also if it has prevented an order.
    pub error: String,
    pub next_at: Timestamp,
    /// Time before which the authority wants no attempt.
    pub retry_after: Timestamp,
}

/// The key with which the cluster registers at authorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeAccount {
    /// PKCS #8, encrypted with the content key of the cluster.
    pub key: SecretBytes,
    /// Part of the response to each challenge.
    pub thumbprint: String,
}

/// The keys that a proxy needs for HTTPS. Nodes keep them in memory only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteKeys {
    pub thumbprint: String,
    /// Chain and key in PEM format, by host.
    pub certificates: BTreeMap<String, SecretBytes>,
}

/// Authenticated data for the encryption of a host's keys.
#[must_use]
pub fn key_context(host: &str) -> Vec<u8> {
    format!("certificate of {host}").into_bytes()
}
