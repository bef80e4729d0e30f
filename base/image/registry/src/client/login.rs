//! Logins: checks credentials at a registry, and exchanges a password for an identity token.

use http::Method;
use types::image::Reference;

use super::Client;
use super::access::Access;
use super::challenge::Challenge;
use super::hosts::{DOCKER_HUB, Host, Purpose};
use super::token::{Exchange, ReceivedChallenge, TokenUse, basic_auth, registry_token};
use super::transport::Request;
use crate::{Credentials, Error};

impl Client {
    /// Checks credentials. Returns the ones to store: an identity token (a long-lived replacement
    /// for the password) if the registry issued one, or else `credentials`.
    pub async fn login(
        &self,
        registry: &str,
        credentials: &Credentials,
    ) -> Result<Credentials, Error> {
        let access = Access::login(&domain(registry)?, credentials);
        let mut sources = self.sources(&access, Purpose::Registry)?;
        loop {
            match self.login_at(sources.host(), &access, credentials).await {
                Ok(credentials) => return Ok(credentials),
                Err(error) => sources.prepare_retry(error).await?,
            }
        }
    }

    async fn login_at(
        &self,
        host: &Host,
        access: &Access,
        credentials: &Credentials,
    ) -> Result<Credentials, Error> {
        let session = &self.inner.session;
        let mut request = Request::new(Method::GET, host.url.clone());
        request.url.path.push('/');
        // The first request has no credentials: its response names the kind that is required.
        let response = session.follow(host, access, &request, None).await?;
        let Some(received) = ReceivedChallenge::of(&response) else {
            // A registry without authentication accepts any credentials.
            access.check(host, response).await?;
            return Ok(credentials.clone());
        };
        response.discard().await;
        let mut to_store = credentials.clone();
        let header = match (registry_token(Some(credentials)), &received.challenge) {
            (Some(token), _) => Some(token.header),
            (None, Challenge::Basic) => basic_auth(Some(credentials)).map(|basic| basic.header),
            (None, Challenge::Bearer(bearer)) => {
                let exchange = Exchange {
                    host,
                    access,
                    received: &received,
                    bearer,
                    credentials: Some(credentials),
                };
                let scopes = access.scopes(host, &bearer.scope);
                let mut grant =
                    exchange.token(&session.transport, &scopes, TokenUse::Login).await?;
                if let Some(token) = grant.refresh_token.take().filter(|token| !token.is_empty()) {
                    to_store = Credentials::IdentityToken {
                        username: credentials.username().to_owned(),
                        token,
                    };
                }
                Some(grant.header(host, access)?)
            }
        };
        let response = session.follow(host, access, &request, header.as_ref()).await?;
        access.check(host, response).await?;
        Ok(to_store)
    }
}

/// The domain of a registry as users write it, with or without scheme and path. An empty text
/// selects Docker Hub.
pub(crate) fn domain(registry: &str) -> Result<String, Error> {
    let invalid = || Error::InvalidRegistry(oci::printable(registry.as_bytes()));
    let name = registry.split_once("://").map_or(registry, |(_, name)| name);
    let name = name.split('/').next().unwrap_or_default();
    if registry.is_empty() {
        return Ok(DOCKER_HUB.to_owned());
    }
    // A registry is only usable if an image reference can name it, so parse it as part of one.
    let image: Reference = format!("{name}/image").parse().map_err(|_| invalid())?;
    let is_hub = ["index.docker.io", "registry-1.docker.io"].contains(&name);
    match image.domain() {
        _ if is_hub => Ok(DOCKER_HUB.to_owned()),
        domain if domain == name => Ok(domain.to_owned()),
        // A name such as `myregistry` was parsed as a user of Docker Hub, not as a domain.
        _other => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::domain;

    #[test]
    fn registries_have_many_spellings() {
        for (text, expected) in [
            ("", Some("docker.io")),
            ("docker.io", Some("docker.io")),
            ("https://index.docker.io/v1/", Some("docker.io")),
            ("localhost", Some("localhost")),
            ("http://localhost:5000/", Some("localhost:5000")),
            ("reg.example/team", Some("reg.example")),
            ("myregistry", None),
            ("https://", None),
            ("a b.example", None),
        ] {
            assert_eq!(domain(text).ok().as_deref(), expected, "{text}");
        }
    }
}
