//! Credentials of registries: passwords, identity tokens and registry tokens.

use std::fmt;

use serde::{Deserialize, Serialize};
use zeroize::Zeroize as _;

/// Credentials of a registry. `Debug` hides the secret parts; memory is cleared on drop.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credentials {
    /// A user name with a password or access token.
    Password { username: String, password: String },
    /// A token from a login. The client exchanges it for short-lived tokens.
    IdentityToken {
        /// Empty if the token comes from a credential helper, which stores no name with it.
        username: String,
        token: String,
    },
    /// A token that is sent to the registry as it is.
    RegistryToken(String),
}

/// The user name with which Azure marks a password as an identity token.
const AZURE_TOKEN_USER: &str = "00000000-0000-0000-0000-000000000000";

impl Credentials {
    /// Password credentials. As in Docker, `None` if the name or the password is empty.
    pub(crate) fn password(username: String, password: String) -> Option<Self> {
        let is_complete = !username.is_empty() && !password.is_empty();
        is_complete.then_some(Self::Password { username, password })
    }

    /// The user name. Empty for a registry token, and for some identity tokens.
    pub fn username(&self) -> &str {
        match self {
            Self::Password { username, .. } | Self::IdentityToken { username, .. } => username,
            Self::RegistryToken(_) => "",
        }
    }

    /// The identity token, if these credentials are one.
    pub(crate) fn identity_token(&self) -> Option<&str> {
        match self {
            Self::IdentityToken { token, .. } => Some(token),
            Self::Password { username, password } if username == AZURE_TOKEN_USER => Some(password),
            Self::Password { .. } | Self::RegistryToken(_) => None,
        }
    }

    fn secret_mut(&mut self) -> &mut String {
        match self {
            Self::Password { password, .. } => password,
            Self::IdentityToken { token, .. } | Self::RegistryToken(token) => token,
        }
    }
}

impl Drop for Credentials {
    fn drop(&mut self) {
        self.secret_mut().zeroize();
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::Password { .. } => "Password",
            Self::IdentityToken { .. } => "IdentityToken",
            Self::RegistryToken(_) => "RegistryToken",
        };
        f.debug_struct(name).field("username", &self.username()).finish_non_exhaustive()
    }
}
