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
        let mut servers = self.select_servers(&access, Purpose::RegistryOnly)?;
        loop {
            match self.login_at(servers.host(), &access, credentials).await {
                Ok(to_store) => return Ok(to_store),
                Err(error) => servers.retry_or_fail(error).await?,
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
        // The base of the API is `/v2/`, with a final slash.
        let mut request = Request::new(Method::GET, host.url.clone());
        request.url.path.push('/');
        // The first request has no credentials: its response names the kind that is required.
        let response = session.follow_redirects(host, access, &request, None).await?;
        let Some(received) = ReceivedChallenge::of(&response) else {
            // A registry without authentication accepts any credentials.
            access.require_success(host, response).await?;
            return Ok(credentials.clone());
        };
        response.discard().await;
        let mut to_store = credentials.clone();
        let header = match (registry_token(Some(credentials)), &received.challenge) {
            // A registry token is sent as it is, unlike an identity token, which is exchanged.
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
                    exchange.fetch_token(&session.transport, &scopes, TokenUse::Login).await?;
                if let Some(token) = grant.refresh_token.take().filter(|token| !token.is_empty()) {
                    to_store = Credentials::IdentityToken {
                        username: credentials.username().to_owned(),
                        token,
                    };
                }
                Some(grant.header(host, access)?)
            }
        };
        let response = session.follow_redirects(host, access, &request, header.as_ref()).await?;
        access.require_success(host, response).await?;
        Ok(to_store)
    }
}

/// The domain of a registry as users write it, with or without scheme and path. An empty text
/// selects Docker Hub.
pub(crate) fn domain(registry: &str) -> Result<String, Error> {
    const HUB_ALIASES: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];
    let without_scheme = registry.split_once("://").map_or(registry, |(_, rest)| rest);
    let name = without_scheme.split('/').next().unwrap_or_default();
    if registry.is_empty() || HUB_ALIASES.contains(&name) {
        return Ok(DOCKER_HUB.to_owned());
    }
    // A registry is only usable if an image reference can name it. There, a name such as
    // `myregistry` would be a user of Docker Hub, not a domain.
    match format!("{name}/image").parse::<Reference>() {
        Ok(image) if image.domain() == name => Ok(name.to_owned()),
        Ok(_) | Err(_) => Err(Error::InvalidRegistry(oci::printable(registry.as_bytes()))),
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
