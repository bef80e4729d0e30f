//! Failures of connections and transfers. Callers add registry and image to make a public error.

use std::io;

use rustls::CertificateError::UnknownIssuer;

use super::url::Origin;

/// A failed connection or transfer: `text` is shown to the user, `kind` decides the next attempt.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) text: String,
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Another attempt can succeed.
    Temporary,
    /// Another attempt fails too.
    Permanent,
    /// The server does not use TLS.
    NotTls,
    /// The request may not reach this loopback, link-local or private address.
    InternalAddress,
    /// The server has limited the rate of requests, so the client sends it none for some time.
    RateLimited,
}

impl Failure {
    pub(crate) fn temporary(text: impl Into<String>) -> Self {
        Self { text: text.into(), kind: Kind::Temporary }
    }

    pub(crate) fn permanent(text: impl Into<String>) -> Self {
        Self { text: text.into(), kind: Kind::Permanent }
    }

    /// Explains that the proxy failed, not the server.
    pub(crate) fn of_proxy(self, proxy: &Origin) -> Self {
        Self {
            text: format!("proxy {proxy}: {}", self.text),
            kind: match self.kind {
                // A proxy without TLS must not cause the fallback to plain HTTP for the server.
                Kind::NotTls => Kind::Permanent,
                kind => kind,
            },
        }
    }

    /// Explains errors of the TLS handshake.
    pub(crate) fn from_tls(error: io::Error) -> Self {
        let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match tls_error {
            None => error.into(),
            Some(rustls::Error::InvalidMessage(_)) => {
                Self { text: "the server does not use TLS".to_owned(), kind: Kind::NotTls }
            }
            Some(rustls::Error::InvalidCertificate(UnknownIssuer)) => Self::permanent(
                "the certificate is signed by an unknown authority: save the certificate of its \
                 CA, or a self-signed one itself, as ca.crt in the registry's directory in \
                 /etc/docker/certs.d",
            ),
            Some(other) => Self::permanent(other.to_string()),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::temporary(error.to_string())
    }
}

impl From<hyper::Error> for Failure {
    fn from(error: hyper::Error) -> Self {
        // The last source has the reason, such as a reset connection.
        let outermost: Option<&dyn std::error::Error> = Some(&error);
        let chain: Vec<_> = std::iter::successors(outermost, |cause| cause.source()).collect();
        let reason = chain.last().map_or_else(|| error.to_string(), ToString::to_string);
        // A TLS error after the handshake means that the client certificate is refused or missing.
        let is_tls = chain.iter().any(|cause| {
            let wrapped = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            wrapped.is_some_and(|inner| inner.is::<rustls::Error>())
        });
        // `is_user` marks an error of the request body: the file is unreadable, or has changed.
        if is_tls || error.is_user() { Self::permanent(reason) } else { Self::temporary(reason) }
    }
}
