//! Errors of controllers and executors.

/// A failed request to a [`crate::Controller`] or [`crate::Executor`].
///
/// Users see the text as the task's error: one sentence with the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request can succeed later and is repeated without limit.
    #[error("{0}")]
    Temporary(String),
    /// The task is rejected or fails.
    #[error("{0}")]
    Fatal(String),
    /// The container has ended for a cause that the managers distinguish, so the task fails.
    #[error("{}", cause.error(detail))]
    Ended { cause: types::task::TaskCause, detail: String },
}

impl Error {
    /// Creates a fatal error from an error with its causes.
    #[must_use]
    pub fn fatal(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::Fatal(failure::chain(error))
    }

    /// Creates a temporary error from an error with its causes.
    #[must_use]
    pub fn temporary(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::Temporary(failure::chain(error))
    }
}
