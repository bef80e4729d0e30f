//! Context document: the endpoint and credentials of a cluster. Stored contexts, exported contexts
//! and the output of `swarmctl client create` use the same format.

use serde::{Deserialize, Serialize};
use types::FormatVersion;

use crate::connection::daemon_address::DaemonAddress;
use crate::error::Error;

/// Maximum size of a document, in bytes.
pub const LEN_MAX: u64 = 256 * 1024;

const VERSION: u32 = 1;

#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
// Omits the private key.
#[debug("Document {{ name: {name:?}, address: {:?}, .. }}", self.address())]
#[serde(rename_all = "PascalCase")]
pub struct Document {
    #[serde(default)]
    pub version: FormatVersion<VERSION>,
    /// Name of the context. For stored contexts, the file name takes precedence.
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    #[serde(flatten)]
    pub endpoint: Endpoint,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Endpoint {
    /// A daemon on this host, or on another one over SSH.
    #[serde(rename_all = "PascalCase")]
    Socket {
        /// `unix:///path` or `ssh://user@host`.
        host: String,
    },
    /// Managers that are reached over TLS.
    #[serde(rename_all = "PascalCase")]
    Remote {
        /// `host:port` of each manager.
        managers: Vec<String>,
        /// PEM bundle of the root CA certificates.
        root: String,
        /// Client certificate in PEM format.
        certificate: String,
        /// Private key in PEM format. Anyone with this key has the permissions of the client.
        key: String,
    },
}

impl Document {
    pub fn parse(text: &str) -> Result<Self, Error> {
        let document: Self = serde_json::from_str(text)
            .map_err(|error| Error::Failed(format!("invalid context: {error}")))?;
        document.check()?;
        Ok(document)
    }

    pub fn text(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("all map keys are strings");
        text.push('\n');
        text
    }

    /// Validates the endpoint and credentials without a connection.
    pub fn check(&self) -> Result<(), Error> {
        match &self.endpoint {
            Endpoint::Socket { host } => DaemonAddress::parse(host).map(drop),
            Endpoint::Remote { managers, .. } if managers.is_empty() => {
                Err(Error::Failed(format!("context {} has no managers", self.name)))
            }
            Endpoint::Remote { .. } => self.endpoint.credential().map(drop),
        }
    }

    /// The socket or manager addresses, for lists.
    pub fn address(&self) -> String {
        match &self.endpoint {
            Endpoint::Socket { host } => host.clone(),
            Endpoint::Remote { managers, .. } => managers.join(","),
        }
    }

    /// Identity in the client certificate. `None` for a socket, or for invalid credentials.
    pub fn identity(&self) -> Option<identity::ClientIdentity> {
        let credential = self.endpoint.credential().ok().flatten()?;
        Some(credential.identity())
    }
}

impl Endpoint {
    /// Credentials for remote managers. `None` for a socket.
    pub(crate) fn credential(&self) -> Result<Option<identity::ClientCredential>, Error> {
        let Self::Remote { root, certificate, key, .. } = self else { return Ok(None) };
        let invalid =
            |error: identity::Error| Error::Failed(format!("invalid context credentials: {error}"));
        let key = identity::PrivateKey::from_pem(key).map_err(invalid)?;
        let roots = identity::RootBundle::from_pem(root.as_str()).map_err(invalid)?;
        let credential =
            identity::ClientCredential::new(key, certificate, roots).map_err(invalid)?;
        Ok(Some(credential))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_context_is_parsed() {
        let text = r#"{"Name":"here","Host":"unix:///run/x.sock"}"#;
        let document = Document::parse(text).unwrap();
        assert_eq!(document.address(), "unix:///run/x.sock");
        let reparsed = Document::parse(&document.text()).unwrap();
        assert_eq!(reparsed.name, "here");
    }

    #[test]
    fn contexts_of_earlier_versions_are_read() {
        // Each directory has the files that one earlier release wrote.
        for (release, dir) in stored::copies(&["config/.swarm/contexts"]) {
            for entry in std::fs::read_dir(dir.path().join("contexts")).unwrap() {
                let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
                let document = Document::parse(&text).unwrap();
                let original = serde_json::from_str(&text).unwrap();
                let rewritten = serde_json::to_value(document).unwrap();
                let ignored_fields = &[];
                let lost = stored::lost_fields(&original, &rewritten, ignored_fields);
                assert!(lost.is_empty(), "{release}: {lost:?}");
            }
        }
    }

    #[test]
    fn invalid_contexts_are_rejected() {
        for (text, expected) in [
            ("", "invalid context"),
            ("{}", "invalid context"),
            (r#"{"Name":"a"}"#, "invalid context"),
            (r#"{"Version":2,"Name":"a","Host":"unix:///a"}"#, "install a newer version"),
            (r#"{"Name":"a","Host":"tcp://1.2.3.4"}"#, "tcp://1.2.3.4"),
            (
                r#"{"Name":"a","Managers":[],"Root":"","Certificate":"","Key":""}"#,
                "has no managers",
            ),
            (
                r#"{"Name":"a","Managers":["m:1"],"Root":"","Certificate":"","Key":""}"#,
                "invalid context credentials",
            ),
        ] {
            let error = Document::parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
