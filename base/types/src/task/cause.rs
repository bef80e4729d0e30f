//! The causes with which tasks fail.
//!
//! The error of a task is a fixed heading for its cause, followed by a detail that can contain the
//! output of the application, as in `unhealthy container: exit code 1: no database`. Decisions only
//! use the cause.

/// The reason why a node has failed or rejected a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskCause {
    /// The program has exited with this code, which is not 0.
    Exited(i32),
    /// The health check has failed, or the program did not listen in time.
    Unhealthy,
    /// The container has disappeared together with its parent process, the shim.
    Lost,
    /// The container no longer exists, as after a restart of its machine.
    Missing,
    /// Anything else, which only the error describes.
    Other,
}

impl TaskCause {
    /// The start of the error. Docker's clients search for these texts.
    #[must_use]
    pub fn heading(self) -> Option<String> {
        match self {
            Self::Exited(code) => Some(format!("task: non-zero exit ({code})")),
            Self::Unhealthy => Some("unhealthy container".to_owned()),
            Self::Lost => Some("the container was lost".to_owned()),
            Self::Missing => Some("No such container".to_owned()),
            Self::Other => None,
        }
    }

    /// The cause whose [heading](Self::heading) begins an error. An error can end with the output of
    /// an application, but never begins with it.
    #[must_use]
    pub fn of_error(error: &str) -> Option<Self> {
        if let Some(rest) = error.strip_prefix("task: non-zero exit (") {
            let (code, _) = rest.split_once(')')?;
            return code.parse().ok().map(Self::Exited);
        }
        match error.split_once(": ")? {
            ("unhealthy container", _) => Some(Self::Unhealthy),
            ("the container was lost", _) => Some(Self::Lost),
            ("No such container", id) if id.parse::<crate::TaskId>().is_ok() => Some(Self::Missing),
            _ => None,
        }
    }

    /// The error of a task with this cause.
    #[must_use]
    pub fn error(self, detail: &str) -> String {
        match self.heading() {
            Some(heading) if detail.is_empty() => heading,
            Some(heading) => format!("{heading}: {detail}"),
            None => detail.to_owned(),
        }
    }

    /// The error without its heading, for a sentence that states the cause in other words.
    #[must_use]
    pub fn detail(self, error: &str) -> &str {
        let rest = self.heading().and_then(|heading| error.strip_prefix(&heading));
        rest.map_or(error, |rest| rest.strip_prefix(": ").unwrap_or(rest))
    }
}
