//! The exit code of a program to which a request is connected.

use std::sync::{Arc, OnceLock};

use tonic::Request;

/// The exit code of the program to which a request is connected. A server that needs it adds it to the
/// extensions of the request.
#[derive(Clone, Debug, Default)]
pub struct ExitCode(Arc<OnceLock<End>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Exited(i32),
    Detached,
}

impl ExitCode {
    /// `None` while the program runs, and if its client has disconnected.
    pub fn get(&self) -> Option<i32> {
        match self.0.get()? {
            End::Exited(code) => Some(*code),
            End::Detached => None,
        }
    }

    /// Whether the user has left the program on purpose.
    pub fn is_detached(&self) -> bool {
        self.0.get() == Some(&End::Detached)
    }

    pub(super) fn detach(&self) {
        self.0.get_or_init(|| End::Detached);
    }

    pub(super) fn set(&self, code: i32) {
        self.0.get_or_init(|| End::Exited(code));
    }

    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }
}
