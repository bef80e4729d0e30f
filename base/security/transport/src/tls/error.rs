//! Errors of connections between nodes.

use std::error::Error as StdError;
use std::io;
use std::time::Duration;

use identity::NodeIdentity;
use rustls::{AlertDescription, CertificateError};

use super::ExpectRole;

/// Alerts that a peer can send if it rejects our certificate.
const CERTIFICATE_ALERTS: [AlertDescription; 9] = [
    AlertDescription::BadCertificate,
    AlertDescription::UnsupportedCertificate,
    AlertDescription::CertificateRevoked,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateUnknown,
    AlertDescription::UnknownCA,
    AlertDescription::AccessDenied,
    // If two root CAs have the same name, the signature is invalid instead of the issuer unknown.
    AlertDescription::DecryptError,
    AlertDescription::CertificateRequired,
];

/// A connection error, or a problem with this node's own certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("this node has no certificate: it is not part of a cluster")]
    NoIdentity,
    /// rustls rejects the key, the chain or the root CAs.
    #[error("invalid node certificate for TLS")]
    Config(#[source] rustls::Error),
    #[error("invalid address {addr:?}: expected host:port")]
    Address {
        addr: String,
        #[source]
        source: tonic::transport::Error,
    },
    /// The TCP connection failed.
    #[error("failed to connect to {addr}")]
    Connect {
        addr: String,
        #[source]
        source: io::Error,
    },
    #[error("connection to {addr} timed out after {after:?}")]
    Timeout { addr: String, after: Duration },
    /// The TLS handshake failed. [`refusal`] determines whether a certificate was rejected.
    #[error("TLS handshake with {addr} failed")]
    Handshake {
        addr: String,
        /// Contains a `rustls::Error` unless the TCP connection failed.
        #[source]
        source: io::Error,
    },
    /// The peer's certificate was issued by a trusted root CA, but is not a node certificate.
    #[error("the certificate of {addr} is not a valid node certificate")]
    Certificate {
        addr: String,
        #[source]
        source: identity::Error,
    },
    /// The peer has a valid certificate, but is another node or belongs to another cluster.
    #[error(
        "{addr} is {role} {node} of cluster {cluster}, not the expected {expected}",
        role = found.role, node = found.node_id, cluster = found.cluster_id
    )]
    WrongPeer { addr: String, found: Box<NodeIdentity>, expected: ExpectRole },
    /// The first connection of a gRPC channel failed. Its source can be another of these errors.
    #[error("failed to reach {addr}")]
    Unreachable {
        addr: String,
        #[source]
        source: tonic::transport::Error,
    },
}

/// The certificate that was rejected during a connection attempt.
#[derive(Clone, Debug, PartialEq)]
pub enum CertificateRejection {
    /// The peer rejected our certificate: it is expired, missing, or belongs to another cluster.
    OurCertificate,
    /// We rejected the peer's certificate.
    TheirCertificate(CertificateError),
}

/// Searches an error and its sources for a rejected certificate.
///
/// With TLS 1.3, a client learns only after the handshake that the server rejected its certificate.
/// Callers must therefore check the error of the first RPC too, not only that of connecting.
#[must_use]
pub fn refusal(error: &(dyn StdError + 'static)) -> Option<CertificateRejection> {
    for cause in std::iter::successors(Some(error), |&outer| outer.source()) {
        if let Some(found) = find_rustls(cause) {
            return rejection_of(found);
        }
        if is_rejection_text(cause) {
            return Some(CertificateRejection::OurCertificate);
        }
    }
    None
}

/// Whether the peer's certificate has expired or is not valid yet, according to the clock of this
/// machine. The cause can also be a wrong clock.
#[must_use]
pub fn is_outside_validity(error: &(dyn StdError + 'static)) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        refusal(error),
        Some(CertificateRejection::TheirCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        ))
    )
}

/// The rustls error that `error` is or wraps. `io::Error::source` skips the wrapped error, so
/// walking the sources alone would miss it.
fn find_rustls<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    if let Some(found) = error.downcast_ref::<rustls::Error>() {
        return Some(found);
    }
    let wrapped: &'a (dyn StdError + 'static) =
        error.downcast_ref::<io::Error>().and_then(io::Error::get_ref)?;
    find_rustls(wrapped)
}

fn rejection_of(error: &rustls::Error) -> Option<CertificateRejection> {
    match error {
        rustls::Error::InvalidCertificate(reason) => {
            Some(CertificateRejection::TheirCertificate(reason.clone()))
        }
        rustls::Error::AlertReceived(alert) if CERTIFICATE_ALERTS.contains(alert) => {
            Some(CertificateRejection::OurCertificate)
        }
        // All other rustls errors are unrelated to certificates.
        _ => None,
    }
}

/// Whether `error` has the text of a certificate alert. The text is compared because the HTTP/2
/// library drops the type of an error on an established connection.
fn is_rejection_text(error: &(dyn StdError + 'static)) -> bool {
    let text = error.to_string();
    CERTIFICATE_ALERTS
        .into_iter()
        .any(|alert| text == rustls::Error::AlertReceived(alert).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expired_and_future_certificates_are_outside_validity() {
        let handshake = |reason| Error::Handshake {
            addr: "10.0.0.1:2377".to_owned(),
            source: io::Error::other(rustls::Error::InvalidCertificate(reason)),
        };
        assert!(is_outside_validity(&handshake(CertificateError::NotValidYet)));
        assert!(is_outside_validity(&handshake(CertificateError::Expired)));
        assert!(!is_outside_validity(&handshake(CertificateError::UnknownIssuer)));
    }
}
