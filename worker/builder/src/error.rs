//! Errors of builds.

use std::path::{Path, PathBuf};

use dockerfile::Lines;

/// Error of a build. No image was created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The Dockerfile is invalid.
    #[error(transparent)]
    Dockerfile(#[from] dockerfile::Error),
    /// The instruction in these lines has failed.
    #[error("{}", failure::chain(.cause))]
    Instruction { lines: Lines, cause: Box<Self> },
    #[error("process {program:?} did not complete successfully: {reason}")]
    Program { program: String, reason: ProgramFailure },
    /// The build cannot continue. The text is the complete message.
    #[error("{0}")]
    Refused(String),
    /// The source of a copy lacks a file. `hint` is empty, or like ` (did you mean a.txt?)`.
    #[error("{path} was not found{hint}")]
    Missing { path: String, hint: String },
    #[error("failed to {action} {}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Image(#[from] image::Error),
    #[error(transparent)]
    Archive(#[from] archive::Error),
    /// A single operation of the container runtime, such as a mount, has failed.
    #[error(transparent)]
    Runtime(#[from] runtime::RuntimeError),
    /// Creating, running or removing a container has failed.
    #[error(transparent)]
    Container(#[from] runtime::Error),
    #[error("network of the step: {0}")]
    Network(String),
    /// The client does not provide a file or secret.
    #[error("the client has failed: {0}")]
    Client(String),
}

/// The reason why the program of a step was not successful.
#[derive(Debug, thiserror::Error)]
pub enum ProgramFailure {
    /// With the reason. The other variants have the exit code.
    #[error("{0}")]
    NotStarted(String),
    #[error("exit code: {0}")]
    Exited(i32),
    #[error("exit code: {0} (out of memory)")]
    OutOfMemory(i32),
}

impl Error {
    /// The lines of the Dockerfile that have caused it.
    #[must_use]
    pub fn lines(&self) -> Option<Lines> {
        match self {
            Self::Dockerfile(error) => error.lines,
            Self::Instruction { lines, .. } => Some(*lines),
            _ => None,
        }
    }

    #[must_use]
    pub fn exit_code(&self) -> Option<i32> {
        match self {
            Self::Instruction { cause, .. } => cause.exit_code(),
            Self::Program {
                reason: ProgramFailure::Exited(code) | ProgramFailure::OutOfMemory(code),
                ..
            } => Some(*code),
            _ => None,
        }
    }

    pub(crate) fn file(
        action: &'static str,
        path: &Path,
        source: impl Into<std::io::Error>,
    ) -> Self {
        Self::File { action, path: path.to_owned(), source: source.into() }
    }

    /// Attributes the error to these lines of the Dockerfile, unless it is already attributed.
    pub(crate) fn at(self, lines: Lines) -> Self {
        match self {
            Self::Dockerfile(_) | Self::Instruction { .. } => self,
            cause => Self::Instruction { lines, cause: Box::new(cause) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_is_that_of_the_program_and_not_of_its_text() {
        let failed = |reason| {
            Error::Program { program: "echo exit code: 7 ".to_owned(), reason }.at(Lines::at(2))
        };
        assert_eq!(failed(ProgramFailure::Exited(3)).exit_code(), Some(3));
        assert_eq!(failed(ProgramFailure::OutOfMemory(137)).exit_code(), Some(137));
        assert_eq!(failed(ProgramFailure::NotStarted("no user".to_owned())).exit_code(), None);
    }

    #[test]
    fn error_keeps_the_innermost_lines_and_shows_each_cause_once() {
        let error = Error::file("read", Path::new("/a"), std::io::Error::other("broken"));
        let error = error.at(Lines::at(2)).at(Lines::at(5));
        assert_eq!(error.lines(), Some(Lines::at(2)));
        assert_eq!(failure::chain(&error), "failed to read /a: broken");
    }
}
