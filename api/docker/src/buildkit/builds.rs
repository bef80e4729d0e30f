//! The state that the requests of builds share.

use tokio::sync::broadcast;

use super::session::Sessions;

/// Maximum number of cancellations that a build has not looked at.
const CANCELED_MAX: usize = 64;

/// The connections of clients that build.
pub struct Builds {
    pub(crate) sessions: Sessions,
    /// IDs of builds to end.
    pub(crate) canceled: broadcast::Sender<String>,
}

impl Default for Builds {
    fn default() -> Self {
        Self {
            sessions: Sessions::default(),
            canceled: broadcast::Sender::new(CANCELED_MAX),
        }
    }
}
