//! HTTPS certificates for the host names of routes. The leader orders them from an ACME authority.
//! Their private keys are stored encrypted with the content key, the cluster's key for secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::{CertificateId, Meta, SecretBytes, Timestamp};

/// The directory of lego in its container, and the read-only one in it with [`LegoCall::files`].
pub const LEGO_DIR: &str = "/swarm";
pub const LEGO_FILES_DIR: &str = "/swarm/accounts";

/// The certificate of a host, with the state that a new leader needs to continue its renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub id: CertificateId,
    pub meta: Meta,
    pub host: String,
    /// The ACME directory URL of the authority to which `order` and `failures` refer. A certificate
    /// in `issued` that another authority has issued is due for renewal.
    pub directory: String,
    /// The host's addresses at the last attempt to order. New ones bring the next attempt forward.
    pub addresses: BTreeSet<IpAddr>,
    pub issued: Option<Issued>,
    pub order: Option<OpenOrder>,
    pub failures: Failures,
}

/// A certificate that an authority has issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// Chain and key in PEM format, encrypted.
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
    /// The URL at which the authority reports the state of the order.
    pub url: String,
    /// Private key of the new certificate in PEM format, encrypted.
    pub key: SecretBytes,
}

/// The failed orders since the last certificate. Without any, times are zero and `error` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    pub count: u32,
    pub first_at: Timestamp,
    /// The times of as many last failures as the hourly limit of attempts allows, oldest first.
    pub recent: Vec<Timestamp>,
    /// The last error, also if it occurred before an order was placed.
    pub error: String,
    /// Earliest time of the next attempt, after the backoff and `retry_after`.
    pub next_at: Timestamp,
    /// Time before which the authority wants no attempt; zero without a `Retry-After` header.
    pub retry_after: Timestamp,
}

/// The key with which the cluster registers at authorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeAccount {
    /// In PKCS #8 format, encrypted.
    pub key: SecretBytes,
    /// Thumbprint of the key (RFC 7638), which is part of the response to each challenge.
    pub thumbprint: String,
}

/// The decrypted keys that a proxy needs for HTTPS. Nodes keep them in memory only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteKeys {
    /// See [`AcmeAccount::thumbprint`]; empty if the cluster has no account, or the node no proxy.
    pub thumbprint: String,
    /// Chain and key in PEM format, by host.
    pub certificates: BTreeMap<String, SecretBytes>,
}

/// A run of lego in a container, which orders a certificate with the DNS-01 challenge.
#[derive(Clone, Debug)]
pub struct LegoCall {
    pub image: String,
    pub args: Vec<String>,
    pub variables: BTreeMap<String, SecretBytes>,
    /// Contents by their paths below [`LEGO_FILES_DIR`]. Like the variables, they stay in memory.
    pub files: BTreeMap<String, SecretBytes>,
    /// The path below [`LEGO_DIR`] at which lego writes the certificate chain.
    pub chain_file: String,
}

/// The result of a [`LegoCall`]. It lacks `Debug`, because `output` can contain credentials.
pub struct LegoOutcome {
    /// The name of the image, with its digest if it is from a registry.
    pub image: String,
    pub code: i32,
    /// The end of what lego has printed.
    pub output: String,
    /// Empty if lego has written none.
    pub chain: Vec<u8>,
}

/// The context of the encryption of a key: associated data (AEAD) that binds it to its host.
#[must_use]
pub fn key_context(host: &str) -> Vec<u8> {
    format!("certificate of {host}").into_bytes()
}
