//! The certificates of routes. A host directly below a wildcard with `tls=dns` uses the certificate
//! of the wildcard. While one of both replaces the other, the host keeps the one that exists.

use types::certificate::key_context;
use types::route::{Route, Tls};
use types::secret::ContentKey;
use types::{Certificate, Version};

use crate::State;

/// An X.509 certificate chain with its key, encrypted with the key that also protects secrets.
pub struct SealedChain<'a> {
    pub sealed: &'a [u8],
    /// Authenticated data of the encryption.
    pub context: Vec<u8>,
    /// Version of the object that contains it.
    pub version: Version,
}

/// The wildcard that matches a host. That of a wildcard is itself.
fn wildcard_of(host: &str) -> String {
    format!("*.{}", host.split_once('.').map_or("", |(_, parent)| parent))
}

impl State {
    /// The host for which the leader orders the certificate of a route with `tls=auto` or `tls=dns`.
    pub fn certificate_host(&self, route: &Route) -> String {
        let wildcard = wildcard_of(&route.host);
        let is_ordered = self.cluster().is_some_and(|cluster| cluster.spec.acme_dns().is_some())
            && self.routes_of_host(&wildcard).any(|(other, _)| other.tls == Tls::Dns);
        // A wildcard that never gets its certificate must not end the renewals of a working site.
        let is_covered = is_ordered
            && (self.issued_certificate(&wildcard).is_some()
                || self.issued_certificate(&route.host).is_none());
        if is_covered { wildcard } else { route.host.clone() }
    }

    /// The issued certificate with which proxies serve a route with `tls=auto` or `tls=dns`.
    pub fn served_certificate(&self, route: &Route) -> Option<&Certificate> {
        self.issued_certificate(&self.certificate_host(route))
            .or_else(|| self.issued_certificate(&wildcard_of(&route.host)))
    }

    fn issued_certificate(&self, host: &str) -> Option<&Certificate> {
        let certificate: &Certificate = self.certificate(host)?;
        certificate.issued.is_some().then_some(certificate)
    }

    /// The certificate that a route has now.
    pub fn chain(&self, route: &Route) -> Option<SealedChain<'_>> {
        match &route.tls {
            Tls::Off => None,
            Tls::Auto | Tls::Dns => {
                let certificate = self.served_certificate(route)?;
                Some(SealedChain {
                    sealed: certificate.issued.as_ref()?.pem.bytes(),
                    context: key_context(&certificate.host),
                    version: certificate.meta.version,
                })
            }
            Tls::Secret(name) => {
                let secret = self.secret_by_name(name)?;
                let newest = secret.versions.last()?;
                // The data of a stored secret is the same for all tasks.
                let key = ContentKey { id: secret.id.into(), version: newest.number, task: None };
                Some(SealedChain {
                    sealed: newest.data.bytes(),
                    context: key.context(),
                    version: secret.meta.version,
                })
            }
        }
    }
}
