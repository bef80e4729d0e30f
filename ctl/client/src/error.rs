//! Errors of commands: a message for users and an exit code for scripts.

pub mod texts;

use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use proto::Reason;
use template::TemplateError;
use transport::tls::{CertificateRejection, refusal};
use types::missing::Missing;

use crate::output;

/// Exit code of `run` if the container's program was not executed. Few programs use it themselves.
pub const NOT_EXECUTED: u8 = 125;
const EXIT_USAGE: u8 = 2;
const EXIT_INTERRUPTED: u8 = 130;
/// Maximum number of retries after concurrent changes to an object.
const STALE_RETRIES_MAX: usize = 10;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Usage error, with exit code 2.
    #[error("{0}")]
    Usage(String),
    /// Invalid `--format` template, or a failure to execute it.
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// The daemon is not reachable.
    #[error("{0}")]
    Connect(String),
    /// The daemon or the cluster rejected the request.
    #[error("{}", message(.0))]
    Refused(#[from] tonic::Status),
    /// The response has an unknown format.
    #[error("invalid response from the daemon: {0}")]
    Response(#[from] proto::ConvertError),
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
    /// The operation failed.
    #[error("{0}")]
    Failed(String),
    /// Lines that follow other errors, and show how to solve them.
    #[error("{0}")]
    Advice(String),
    /// Several errors, printed one per line. Without any, the command fails without a message.
    #[error("{}", .0.iter().join("\n"))]
    Several(Vec<Error>),
    /// A program in a container has exited with a code other than 0. `reason` says why it could not
    /// be executed. It is empty if the program ran, because the program reports its own errors.
    #[error("{reason}")]
    Program { code: u8, reason: String },
    /// `run` has failed before its program could be executed.
    #[error("{0}")]
    NotExecuted(Box<Error>),
    /// The user stopped waiting (exit code 130). The operation continues.
    #[error("{0}")]
    Interrupted(String),
    /// The output cannot be written.
    #[error("failed to write output: {0}")]
    Output(#[from] std::io::Error),
}

impl Error {
    /// Converts an error of the file at `path`, for `map_err`.
    pub fn at(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }

    /// 0 if the output pipe was closed, 1 for daemon and cluster errors, 2 for usage errors, 130 if
    /// interrupted, and the exit code of a program in a container.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) | Self::Template(_) => EXIT_USAGE,
            Self::Interrupted(_) => EXIT_INTERRUPTED,
            Self::Program { code, .. } => *code,
            Self::NotExecuted(_) => NOT_EXECUTED,
            Self::Output(error) if error.kind() == std::io::ErrorKind::BrokenPipe => 0,
            Self::Several(errors) => errors.iter().map(Self::exit_code).max().unwrap_or(1),
            Self::Connect(_)
            | Self::Refused(_)
            | Self::Response(_)
            | Self::File { .. }
            | Self::Failed(_)
            | Self::Advice(_)
            | Self::Output(_) => 1,
        }
    }

    /// If the role of the user may not make a call, names the `command` instead of that call.
    pub fn name_refused_command(&mut self, command: &str) {
        match self {
            Self::Several(errors) => {
                for error in errors {
                    error.name_refused_command(command);
                }
            }
            Self::NotExecuted(error) => error.name_refused_command(command),
            Self::Refused(status) => {
                if let Some(refusal) = texts::refusal_without_rpc(status) {
                    *status = tonic::Status::new(status.code(), format!("{refusal}`{command}`"));
                }
            }
            Self::Failed(text) => {
                *text = text.replace(texts::UNNAMED_REFUSAL, &format!("may not call `{command}`"));
            }
            _ => {}
        }
    }

    /// Prints the error, with one line for each failed operation.
    pub fn print(&self) {
        match self {
            Self::Several(errors) => errors.iter().for_each(Self::print),
            Self::Output(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {}
            Self::Program { reason, .. } if reason.is_empty() => {}
            Self::Interrupted(text) | Self::Advice(text) => output::note_text(text),
            Self::Usage(_)
            | Self::Template(_)
            | Self::Connect(_)
            | Self::Refused(_)
            | Self::Response(_)
            | Self::File { .. }
            | Self::Failed(_)
            | Self::Program { .. }
            | Self::NotExecuted(_)
            | Self::Output(_) => output::note(format_args!("error: {self}")),
        }
    }

    /// The reason why the daemon refused the request.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Refused(status) => Reason::of(status),
            _ => None,
        }
    }

    /// The error for an object that the client itself has not found.
    pub fn not_found(missing: &Missing, message: String) -> Self {
        proto::reason::with_missing(tonic::Status::not_found(message), missing).into()
    }

    /// The object that the user has named, and that does not exist.
    pub fn missing(&self) -> Option<Missing> {
        match self {
            Self::Refused(status) => proto::reason::missing(status),
            Self::NotExecuted(cause) => cause.missing(),
            _ => None,
        }
    }

    /// Whether the connection to the daemon has ended, so that the next request needs a new one.
    pub fn is_lost_connection(&self) -> bool {
        // Only a status that the transport has created on this side has a source.
        matches!(self, Self::Refused(status)
            if texts::is_lost_connection(status) || std::error::Error::source(status).is_some())
    }

    pub fn has_code(&self, code: tonic::Code) -> bool {
        matches!(self, Self::Refused(status) if status.code() == code)
    }

    /// The same error as one about a machine or node.
    pub fn about(self, subject: &str) -> Self {
        match self {
            Self::Several(errors) => {
                Self::Several(errors.into_iter().map(|error| error.about(subject)).collect())
            }
            Self::Interrupted(_) => self,
            _ => Self::Failed(format!("{subject}: {self}")),
        }
    }

    pub fn is_missing(&self) -> bool {
        self.has_code(tonic::Code::NotFound)
    }

    /// True if the daemon is not a manager, and the request concerns the cluster.
    pub fn needs_manager(&self) -> bool {
        self.reason() == Some(Reason::NotManager)
    }

    /// Success without errors, otherwise the only error or all of them.
    pub fn join(mut errors: Vec<Self>) -> Result<(), Self> {
        match errors.len() {
            0 => Ok(()),
            1 => Err(errors.remove(0)),
            _ => Err(Self::Several(errors)),
        }
    }
}

/// Runs `change`, which reads an object and writes it back. Repeats it if the managers refuse the
/// write because the object has changed in between.
pub async fn retry_if_stale<T>(change: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    for _ in 0..STALE_RETRIES_MAX {
        match change().await {
            Err(Error::Refused(status)) if status.code() == tonic::Code::Aborted => {}
            result => return result,
        }
    }
    change().await
}

/// The text of a status for the user, with advice where the daemon cannot give it.
fn message(status: &tonic::Status) -> String {
    const UNKNOWN_RESULT: &str = "a requested change may still be applied";
    if let Some(CertificateRejection::OurCertificate) = refusal(status) {
        return "certificate rejected: it expired or the root CA was rotated; create a new one \
                with `swarmctl client renew NAME` on a manager"
            .to_owned();
    }
    // Only a status that the transport has created on this side has a source.
    let is_transport_error = std::error::Error::source(status).is_some()
        && matches!(status.code(), tonic::Code::Unavailable | tonic::Code::Unknown);
    let unnamed = texts::refusal_without_rpc(status).map(|start| format!("{start}this command"));
    let text = unnamed.as_deref().unwrap_or(status.message());
    if text.is_empty() {
        format!("the daemon returned {:?} without a message", status.code())
    } else if texts::is_lost_connection(status) {
        format!("lost the connection to the daemon: containers keep running, and {UNKNOWN_RESULT}")
    } else if texts::is_denied_to_role(status) {
        format!("{text}: use a client with the role operator, or run it on a manager")
    } else if texts::is_denied_to_operator(status) {
        format!("{text}: run it on the machine itself, or with an SSH context")
    } else if is_transport_error {
        format!("lost the connection to the daemon: {text}; {UNKNOWN_RESULT}")
    } else if status.code() == tonic::Code::InvalidArgument {
        report::changes::with_key(text)
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_stale_versions_are_retried() {
        for (code, expected_attempts) in
            [(tonic::Code::Aborted, STALE_RETRIES_MAX + 1), (tonic::Code::NotFound, 1)]
        {
            let attempts = std::cell::Cell::new(0);
            let change = async || -> Result<(), Error> {
                attempts.set(attempts.get() + 1);
                Err(tonic::Status::new(code, "refused").into())
            };
            retry_if_stale(change).await.unwrap_err();
            assert_eq!(attempts.get(), expected_attempts, "{code:?}");
        }
    }

    #[test]
    fn reason_in_the_metadata_needs_no_known_text() {
        let status = tonic::Status::failed_precondition("another text");
        assert!(!Error::from(status.clone()).needs_manager());
        assert!(Error::from(Reason::NotManager.attach(status)).needs_manager());
    }

    #[test]
    fn reader_learns_the_role_that_it_needs() {
        let denied = tonic::Status::permission_denied("a remote reader may not call /a.B/C");
        assert!(
            message(&denied).contains("call this command: use a client with the role operator")
        );
        let local = tonic::Status::permission_denied("a remote operator may not call /a.B/C");
        assert!(message(&local).contains("SSH context"));
    }

    #[test]
    fn refusal_names_the_command() {
        for (text, expected) in [
            (
                "a remote deployer may not call /a.B/C",
                "a remote deployer may not call `swarmctl node ls`: use a client with the role",
            ),
            ("a remote operator may not call /a.B/C", "may not call `swarmctl node ls`: run it on"),
            ("the stack is not yours", "the stack is not yours"),
        ] {
            let mut error = Error::Several(vec![tonic::Status::permission_denied(text).into()]);
            error.name_refused_command("swarmctl node ls");
            assert!(error.to_string().contains(expected), "{error}");
            let mut of_node = Error::from(tonic::Status::permission_denied(text)).about("n1");
            of_node.name_refused_command("swarmctl node ls");
            assert!(of_node.to_string().contains(expected), "{of_node}");
        }
    }

    #[test]
    fn failed_reconnection_names_the_daemon() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let status = tonic::Status::from_error(Box::new(tonic::ConnectError(Box::new(refused))));
        assert!(message(&status).starts_with("lost the connection to the daemon"));
        assert_eq!(message(&tonic::Status::unavailable("no leader")), "no leader");
    }
}
