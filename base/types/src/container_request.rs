//! Requests such as `exec` from users to containers. Managers permit them, and nodes record them.

use crate::deployer::Confinement;
use crate::{Author, TaskId};

/// Maximum length of [`ContainerRequest::subject`] in bytes, without the ellipsis.
const SUBJECT_BYTES_MAX: usize = 1024;

/// The description of a request that its events contain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerRequest {
    /// Name of the RPC, such as `Exec`.
    pub method: String,
    /// `None` if the request is about several containers.
    pub task: Option<TaskId>,
    /// The user, such as `client ci` for the remote client with the name `ci`.
    pub user: String,
    /// Address or name of the machine of the user.
    pub origin: String,
    /// ID of the client certificate. As in [`Author`], it is empty for users of the local socket.
    pub certificate: String,
    /// The command, path or port. Never contains environment variables or input.
    pub subject: String,
    /// Set if the user is a deployer.
    pub confinement: Option<Confinement>,
}

impl ContainerRequest {
    /// The author of the events of this request.
    pub fn author(&self) -> Author {
        Author {
            user: self.user.clone(),
            origin: self.origin.clone(),
            certificate: self.certificate.clone(),
            request: self.method.clone(),
        }
    }

    /// Names of the events at the start and at the end of the request, as in Docker where it has
    /// such events. `None` for requests that only inspect the container, which are not recorded.
    pub fn events(&self) -> Option<(&'static str, &'static str)> {
        match self.method.as_str() {
            "Exec" => Some(("exec_start", "exec_die")),
            "Attach" => Some(("attach", "detach")),
            "Forward" => Some(("forward_start", "forward_end")),
            "ReadFiles" => Some(("copy_from_start", "copy_from_end")),
            "WriteFiles" => Some(("copy_to_start", "copy_to_end")),
            "Build" => Some(("build_start", "build_end")),
            _ => None,
        }
    }
}

/// Truncates a long [`ContainerRequest::subject`], and marks the cut with an ellipsis.
#[must_use]
pub fn shortened(mut subject: String) -> String {
    if subject.len() > SUBJECT_BYTES_MAX {
        subject.truncate(subject.floor_char_boundary(SUBJECT_BYTES_MAX));
        subject.push_str("...");
    }
    subject
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_subjects_are_shortened_between_characters() {
        assert_eq!(shortened("sh -c ls".to_owned()), "sh -c ls");
        let long = shortened("é".repeat(SUBJECT_BYTES_MAX) + "!");
        assert_eq!(long, "é".repeat(SUBJECT_BYTES_MAX / 2) + "...");
    }
}
