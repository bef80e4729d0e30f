//! Reads the keys that sign and verify images, and describes the keys that the swarm trusts.

use std::io::{IsTerminal as _, Read as _};
use std::path::Path;
use std::str::FromStr;

use signature::{KeyError, KeyFile, PrivateKey, PublicKey};
use types::trust::TrustedKey;
use zeroize::Zeroizing;

use crate::error::Error;
use crate::flags::secret_input;

/// The variable with the password of a private key, as for cosign.
const PASSWORD_VARIABLE: &str = "COSIGN_PASSWORD";
const FILE_BYTES_MAX: u64 = 64 << 10;

pub fn public(path: &Path) -> Result<PublicKey, Error> {
    read_key(path)
}

/// Reads a private key. Prompts for the password of an encrypted key unless the variable is set.
pub fn private(path: &Path) -> Result<PrivateKey, Error> {
    let file: KeyFile = read_key(path)?;
    let password = Zeroizing::new(match std::env::var(PASSWORD_VARIABLE) {
        Ok(password) => password,
        Err(_) if !file.is_encrypted() => String::new(),
        Err(_) if std::io::stdin().is_terminal() => secret_input::prompt("password of the key")?,
        Err(_) => {
            let problem = format!("{} is encrypted: set {PASSWORD_VARIABLE}", path.display());
            return Err(Error::Usage(problem));
        }
    });
    // A prompted password ends with its line break.
    file.open(password.trim_end_matches(['\r', '\n'])).map_err(|error| invalid(path, &error))
}

/// The ID of a key, and the images for which it is trusted. An invalid scope is shown as stored.
pub fn describe(key: &TrustedKey) -> String {
    let scope = key.scope.value().map_or_else(|_| key.scope.to_string(), ToString::to_string);
    format!("{} for {scope}", id(key))
}

/// The ID of the public key, or `unknown` if it cannot be parsed.
pub fn id(key: &TrustedKey) -> String {
    let parsed = key.public_key.parse::<PublicKey>();
    parsed.map_or_else(|_| "unknown".to_owned(), |public_key| public_key.id())
}

fn read_key<T: FromStr<Err = KeyError>>(path: &Path) -> Result<T, Error> {
    let mut bytes = Zeroizing::new(Vec::new());
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(Error::at(path))?;
    types::text_file::decode(&bytes).parse().map_err(|error| invalid(path, &error))
}

fn invalid(path: &Path, error: &KeyError) -> Error {
    Error::Failed(format!("{}: {error}", path.display()))
}
