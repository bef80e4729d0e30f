//! The exit code of a program to which a request is connected.

use std::sync::{Arc, OnceLock};

use tonic::Request;

/// A shared slot for the result of an `exec` or `attach` request. A caller that wants the result
/// puts a clone into the request's extensions, and reads it after the stream has ended.
#[derive(Clone, Debug, Default)]
pub struct ExitCode(Arc<OnceLock<End>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Exited(i32),
    Detached,
}

impl ExitCode {
    /// `None` while the program runs, and if the client has detached or disconnected first.
    pub fn get(&self) -> Option<i32> {
        match self.0.get()? {
            End::Exited(code) => Some(*code),
            End::Detached => None,
        }
    }

    /// Whether the client has detached, which leaves the program running.
    pub fn is_detached(&self) -> bool {
        self.0.get() == Some(&End::Detached)
    }

    pub(super) fn detach(&self) {
        self.0.get_or_init(|| End::Detached);
    }

    pub(super) fn set(&self, code: i32) {
        self.0.get_or_init(|| End::Exited(code));
    }

    /// The slot in the extensions of the request, or an unshared one if there is none.
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }
}
