//! The errors with which the proxy itself answers.

use http::StatusCode;
use proxy_client::FailureKind;

/// Why the proxy answers a request itself instead of a task. The visitor receives the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the host is missing, invalid or ambiguous")]
    InvalidHost,
    #[error("the path is invalid or ambiguous")]
    InvalidPath,
    #[error("the body of the request is invalid")]
    InvalidBody,
    #[error("no route has this host and path")]
    NoRoute,
    #[error("CONNECT is not supported")]
    ConnectMethod,
    #[error("the upload made no progress")]
    SlowUpload,
    #[error("this connection is for another host")]
    Misdirected,
    #[error("the headers are too large")]
    LargeHeaders,
    #[error("the service does not listen on the port of this route, or sent no valid response")]
    NoResponse,
    #[error(
        "the service expects TLS on the port of this route, which needs the option protocol=https"
    )]
    ExpectsTls,
    #[error("the tasks of the service cannot be reached: their nodes may be down")]
    Unreachable,
    #[error("the service has no task that runs and listens on the port of this route")]
    NoTask,
    #[error("the host has no certificate yet")]
    NoCertificate,
    #[error("the proxy cannot take the request now")]
    Unavailable,
    #[error("the service did not respond in time")]
    Timeout,
    #[error("your address may not use this route")]
    ForbiddenAddress,
    #[error("this route needs a user and a password")]
    NoPassword,
    #[error("the user or the password is wrong")]
    WrongPassword,
    #[error("too many passwords wait for their check")]
    TooManyPasswords,
    #[error("the proxy lacks the passwords of this route")]
    MissingPasswords,
    #[error("the site is down for maintenance")]
    Maintenance,
}

impl Refusal {
    /// `None` if neither the service nor the proxy is at fault.
    pub(crate) fn failure(self) -> Option<FailureKind> {
        match self {
            Self::NoResponse => Some(FailureKind::NoResponse),
            Self::ExpectsTls => Some(FailureKind::ExpectsTls),
            Self::Unreachable => Some(FailureKind::Unreachable),
            Self::NoTask => Some(FailureKind::NoTask),
            Self::Unavailable => Some(FailureKind::Overloaded),
            Self::Timeout => Some(FailureKind::Timeout),
            Self::MissingPasswords => Some(FailureKind::MissingPasswords),
            Self::ForbiddenAddress
            | Self::NoPassword
            | Self::WrongPassword
            | Self::TooManyPasswords
            | Self::Maintenance
            | Self::InvalidHost
            | Self::InvalidPath
            | Self::InvalidBody
            | Self::NoRoute
            | Self::ConnectMethod
            | Self::SlowUpload
            | Self::Misdirected
            | Self::LargeHeaders
            | Self::NoCertificate => None,
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::InvalidHost | Self::InvalidPath | Self::InvalidBody => StatusCode::BAD_REQUEST,
            Self::NoPassword | Self::WrongPassword => StatusCode::UNAUTHORIZED,
            Self::ForbiddenAddress => StatusCode::FORBIDDEN,
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::TooManyPasswords => StatusCode::TOO_MANY_REQUESTS,
            Self::ConnectMethod => StatusCode::METHOD_NOT_ALLOWED,
            Self::SlowUpload => StatusCode::REQUEST_TIMEOUT,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::LargeHeaders => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::NoResponse | Self::ExpectsTls | Self::Unreachable => StatusCode::BAD_GATEWAY,
            Self::NoTask
            | Self::NoCertificate
            | Self::Unavailable
            | Self::MissingPasswords
            | Self::Maintenance => StatusCode::SERVICE_UNAVAILABLE,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}
