//! The flags of `swarmctl update` that change the public keys with which images must be signed.

use std::path::Path;

use clap::Args;
use types::trust::{InvalidScope, Scope, TrustedKey};

use crate::error::Error;
use crate::flags::signing_keys;

#[derive(Args, Debug)]
pub(super) struct TrustedKeyFlags {
    /// Trust a public key: tasks only run signed images of this registry or repository [default: all images]
    #[arg(long, value_name = "[SCOPE=]FILE", value_parser = scoped)]
    trusted_key: Vec<ScopedKey>,
    /// Remove a trusted key, for one scope or for all
    #[arg(long, value_name = "[SCOPE=]ID", value_parser = scoped)]
    trusted_key_rm: Vec<ScopedKey>,
}

#[derive(Clone, Debug)]
struct ScopedKey {
    /// The registry or repository to which the key applies; `None` for all.
    scope: Option<String>,
    /// The path of the key file for `--trusted-key`, and the ID of the key for `--trusted-key-rm`.
    key: String,
}

fn scoped(text: &str) -> Result<ScopedKey, InvalidScope> {
    let (scope, key) = match text.split_once('=') {
        Some((scope, key)) => (Some(scope.parse::<Scope>().map(|_| scope.to_owned())?), key),
        None => (None, text),
    };
    let key = key.to_owned();
    Ok(ScopedKey { scope, key })
}

impl TrustedKeyFlags {
    pub(super) fn is_used(&self) -> bool {
        !self.trusted_key.is_empty() || !self.trusted_key_rm.is_empty()
    }

    pub(super) fn apply(&self, keys: &mut Vec<TrustedKey>) -> Result<(), Error> {
        for ScopedKey { scope, key: id } in &self.trusted_key_rm {
            let old_count = keys.len();
            keys.retain(|key| {
                signing_keys::id(key) != *id
                    || scope.as_ref().is_some_and(|scope| !has_scope(key, scope))
            });
            if keys.len() == old_count {
                let scope = scope.as_ref().map_or(String::new(), |scope| format!(" for {scope:?}"));
                let problem =
                    format!("no trusted key{scope} has the ID {id:?}: see `swarmctl info`");
                return Err(Error::Failed(problem));
            }
        }
        for ScopedKey { scope, key: file } in &self.trusted_key {
            let scope = scope.as_deref().unwrap_or_default();
            let public_key = signing_keys::public(Path::new(file))?.pem();
            if !keys.iter().any(|key| key.public_key == public_key && has_scope(key, scope)) {
                let scope = scope.into();
                keys.push(TrustedKey { scope, public_key });
            }
        }
        Ok(())
    }
}

/// Compares parsed scopes instead of texts, because a scope has several spellings.
fn has_scope(key: &TrustedKey, scope: &str) -> bool {
    key.scope.value() == scope.parse::<Scope>().as_ref()
}
