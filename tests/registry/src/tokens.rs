//! The access tokens and refresh tokens that the registry has issued.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use tokio::time::Instant;

/// A subset of the actions `pull` and `push`.
pub(crate) type Actions = BTreeSet<String>;

#[derive(Default)]
pub(crate) struct Tokens {
    access: HashMap<String, AccessToken>,
    /// Users by refresh token.
    refresh: HashMap<String, String>,
    /// Number of tokens so far, which makes each one different.
    count: usize,
}

struct AccessToken {
    /// Actions by repository.
    actions: HashMap<String, Actions>,
    expires: Instant,
}

impl Tokens {
    pub(crate) fn expire_access_tokens(&mut self) {
        self.access.clear();
    }

    pub(crate) fn add_refresh_token(&mut self, user: &str) -> String {
        self.count += 1;
        let token = format!("refresh-{}", self.count);
        self.refresh.insert(token.clone(), user.to_owned());
        token
    }

    /// The user of a refresh token.
    pub(crate) fn user(&self, refresh_token: &str) -> Option<&str> {
        self.refresh.get(refresh_token).map(String::as_str)
    }

    pub(crate) fn add_access_token(
        &mut self,
        actions: HashMap<String, Actions>,
        lifetime: Duration,
    ) -> String {
        self.count += 1;
        let token = format!("access-{}", self.count);
        let expires = Instant::now() + lifetime;
        self.access.insert(token.clone(), AccessToken { actions, expires });
        token
    }

    pub(crate) fn is_valid(&self, token: &str) -> bool {
        self.unexpired(token).is_some()
    }

    fn unexpired(&self, token: &str) -> Option<&AccessToken> {
        self.access.get(token).filter(|token| token.expires > Instant::now())
    }

    pub(crate) fn permits(&self, token: &str, repository: &str, action: &str) -> bool {
        self.unexpired(token)
            .and_then(|token| token.actions.get(repository))
            .is_some_and(|actions| actions.contains(action))
    }
}
