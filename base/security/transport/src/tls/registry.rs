//! The status of certificates in the cluster: nodes and clients can be removed before their
//! certificates expire.

use std::sync::Arc;

use identity::PeerCertificate;

/// Status in the cluster of a certificate whose signature and validity period are correct.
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

/// Looks up a certificate's status in the cluster's register of nodes and clients.
pub type Registry = Arc<dyn Fn(&PeerCertificate) -> CertificateStatus + Send + Sync>;
