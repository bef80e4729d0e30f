//! Tries the logins for an image one after the other, because any of them can have expired.

use types::image::Reference;
use types::login::Login;

use crate::{Credentials, Error};

/// Calls `attempt` with each login that belongs to the registry of `image`, and at last without a
/// login, until it succeeds.
///
/// # Errors
/// The first error for a login that the registry has accepted. If there is none and it has refused
/// logins, [`Error::LoginsRefused`].
pub async fn try_logins<T, F: Future<Output = Result<T, Error>>>(
    image: &Reference,
    logins: &[Login],
    attempt: impl Fn(Option<Credentials>) -> F,
) -> Result<T, Error> {
    let mut owners = vec![];
    let mut first_refusal = None;
    let mut error_despite_login = None;
    for login in logins {
        let Some(json) = login.json_for(image) else { continue };
        let Ok(credentials) = serde_json::from_slice(json) else {
            tracing::warn!(%image, login = %login.owner, "skipping malformed credentials");
            continue;
        };
        match Box::pin(attempt(Some(credentials))).await {
            Err(error) if error.is_denied() => {
                owners.push(login.owner);
                first_refusal.get_or_insert(error);
            }
            // Registries hide the repositories of other accounts, and limit each account apart.
            Err(error) if error.is_not_found() || error.is_rate_limit() => {
                error_despite_login.get_or_insert(error);
            }
            result => return result,
        }
    }
    Box::pin(attempt(None)).await.map_err(|anonymous_error| {
        let refusal = first_refusal.map(|error| Error::LoginsRefused {
            subject: image.clone().without_digest().to_string(),
            registry: image.domain().to_owned(),
            owners,
            reason: error.reason(),
        });
        error_despite_login.or(refusal).unwrap_or(anonymous_error)
    })
}

#[cfg(test)]
mod tests {
    use types::login::LoginOwner::{Service, Swarm};

    use super::*;

    /// Each user name says how the registry answers.
    fn answer(user: &str) -> Result<String, Error> {
        let subject = String::new();
        let reason = user.to_owned();
        match user {
            "expired" | "private" => Err(Error::Denied { action: "pull", subject, reason }),
            "hidden" => Err(Error::NotFound { subject, registry: String::new(), reason }),
            _ => Ok(reason),
        }
    }

    #[tokio::test]
    async fn logins_are_tried_in_order_and_only_at_their_registry() {
        let image: Reference = "a.test/web".parse().unwrap();
        let login = |owner, name: &str, user: &str| {
            let credentials = Credentials::password(user.to_owned(), "secret".to_owned());
            Login::new(owner, &name.parse().unwrap(), &serde_json::to_vec(&credentials).unwrap())
        };
        let both = "refused the login of the service and the login of the swarm";
        for (of_service, of_swarm, anonymous, expected) in [
            ("first", "second", "public", "first"),
            ("expired", "second", "public", "second"),
            ("hidden", "second", "public", "second"),
            ("expired", "expired", "public", "public"),
            ("expired", "expired", "private", both),
            ("expired", "expired", "hidden", both),
            ("expired", "hidden", "private", "not found"),
        ] {
            let logins = [
                login(Service, "b.test/web", "foreign"),
                login(Service, "a.test/web", of_service),
                login(Swarm, "a.test/db", of_swarm),
            ];
            let result = try_logins(&image, &logins, |credentials| async move {
                answer(credentials.as_ref().map_or(anonymous, Credentials::username))
            });
            let text = result.await.unwrap_or_else(|error| error.to_string());
            assert!(text.contains(expected), "{of_service}, {of_swarm}, {anonymous}: {text}");
        }
    }
}
