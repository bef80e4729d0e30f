//! The authors of changes, for the audit log.

/// The user who has made a change or a request to a container, and where the request came from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Author {
    /// The user, such as `client ci` for the remote client with the name `ci`.
    pub user: String,
    /// Address or name of the machine of the user.
    pub origin: String,
    /// ID of the client certificate; empty for users of the local socket.
    pub certificate: String,
    /// Name of the request, such as `UpdateService`.
    pub request: String,
}
