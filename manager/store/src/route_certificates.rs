//! The certificates of routes.

use types::Version;
use types::certificate::key_context;
use types::route::{Route, Tls};
use types::secret::ContentKey;

use crate::State;

/// An X.509 certificate chain with its key, encrypted with the key that also protects secrets.
pub struct SealedChain<'a> {
    pub sealed: &'a [u8],
    /// Authenticated data of the encryption.
    pub context: Vec<u8>,
    /// Version of the object that contains it.
    pub version: Version,
}

impl State {
    /// The certificate that a route has now.
    pub fn chain(&self, route: &Route) -> Option<SealedChain<'_>> {
        match &route.tls {
            Tls::Off => None,
            Tls::Auto => {
                let certificate = self.certificate(&route.host)?;
                Some(SealedChain {
                    sealed: certificate.issued.as_ref()?.pem.bytes(),
                    context: key_context(&route.host),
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
