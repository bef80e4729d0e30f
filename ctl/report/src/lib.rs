//! The state of a swarm in words. The terminal and the dashboard both use these, so that each thing
//! has one name, and each kind of event one sentence. No I/O.

pub mod changes;
pub mod events;
pub mod nodes;
pub mod services;
mod snapshot;
pub mod tasks;
pub mod trials;
pub mod volumes;

pub use findings::{Problem, Subject, problems};
pub use snapshot::{Findings, Job, NodeView, RouteView, ServiceView, Snapshot};

/// Quotes a word for a POSIX shell, if it needs that.
#[must_use]
pub fn quote(word: &str) -> String {
    if !word.is_empty()
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:@=,%".contains(&byte))
    {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// An image without its digest, which is too long for tables and sentences.
#[must_use]
pub fn without_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _)| name)
}
