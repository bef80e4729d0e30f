//! The user's own credentials for registries, for all commands that name an image.

use registry::{Client, Credentials, DockerConfig, Options};

use crate::error::Error;
use crate::output;

/// Registry of images without a registry in their name.
pub const DOCKER_HUB: &str = "docker.io";

/// A client that reaches a registry without the daemon. `is_insecure` is the flag `--insecure`.
pub fn direct_client(registry: &str, is_insecure: bool) -> Client {
    Client::new(Options {
        insecure_registries: if is_insecure { vec![registry.to_owned()] } else { vec![] },
        insecure_advice: |_| "use --insecure".to_owned(),
        ..Options::default()
    })
}

/// The user's credentials for a registry. Most images need none, so a failure to read them is only
/// a warning: a configuration from another machine often names a missing credential helper.
pub fn credentials(registry: &str) -> Option<Credentials> {
    read_credentials(registry).unwrap_or_else(|error| {
        output::note(format!("warning: no credentials are used: {error}"));
        None
    })
}

/// The user's credentials for a registry, if there are any. A failure to read them is an error.
pub fn read_credentials(registry: &str) -> Result<Option<Credentials>, Error> {
    let config = match DockerConfig::load() {
        Ok(config) => config,
        // System services have no home directory and no credentials.
        Err(registry::ConfigError::NoHome) => return Ok(None),
        Err(error) => return Err(config_error(&error)),
    };
    config.credentials(registry).map_err(|error| config_error(&error))
}

/// The credentials as JSON, the form in which requests carry them to the daemon.
pub fn json(credentials: &Credentials) -> Vec<u8> {
    serde_json::to_vec(credentials).expect("texts become JSON")
}

pub fn config_error(error: &registry::ConfigError) -> Error {
    Error::Failed(error.to_string())
}
