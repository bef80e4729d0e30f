//! The flags of `swarmctl update` that change the public keys with which images must be signed.

use std::path::Path;

use clap::Args;
use ctl_client::error::Error;
use ctl_client::flags::signing_keys;
use types::trust::{InvalidScope, Scope, TrustedKey};

#[derive(Args, Debug)]
#[command(next_help_heading = "Signed images")]
pub(super) struct TrustedKeyFlags {
    /// Trust a public key: tasks only run signed images of this registry or repository [default: all images]
    #[arg(long, value_name = "[SCOPE=]FILE", value_parser = parse_scoped_key)]
    trusted_key: Vec<ScopedKey>,
    /// Remove a trusted key, for one scope or for all
    #[arg(long, value_name = "[SCOPE=]ID", value_parser = parse_scoped_key)]
    trusted_key_rm: Vec<ScopedKey>,
}

#[derive(Clone, Debug)]
struct ScopedKey {
    /// The registry or repository to which the key applies; `None` for all.
    scope: Option<String>,
    /// The path of the key file for `--trusted-key`, and the ID of the key for `--trusted-key-rm`.
    file_or_id: String,
}

/// Parses `[SCOPE=]FILE` or `[SCOPE=]ID`. The scope is validated, but stored as the user wrote it.
fn parse_scoped_key(text: &str) -> Result<ScopedKey, InvalidScope> {
    let Some((scope, file_or_id)) = text.split_once('=') else {
        return Ok(ScopedKey { scope: None, file_or_id: text.to_owned() });
    };
    scope.parse::<Scope>()?;
    Ok(ScopedKey { scope: Some(scope.to_owned()), file_or_id: file_or_id.to_owned() })
}

impl TrustedKeyFlags {
    pub(super) fn is_given(&self) -> bool {
        !self.trusted_key.is_empty() || !self.trusted_key_rm.is_empty()
    }

    pub(super) fn apply(&self, keys: &mut Vec<TrustedKey>) -> Result<(), Error> {
        for ScopedKey { scope, file_or_id: id } in &self.trusted_key_rm {
            let old_count = keys.len();
            let is_in_scope =
                |key: &TrustedKey| scope.as_ref().is_none_or(|scope| has_scope(key, scope));
            keys.retain(|key| signing_keys::id(key) != *id || !is_in_scope(key));
            if keys.len() == old_count {
                let suffix =
                    scope.as_ref().map_or(String::new(), |scope| format!(" for {scope:?}"));
                let problem =
                    format!("no trusted key{suffix} has the ID {id:?}: see `swarmctl info`");
                return Err(Error::Failed(problem));
            }
        }
        for ScopedKey { scope, file_or_id: file } in &self.trusted_key {
            // The empty scope stands for all images.
            let scope = scope.as_deref().unwrap_or_default();
            let public_key = signing_keys::public(Path::new(file))?.pem();
            if !keys.iter().any(|key| key.public_key == public_key && has_scope(key, scope)) {
                keys.push(TrustedKey { scope: scope.into(), public_key });
            }
        }
        Ok(())
    }
}

/// Compares the parsed scopes (`value`) instead of texts, because a scope has several spellings.
fn has_scope(key: &TrustedKey, scope: &str) -> bool {
    key.scope.value() == scope.parse::<Scope>().as_ref()
}
