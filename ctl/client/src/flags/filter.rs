//! `--filter KEY=VALUE`: validates filters, and converts them for requests to the managers.

use proto::control as wire;
pub use types::filter::{Filter, Filters, InvalidFilter};

use crate::error::Error;

impl From<InvalidFilter> for Error {
    fn from(error: InvalidFilter) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<selection::Error> for Error {
    fn from(error: selection::Error) -> Self {
        Self::Usage(error.to_string())
    }
}

/// Checks the keys before the program connects, and converts the filters to messages.
pub fn checked(filters: &[Filter], valid_keys: &[&str]) -> Result<Vec<wire::Filter>, Error> {
    // This only validates the keys, because the managers apply the filters.
    Filters::new(filters, valid_keys)?;
    Ok(filters.iter().map(Into::into).collect())
}
