//! The repository, rights and credentials of an operation, and the errors that name it.

use http::StatusCode;
use serde_json::Value;
use types::image::Reference;

use super::failure::{Failure, Kind};
use super::hosts::Host;
use super::transport::Response;
use crate::{Credentials, Error};

/// Maximum size of an explanation in an error response.
const EXPLANATION_BYTES_MAX: u64 = 64 << 10;

/// The repository, rights and credentials that all requests of one operation share.
#[derive(Clone)]
pub(crate) struct Access {
    /// The domain in image references.
    pub(crate) registry: String,
    /// The repository; empty for a login or a search.
    pub(crate) repository: String,
    /// The name in error messages: that of the image, or the word `login` or `search`.
    pub(crate) subject: String,
    credentials: Option<Credentials>,
    is_push: bool,
    /// Another repository, from which a blob is mounted.
    pub(crate) mount_from: Option<String>,
}

impl Access {
    pub(crate) fn pull(image: &Reference, credentials: Option<&Credentials>) -> Self {
        Self {
            registry: image.domain().to_owned(),
            repository: image.path().to_owned(),
            subject: image.to_string(),
            credentials: credentials.cloned(),
            is_push: false,
            mount_from: None,
        }
    }

    pub(crate) fn push(image: &Reference, credentials: Option<&Credentials>) -> Self {
        Self { is_push: true, ..Self::pull(image, credentials) }
    }

    pub(crate) fn search(registry: &str, credentials: Option<&Credentials>) -> Self {
        Self {
            registry: registry.to_owned(),
            repository: String::new(),
            subject: "search".to_owned(),
            credentials: credentials.cloned(),
            is_push: false,
            mount_from: None,
        }
    }

    pub(crate) fn login(registry: &str, credentials: &Credentials) -> Self {
        Self { subject: "login".to_owned(), ..Self::search(registry, Some(credentials)) }
    }

    /// The credentials, unless the server is a mirror, which another party may operate.
    pub(crate) fn credentials_for(&self, host: &Host) -> Option<&Credentials> {
        if host.is_mirror { None } else { self.credentials.as_ref() }
    }

    /// The scopes that a token needs. `offered` has those of the `WWW-Authenticate` header. Its
    /// `repository:` scopes are dropped, because some registries send placeholders there.
    pub(crate) fn scopes(&self, host: &Host, offered: &str) -> Vec<String> {
        let mut scopes = Vec::new();
        if !self.repository.is_empty() {
            let actions = if self.is_push { "pull,push" } else { "pull" };
            let repository = host.repository_with_prefix(&self.repository);
            scopes.push(format!("repository:{repository}:{actions}"));
        }
        if let Some(from) = &self.mount_from {
            scopes.push(format!("repository:{from}:pull"));
        }
        let registry_specific = offered
            .split(' ')
            .filter(|scope| !scope.is_empty() && !scope.starts_with("repository:"));
        scopes.extend(registry_specific.map(str::to_owned));
        scopes
    }

    /// Returns the response if its status is a success, and otherwise the matching error.
    pub(crate) async fn require_success(
        &self,
        host: &Host,
        response: Response,
    ) -> Result<Response, Error> {
        if response.status.is_success() {
            return Ok(response);
        }
        let status = response.status;
        let registry = host.url.origin.to_string();
        Err(self.status_error(&registry, status, explanation_in(response).await))
    }

    /// The error if the registry refuses a password, or a token that the user has supplied.
    pub(crate) async fn refused_credentials(&self, host: &Host, response: Response) -> Error {
        Error::InvalidCredentials {
            subject: self.subject.clone(),
            registry: host.url.origin.to_string(),
            reason: explanation_in(response).await,
        }
    }

    /// The error for a response with this failure status.
    pub(crate) fn status_error(&self, registry: &str, status: StatusCode, reason: String) -> Error {
        let subject = self.subject.clone();
        let registry = registry.to_owned();
        match status {
            // Without a repository, no rights are involved: the credentials themselves are wrong.
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if self.repository.is_empty() => {
                Error::InvalidCredentials { subject, registry, reason }
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::Denied {
                action: if self.is_push { "push" } else { "pull" },
                subject,
                reason,
            },
            StatusCode::NOT_FOUND => Error::NotFound { subject, registry, reason },
            status => self.unexpected(&registry, status, reason),
        }
    }

    /// The error for a status without a meaning of its own.
    pub(crate) fn unexpected(&self, registry: &str, status: StatusCode, reason: String) -> Error {
        Error::Status {
            subject: self.subject.clone(),
            registry: registry.to_owned(),
            status,
            reason,
        }
    }

    /// The error for a failed request. One held back by a rate limit counts as status 429.
    pub(crate) fn unreachable(&self, registry: &str, failure: Failure) -> Error {
        if failure.kind == Kind::RateLimited {
            return self.unexpected(registry, StatusCode::TOO_MANY_REQUESTS, failure.text);
        }
        Error::Unreachable {
            subject: self.subject.clone(),
            registry: registry.to_owned(),
            reason: failure.text,
            is_temporary: failure.kind == Kind::Temporary,
        }
    }

    /// The error for a response that violates the protocol.
    pub(crate) fn invalid(&self, host: &Host, reason: String) -> Error {
        Error::InvalidResponse {
            subject: self.subject.clone(),
            registry: host.url.origin.to_string(),
            reason,
        }
    }
}

async fn explanation_in(response: Response) -> String {
    let status = response.status;
    match response.read(EXPLANATION_BYTES_MAX).await {
        Ok(Some(content)) => explain(status, &content),
        _ => explain(status, b""),
    }
}

/// The reason in the body of an error response, which is JSON or plain text. HTML pages of proxies
/// and storage servers are ignored; a text for the status replaces them.
pub(crate) fn explain(status: StatusCode, content: &[u8]) -> String {
    let json: Value = serde_json::from_slice(content).unwrap_or(Value::Null);
    let is_plain_text = json.is_null() && !content.trim_ascii_start().starts_with(b"<");
    // `oci::explanation` shortens a text, and escapes its control characters.
    let reason = match json_reason(&json) {
        Some(reason) => oci::explanation(reason.as_bytes()),
        None if is_plain_text => oci::explanation(content),
        None => String::new(),
    };
    match status {
        _ if !reason.is_empty() => reason,
        StatusCode::TOO_MANY_REQUESTS => "the rate limit is exceeded".to_owned(),
        StatusCode::UNAUTHORIZED => "requested access to the resource is denied".to_owned(),
        status => status.to_string(),
    }
}

/// Reads the error formats of the registry API (`errors`), OAuth 2 (`error`) and Docker Hub.
fn json_reason(json: &Value) -> Option<String> {
    let error = json.pointer("/errors/0").unwrap_or(json);
    let field = |name: &str| error.get(name)?.as_str().filter(|text| !text.is_empty());
    let code = field("code").or(field("error")).map(|code| code.to_lowercase().replace('_', " "));
    let message = field("message").or(field("error_description")).or(field("details"));
    match (code, message) {
        (Some(code), Some(message)) if !message.to_lowercase().starts_with(&code) => {
            Some(format!("{code}: {message}"))
        }
        (code, message) => message.map(str::to_owned).or(code),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_many_formats() {
        let denied = r#"{"errors":[{"code":"DENIED","message":"not for you","detail":{}}]}"#;
        let unknown = r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#;
        for (content, expected) in [
            (denied, "denied: not for you"),
            (unknown, "manifest unknown"),
            (r#"{"message":"toomanyrequests: wait"}"#, "toomanyrequests: wait"),
            (r#"{"details":"incorrect username or password"}"#, "incorrect username or password"),
            (r#"{"errors":[]}"#, "403 Forbidden"),
            ("  <html>sign in</html>", "403 Forbidden"),
            ("", "403 Forbidden"),
            ("go away\u{1b}[2J\n", r"go away\u{1b}[2J"),
        ] {
            assert_eq!(explain(StatusCode::FORBIDDEN, content.as_bytes()), expected);
        }
    }

    #[test]
    fn status_401_is_a_denial_and_429_means_unavailable() {
        let image: Reference = "team/web:1".parse().expect("valid");
        let access = Access::pull(&image, None);
        let error = access.status_error("reg.example", StatusCode::UNAUTHORIZED, "no".to_owned());
        assert!(error.is_denied() && !error.is_unavailable());
        assert_eq!(
            error.to_string(),
            "pull access denied for team/web:1, repository does not exist or may require \
             'swarmctl login': no"
        );
        let limited = access.status_error("r", StatusCode::TOO_MANY_REQUESTS, "no".to_owned());
        assert!(limited.is_unavailable());
    }
}
