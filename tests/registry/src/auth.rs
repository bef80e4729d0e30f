//! Authentication with passwords and tokens, and rights in repositories.

use std::collections::HashMap;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::WWW_AUTHENTICATE;
use http::{Method, StatusCode};
use serde_json::json;

use crate::exchange::Exchange;
use crate::fault::matches_pattern;
use crate::request::parameter;
use crate::response::Response;
use crate::tokens::Actions;
use crate::{Endpoint, Settings};

const SERVICE: &str = "test-registry";

/// The authentication that a registry requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Auth {
    /// None: everyone may do everything.
    None,
    /// User and password with each request.
    Basic,
    /// Tokens for repositories, from the token endpoint.
    Bearer,
}

/// The actions that a user may perform in some repositories.
///
/// The text form is `USER=REPOSITORY:ACTIONS`: `anonymous=library/*:pull`, `alice=web:pull,push`.
/// User and repository are patterns with `*`.
#[derive(Clone, Debug)]
pub struct Right {
    user: String,
    repository: String,
    actions: Actions,
}

impl FromStr for Right {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').and_then(|(user, rest)| {
            let (repository, actions) = rest.rsplit_once(':')?;
            Some((user, repository, actions))
        });
        let (user, repository, actions) = parts.ok_or_else(|| {
            format!("`{text}` is not a valid right: the format is USER=REPOSITORY:ACTIONS")
        })?;
        Ok(Self {
            user: user.to_owned(),
            repository: repository.to_owned(),
            actions: split_actions(actions),
        })
    }
}

fn split_actions(text: &str) -> Actions {
    let actions = text.split(',').filter(|action| !action.is_empty());
    actions.map(str::to_owned).collect()
}

impl Settings {
    /// The user in the credentials of an `Authorization: Basic` header, if the password is right.
    fn authenticate_basic(&self, credentials: &str) -> Option<String> {
        let decoded = BASE64_STANDARD.decode(credentials).ok()?;
        let (name, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
        self.is_correct_password(name, password).then(|| name.to_owned())
    }

    fn is_correct_password(&self, name: &str, password: &str) -> bool {
        self.users.iter().any(|(user, correct)| user == name && correct == password)
    }

    /// The actions of the first matching right. Without a match, users may pull and push, and
    /// anonymous clients may do nothing.
    fn allowed_actions(&self, user: Option<&str>, repository: &str) -> Actions {
        let name = user.unwrap_or("anonymous");
        let right = self.rights.iter().find(|right| {
            matches_pattern(&right.user, name) && matches_pattern(&right.repository, repository)
        });
        match (right, user) {
            (Some(right), _) => right.actions.clone(),
            (None, Some(_)) => split_actions("pull,push"),
            (None, None) => Actions::new(),
        }
    }
}

impl Exchange<'_> {
    /// The lowercase scheme and the value of the `Authorization` header; empty if it is missing.
    pub(crate) fn credentials(&self) -> (String, &str) {
        let header = self.request.header("authorization");
        let (scheme, value) = header.split_once(' ').unwrap_or_default();
        (scheme.to_ascii_lowercase(), value)
    }

    /// Checks that the client may do what it requests.
    pub(crate) fn authorize(&self) -> Result<(), Response> {
        let repository = &self.request.repository;
        let is_read = [Method::GET, Method::HEAD].contains(&self.request.method);
        // The actions are a text, because the challenge for a token repeats them in this form.
        let required_actions = match self.request.endpoint {
            Endpoint::Ping => "",
            Endpoint::Upload => "pull,push",
            _ if is_read => "pull",
            _ => "pull,push",
        };
        let (scheme, value) = self.credentials();
        match self.settings.auth {
            Auth::None => Ok(()),
            Auth::Basic => {
                let user = self.settings.authenticate_basic(value).filter(|_| scheme == "basic");
                let Some(user) = user else {
                    return Err(unauthorized("Basic realm=\"test registry\""));
                };
                let actions = self.settings.allowed_actions(Some(&user), repository);
                if split_actions(required_actions).is_subset(&actions) {
                    return Ok(());
                }
                let message = "requested access to the resource is denied";
                Err(Response::error(StatusCode::FORBIDDEN, "DENIED", message))
            }
            Auth::Bearer => {
                let tokens = &self.data.tokens;
                let is_valid = scheme == "bearer" && tokens.is_valid(value);
                let permits = |action: &String| tokens.permits(value, repository, action);
                if is_valid && split_actions(required_actions).iter().all(permits) {
                    return Ok(());
                }
                let realm = match &self.settings.realm {
                    Some(realm) => realm.clone(),
                    None => format!("{}/token", self.origin()),
                };
                let mut challenge = format!("Bearer realm=\"{realm}\",service=\"{SERVICE}\"");
                if !required_actions.is_empty() {
                    challenge += &format!(",scope=\"repository:{repository}:{required_actions}\"");
                }
                if is_valid {
                    challenge += ",error=\"insufficient_scope\"";
                } else if !value.is_empty() {
                    challenge += ",error=\"invalid_token\"";
                }
                Err(unauthorized(&challenge))
            }
        }
    }

    /// Answers GET with a password or anonymously, and POST with a refresh token or a password.
    pub(crate) fn issue_token(&mut self) -> Response {
        let parameters = if self.request.method == Method::POST {
            form_urlencoded::parse(&self.body).into_owned().collect()
        } else {
            self.request.parameters()
        };
        let user = match self.token_user(&parameters) {
            Ok(user) => user,
            Err(response) => return response,
        };
        let actions = self.granted_actions(user.as_deref(), &parameters);
        let tokens = &mut self.data.tokens;
        let access_token = tokens.add_access_token(actions, self.settings.token_lifetime);
        let mut fields = json!({
            "token": access_token,
            "access_token": access_token,
            "expires_in": self.settings.token_lifetime.as_secs(),
        });
        let wants_refresh_token = parameter(&parameters, "offline_token") == "true"
            || parameter(&parameters, "access_type") == "offline";
        if wants_refresh_token && let Some(user) = user {
            fields["refresh_token"] = tokens.add_refresh_token(&user).into();
        }
        Response::json(&fields)
    }

    /// The user who requests a token; `None` for anonymous clients.
    fn token_user(&self, parameters: &[(String, String)]) -> Result<Option<String>, Response> {
        let user = match parameter(parameters, "grant_type") {
            "refresh_token" => {
                let token = parameter(parameters, "refresh_token");
                self.data.tokens.user(token).map(str::to_owned)
            }
            "password" => {
                let name = parameter(parameters, "username");
                let is_correct =
                    self.settings.is_correct_password(name, parameter(parameters, "password"));
                is_correct.then(|| name.to_owned())
            }
            // Without a `grant_type`, the client is anonymous, or has a password in its header.
            _ if self.request.method == Method::GET && !self.request.has_credentials() => {
                return Ok(None);
            }
            _ => {
                let (_scheme, credentials) = self.credentials();
                self.settings.authenticate_basic(credentials)
            }
        };
        let message = "incorrect username, password or refresh token";
        user.map(Some)
            .ok_or_else(|| Response::error(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", message))
    }

    /// The permitted actions among those in scopes such as `repository:web:pull,push`.
    fn granted_actions(
        &self,
        user: Option<&str>,
        parameters: &[(String, String)],
    ) -> HashMap<String, Actions> {
        let mut granted = HashMap::<String, Actions>::new();
        let scope_lists = parameters.iter().filter(|(name, _)| name == "scope");
        for scope in scope_lists.flat_map(|(_, list)| list.split(' ')) {
            let parts = scope.strip_prefix("repository:").and_then(|rest| rest.rsplit_once(':'));
            if let Some((repository, action_list)) = parts {
                let allowed = self.settings.allowed_actions(user, repository);
                let requested = split_actions(action_list);
                let actions = granted.entry(repository.to_owned()).or_default();
                actions.extend(allowed.intersection(&requested).cloned());
            }
        }
        granted
    }
}

fn unauthorized(challenge: &str) -> Response {
    let message = "authentication required";
    Response::error(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", message)
        .with_header(WWW_AUTHENTICATE, challenge)
}
