//! Errors of keys, signing requests and certificates.

/// An error in a key, a signing request or a certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system returned no random bytes.
    #[error("failed to read random bytes from the operating system")]
    Random(#[source] getrandom::Error),
    /// The text is not valid PEM.
    #[error("{what} is not valid PEM: {why}")]
    Pem {
        /// The object that was parsed.
        what: &'static str,
        why: String,
    },
    /// The private key cannot be read, generated or used.
    #[error("cannot {doing} the private key")]
    Key {
        /// The verb for the message, such as `read`.
        doing: &'static str,
        #[source]
        source: rcgen::Error,
    },
    /// The key is encrypted.
    #[error("the private key is encrypted")]
    KeyEncrypted,
    /// The signing request is damaged, too large, or not signed by its own key.
    #[error("invalid certificate request: {why}")]
    Request { why: String },
    /// The certificate has invalid content.
    #[error("{what} is invalid: {why}")]
    Certificate { what: &'static str, why: String },
    /// The key does not match the certificate.
    #[error("the private key does not match {what}")]
    KeyMismatch { what: &'static str },
    /// No root CA of the bundle issued the certificate.
    #[error("the node certificate was not issued by this cluster's root CA")]
    Untrusted(#[source] rustls::Error),
    /// Signing a certificate failed.
    #[error("cannot sign a certificate")]
    Sign(#[source] rcgen::Error),
}
