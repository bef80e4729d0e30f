//! Reasons why there is no certificate.

use instant_acme::Problem;

/// Maximum length of an error text from the ACME server, which is kept in the replicated store.
const DETAIL_CHARS_MAX: usize = 500;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The authority has refused a request, and repeating it would not help.
    #[error("{0}")]
    Refused(String),
    /// A temporary failure: the same certificate order can continue later.
    #[error("{0}")]
    Unavailable(String),
    /// A setting, certificate or key cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// Generating a private key or a certificate signing request has failed.
    #[error("failed to create a key or a request")]
    Key(#[from] rcgen::Error),
    #[error(transparent)]
    Seal(#[from] seal::Error),
    #[error(transparent)]
    Store(#[from] store::ProposeError),
}

impl Error {
    pub(crate) fn invalid(problem: impl ToString) -> Self {
        Self::Invalid(problem.to_string())
    }
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => {
                let is_bad_nonce =
                    problem.r#type.as_ref().is_some_and(|kind| kind.ends_with(":badNonce"));
                // A stale nonce, a rate limit (429) and server errors (5xx) are temporary.
                if is_bad_nonce || matches!(problem.status, Some(429 | 500..)) {
                    Self::Unavailable(detail(&problem))
                } else {
                    Self::Refused(detail(&problem))
                }
            }
            instant_acme::Error::Json(_) => {
                Self::Unavailable("the response is not that of an ACME authority".to_owned())
            }
            other => Self::Unavailable(shortened(&other.to_string())),
        }
    }
}

/// The text of an ACME problem document, shortened for the store.
pub(crate) fn detail(problem: &Problem) -> String {
    let text = problem.detail.as_ref().or(problem.r#type.as_ref());
    shortened(text.map_or("the authority gives no reason", String::as_str))
}

pub(crate) fn shortened(text: &str) -> String {
    text.chars().take(DETAIL_CHARS_MAX).collect()
}
