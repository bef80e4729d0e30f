//! The errors of tasks whose container has disappeared.
//!
//! The status of a task has no field for this cause. The node writes one of these texts into the
//! error, and the orchestrator recognizes it there, so that a restart of a machine does not fail a
//! deployment. Stored tasks and nodes of other releases have the same texts: they must not change.

use std::fmt::Display;

/// Start of [`missing_container_error`].
pub const CONTAINER_MISSING: &str = "No such container";

/// Start of [`lost_container_error`].
pub const CONTAINER_LOST: &str = "the container was lost";

/// The error of a task whose container no longer exists, as after a restart of its machine.
#[must_use]
pub fn missing_container_error(container: impl Display) -> String {
    format!("{CONTAINER_MISSING}: {container}")
}

/// The error of a task whose container has disappeared together with its parent process, the shim.
#[must_use]
pub fn lost_container_error(cause: impl Display) -> String {
    format!("{CONTAINER_LOST}: {cause}")
}

/// Whether the error of a task contains one of the errors of this module.
pub(super) fn is_loss(error: &str) -> bool {
    error.contains(CONTAINER_MISSING) || error.contains(CONTAINER_LOST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_losses_keep_their_text_and_are_recognized() {
        for (error, text) in [
            (missing_container_error("abc"), "No such container: abc"),
            (lost_container_error("no shim"), "the container was lost: no shim"),
        ] {
            assert_eq!(error, text);
            assert!(is_loss(&error), "{error}");
        }
        assert!(!is_loss("task: non-zero exit (1)"));
    }
}
