//! Errors of keys, signing requests and certificates.

/// An error in a key, a signing request or a certificate. In all variants, `what` names the object,
/// such as `the node certificate`, and `why` is the reason.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read random bytes from the operating system")]
    Random(#[source] getrandom::Error),
    #[error("{what} is not valid PEM: {why}")]
    Pem { what: &'static str, why: String },
    /// The private key cannot be read, generated or used.
    #[error("cannot {doing} the private key")]
    Key {
        /// The verb for the message, such as `read`.
        doing: &'static str,
        #[source]
        source: rcgen::Error,
    },
    #[error("the private key is encrypted")]
    KeyEncrypted,
    /// The signing request is damaged, too large, or not signed by its own key.
    #[error("invalid certificate request: {why}")]
    Request { why: String },
    #[error("{what} is invalid: {why}")]
    Certificate { what: &'static str, why: String },
    #[error("the private key does not match {what}")]
    KeyMismatch { what: &'static str },
    /// None of the trusted root CAs has issued the certificate.
    #[error("the node certificate was not issued by this cluster's root CA")]
    Untrusted(#[source] rustls::Error),
    #[error("cannot sign a certificate")]
    Sign(#[source] rcgen::Error),
}
