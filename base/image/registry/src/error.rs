//! Errors of registry requests.

use std::io;
use std::path::PathBuf;

use http::StatusCode;

use oci::{Digest, InvalidDigest, manifest};
use types::login::LoginOwner;

/// A request to a registry failed. `subject` is the name of the image, or the word `login` or
/// `search`. If the registry has refused the request, `reason` is the explanation in its response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The registry does not have the repository, tag, manifest or blob.
    #[error("{subject} not found in registry {registry}: {reason}")]
    NotFound { subject: String, registry: String, reason: String },
    /// The registry refuses the `action` (`pull` or `push`). Many do so for a missing repository.
    #[error(
        "{action} access denied for {subject}, repository does not exist or may require \
         'swarmctl login': {reason}"
    )]
    Denied { action: &'static str, subject: String, reason: String },
    /// The registry refuses the user name, password or token.
    #[error("registry {registry} refused the credentials for {subject}: {reason}")]
    InvalidCredentials { subject: String, registry: String, reason: String },
    /// The registry refuses each of these logins, and does not provide the image without one.
    #[error(
        "registry {registry} refused {} for {subject}: {reason}: if the name is right, {}",
        owners.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and "),
        owners.iter().map(|owner| owner.remedy(registry)).collect::<Vec<_>>().join(", or ")
    )]
    LoginsRefused { subject: String, registry: String, owners: Vec<LoginOwner>, reason: String },
    /// The registry sent an unexpected status. 429 means that its rate limit is exceeded.
    #[error("registry {registry} responded to the request for {subject} with {status}: {reason}")]
    Status { subject: String, registry: String, status: StatusCode, reason: String },
    /// No connection, or an interrupted one. If `is_temporary`, a retry can succeed unchanged.
    #[error("cannot reach registry {registry} for {subject}: {reason}")]
    Unreachable { subject: String, registry: String, reason: String, is_temporary: bool },
    /// The response does not follow the protocol.
    #[error("registry {registry} sent an invalid response for {subject}: {reason}")]
    InvalidResponse { subject: String, registry: String, reason: String },
    /// The content does not have the expected digest.
    #[error(
        "registry {registry} sent wrong content for {subject}: expected {expected}, got {actual}"
    )]
    WrongContent { subject: String, registry: String, expected: Digest, actual: Digest },
    /// The content does not have the size that the manifest states.
    #[error(
        "registry {registry} sent {actual} bytes for {digest} of {subject}, expected {expected}"
    )]
    WrongSize { subject: String, registry: String, digest: Digest, expected: u64, actual: u64 },
    /// `what`, which is `the manifest` or `the configuration`, is larger than allowed.
    #[error("registry {registry} sent more than {limit} bytes for {what} of {subject}")]
    TooLarge { what: &'static str, subject: String, registry: String, limit: u64 },
    /// The manifest cannot be used.
    #[error(transparent)]
    Manifest(#[from] manifest::Error),
    /// The digest in an image reference uses another algorithm than SHA-256.
    #[error(transparent)]
    InvalidDigest(#[from] InvalidDigest),
    /// The text is not the name of a registry.
    #[error("`{0}` is not a registry: a host with a dot, a port or the name `localhost` is needed")]
    InvalidRegistry(String),
    /// A file with settings of a registry cannot be used.
    #[error("invalid registry settings in {}: {reason}", path.display())]
    Settings { path: PathBuf, reason: String },
    /// The registry has failed, and so have some of its mirrors.
    #[error("{registry_error} ({mirror_errors})")]
    WithMirrors { registry_error: Box<Error>, mirror_errors: String },
    /// The file to upload cannot be used.
    #[error("cannot upload {}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl Error {
    /// Whether the registry does not have the image.
    pub fn is_not_found(&self) -> bool {
        matches!(self.without_mirrors(), Self::NotFound { .. })
    }

    /// Whether the registry refuses access or the credentials.
    pub fn is_denied(&self) -> bool {
        matches!(
            self.without_mirrors(),
            Self::Denied { .. } | Self::InvalidCredentials { .. } | Self::LoginsRefused { .. }
        )
    }

    pub(crate) fn is_rate_limit(&self) -> bool {
        matches!(self.without_mirrors(), Self::Status { status: StatusCode::TOO_MANY_REQUESTS, .. })
    }

    /// Whether the registry is unreachable, overloaded or limits requests. Such an error says
    /// nothing about the image, so the caller may look for it elsewhere.
    pub fn is_unavailable(&self) -> bool {
        match self.without_mirrors() {
            Self::Unreachable { .. } => true,
            Self::Status { status, .. } => is_temporary_status(*status),
            _ => false,
        }
    }

    /// The error of the registry itself, without the errors of mirrors.
    fn without_mirrors(&self) -> &Self {
        match self {
            Self::WithMirrors { registry_error, .. } => registry_error,
            other => other,
        }
    }

    /// Adds the error texts of mirrors, if there are any.
    pub(crate) fn with_mirrors(self, texts: &[String]) -> Self {
        if texts.is_empty() {
            return self;
        }
        Self::WithMirrors { registry_error: Box::new(self), mirror_errors: texts.join("; ") }
    }

    /// The cause, without the image and the registry.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::NotFound { reason, .. }
            | Self::Denied { reason, .. }
            | Self::InvalidCredentials { reason, .. }
            | Self::Unreachable { reason, .. }
            | Self::InvalidResponse { reason, .. } => reason.clone(),
            Self::Status { status, reason, .. } => format!("{status}: {reason}"),
            other => other.to_string(),
        }
    }

    /// Whether the same request can succeed later. Errors of mirrors are only added after this.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable { is_temporary, .. } => *is_temporary,
            other => other.is_unavailable(),
        }
    }
}

fn is_temporary_status(status: StatusCode) -> bool {
    match status {
        StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT => true,
        // A missing feature does not appear with a retry.
        StatusCode::NOT_IMPLEMENTED => false,
        _ => status.is_server_error(),
    }
}

impl From<tls_client::PemFileError> for Error {
    fn from(error: tls_client::PemFileError) -> Self {
        let tls_client::PemFileError { path, reason } = error;
        Self::Settings { path, reason }
    }
}
