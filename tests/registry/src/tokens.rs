//! The valid tokens.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use tokio::time::Instant;

/// `pull` and `push`.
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
    pub(crate) fn expire(&mut self) {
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
        let name = format!("access-{}", self.count);
        let expires = Instant::now() + lifetime;
        self.access.insert(name.clone(), AccessToken { actions, expires });
        name
    }

    pub(crate) fn is_valid(&self, token: &str) -> bool {
        self.valid(token).is_some()
    }

    fn valid(&self, token: &str) -> Option<&AccessToken> {
        self.access.get(token).filter(|token| token.expires > Instant::now())
    }

    /// Whether a token permits `action` in `repository`.
    pub(crate) fn permits(&self, token: &str, repository: &str, action: &str) -> bool {
        self.valid(token)
            .and_then(|token| token.actions.get(repository))
            .is_some_and(|actions| actions.contains(action))
    }
}
