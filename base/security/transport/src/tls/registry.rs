//! The status of certificates in the cluster: nodes and clients can be removed before their
//! certificates expire.

use std::sync::Arc;

use identity::PeerCertificate;

/// Status of a valid certificate in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateStatus {
    /// The certificate is accepted.
    Good,
    /// The certificate is rejected, because the node was removed or the client revoked.
    Removed,
    /// The certificate was issued to a manager that has become a worker since. It counts as a
    /// worker certificate.
    Demoted,
}

/// Looks up the status of a certificate in the cluster.
pub type Registry = Arc<dyn Fn(&PeerCertificate) -> CertificateStatus + Send + Sync>;
