//! Credentials in Docker's `config.json` and in its credential helpers.
//!
//! The file keeps logins in the object `auths`, with one key for each registry. A credential helper
//! is a program `docker-credential-NAME` that keeps them instead, for example in a keychain.
//!
//! All functions block: asynchronous callers use a separate thread.

mod helper;

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value, json};

use self::helper::Helper;
use crate::Credentials;

/// The key of Docker Hub in `auths` and in credential helpers.
const HUB_KEY: &str = "https://index.docker.io/v1/";

/// Credentials cannot be read or stored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read or written.
    #[error("cannot access {}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// `origin`, the file or the variable `DOCKER_AUTH_CONFIG`, is not valid.
    #[error("{origin} is not a valid Docker configuration: {reason}")]
    Invalid { origin: String, reason: String },
    /// A credential helper failed.
    #[error("credential helper {program}: {reason}")]
    Helper { program: String, reason: String },
    /// The home directory is unknown.
    #[error("cannot find the Docker configuration: neither HOME nor DOCKER_CONFIG is set")]
    NoHome,
}

/// The configuration of a user's Docker client. Unknown settings are preserved.
#[derive(derive_more::Debug)]
#[debug("DockerConfig {{ path: {path:?}, .. }}")]
pub struct DockerConfig {
    path: PathBuf,
    settings: Map<String, Value>,
    /// The content of `DOCKER_AUTH_CONFIG`, which takes precedence over helpers and the file.
    variable_settings: Map<String, Value>,
    /// Directories of credential helpers, separated by colons.
    search_path: OsString,
}

impl DockerConfig {
    /// Reads `config.json` in `$DOCKER_CONFIG` or `~/.docker`, and `$DOCKER_AUTH_CONFIG`.
    /// A missing file counts as an empty one.
    pub fn load() -> Result<Self, ConfigError> {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let dir = match (variable("DOCKER_CONFIG"), variable("HOME")) {
            (Some(dir), _) => PathBuf::from(dir),
            (None, Some(home)) => Path::new(&home).join(".docker"),
            (None, None) => return Err(ConfigError::NoHome),
        };
        let mut config = Self::load_from(&dir)?;
        if let Some(text) = variable("DOCKER_AUTH_CONFIG") {
            config.variable_settings = parse(text.as_encoded_bytes(), "DOCKER_AUTH_CONFIG")?;
        }
        Ok(config)
    }

    /// Reads `config.json` in a directory. A missing file counts as an empty one.
    pub fn load_from(dir: &Path) -> Result<Self, ConfigError> {
        let path = dir.join("config.json");
        let settings = match std::fs::read(&path) {
            Ok(bytes) => parse(&bytes, &path.display().to_string())?,
            Err(error) if error.kind() == ErrorKind::NotFound => Map::new(),
            Err(source) => return Err(ConfigError::File { path, source }),
        };
        Ok(Self {
            path,
            settings,
            variable_settings: Map::new(),
            search_path: std::env::var_os("PATH").unwrap_or_default(),
        })
    }

    /// The credentials of a registry: `docker.io`, `host` or `host:port`.
    pub fn credentials(&self, registry: &str) -> Result<Option<Credentials>, ConfigError> {
        let find_in = |settings| match find_entry(settings, registry) {
            Some((key, entry)) => self.parse_entry(key, entry),
            None => Ok(None),
        };
        if let Some(credentials) = find_in(&self.variable_settings)? {
            return Ok(Some(credentials));
        }
        match self.helper(registry)? {
            Some(helper) => helper.get(&storage_key(registry)),
            None => find_in(&self.settings),
        }
    }

    /// Stores the credentials of a registry, in the credential helper if there is one.
    pub fn store(&mut self, registry: &str, credentials: &Credentials) -> Result<(), ConfigError> {
        let key = storage_key(registry);
        let entry = match self.helper(registry)? {
            Some(helper) => {
                helper.store(&key, credentials)?;
                // Like Docker, leave an empty entry, which shows that the helper has the login.
                json!({})
            }
            None => to_entry(credentials),
        };
        // A `null`, which Go writes for an empty map, counts as missing.
        let auths = self.settings.entry("auths").or_insert(Value::Null);
        if auths.is_null() {
            *auths = json!({});
        }
        let Some(auths) = auths.as_object_mut() else {
            return Err(self.invalid("`auths` is not an object"));
        };
        auths.retain(|other, _| !is_same_registry(other, registry));
        auths.insert(key, entry);
        self.write()
    }

    /// Removes the credentials of a registry. Returns whether there were any.
    pub fn erase(&mut self, registry: &str) -> Result<bool, ConfigError> {
        let mut was_present = false;
        if let Some(helper) = self.helper(registry)? {
            let key = storage_key(registry);
            was_present = helper.get(&key)?.is_some();
            helper.erase(&key)?;
        }
        if let Some(auths) = self.settings.get_mut("auths").and_then(Value::as_object_mut) {
            let count_before = auths.len();
            auths.retain(|key, _| !is_same_registry(key, registry));
            if auths.len() < count_before {
                self.write()?;
                was_present = true;
            }
        }
        Ok(was_present)
    }

    /// The registry's helper in `credHelpers`, or else `credsStore`. An empty name means none.
    fn helper(&self, registry: &str) -> Result<Option<Helper<'_>>, ConfigError> {
        let mut helpers =
            self.settings.get("credHelpers").and_then(Value::as_object).into_iter().flatten();
        let registry_helper = helpers.find(|(key, _)| is_same_registry(key, registry));
        let setting = registry_helper
            .map(|(_, name)| name)
            .or_else(|| self.settings.get("credsStore"))
            .filter(|name| !name.is_null());
        let Some(value) = setting else { return Ok(None) };
        match value.as_str() {
            Some("") => Ok(None),
            // With a slash, the name could select a program outside of the search path.
            Some(name) if !name.contains('/') => Ok(Some(Helper::new(name, &self.search_path))),
            Some(_) | None => Err(self.invalid("the name of a credential helper is not valid")),
        }
    }

    fn parse_entry(&self, key: &str, entry: &Value) -> Result<Option<Credentials>, ConfigError> {
        let field = |name: &str| entry.get(name)?.as_str().filter(|text| !text.is_empty());
        let (username, password) = match field("auth") {
            Some(auth) => decode_auth(auth)
                .ok_or_else(|| self.invalid(&format!("invalid `auth` of {key}")))?,
            None => {
                let field_or_empty = |name| field(name).unwrap_or_default().to_owned();
                (field_or_empty("username"), field_or_empty("password"))
            }
        };
        Ok(if let Some(token) = field("registrytoken") {
            Some(Credentials::RegistryToken(token.to_owned()))
        } else if let Some(token) = field("identitytoken") {
            Some(Credentials::IdentityToken { username, token: token.to_owned() })
        } else {
            Credentials::password(username, password)
        })
    }

    /// Replaces the file, or its target if it is a symbolic link. It need not exist yet.
    fn write(&self) -> Result<(), ConfigError> {
        let path = std::fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        let dir = path.parent().unwrap_or(Path::new("."));
        let replace_file = || {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            let mut text = serde_json::to_vec_pretty(&self.settings)?;
            text.push(b'\n');
            files::replace(&path, &text)
        };
        replace_file().map_err(|source| ConfigError::File { path: path.clone(), source })
    }

    fn invalid(&self, reason: &str) -> ConfigError {
        ConfigError::Invalid { origin: self.path.display().to_string(), reason: reason.to_owned() }
    }
}

/// Decodes `USER:PASSWORD` in Base64. Like Docker, ignores line breaks and NULs after the password.
fn decode_auth(auth: &str) -> Option<(String, String)> {
    let compact: String = auth.split_whitespace().collect();
    let decoded = String::from_utf8(BASE64_STANDARD.decode(compact).ok()?).ok()?;
    let (username, password) = decoded.split_once(':')?;
    Some((username.to_owned(), password.trim_end_matches('\0').to_owned()))
}

fn parse(bytes: &[u8], origin: &str) -> Result<Map<String, Value>, ConfigError> {
    let invalid = |reason| ConfigError::Invalid { origin: origin.to_owned(), reason };
    let text = types::text_file::read(bytes).map_err(|error| invalid(error.to_string()))?;
    if text.trim_ascii().is_empty() {
        return Ok(Map::new());
    }
    // The complete text of the error can contain a part of the file.
    serde_json::from_str(&text)
        .map_err(|error| invalid(format!("line {}, column {}", error.line(), error.column())))
}

/// The key under which Docker stores a registry. An empty name means Docker Hub.
fn storage_key(registry: &str) -> String {
    match registry_of(registry) {
        Some("" | "docker.io") => HUB_KEY.to_owned(),
        Some(host) => host.to_owned(),
        None => registry.to_owned(),
    }
}

/// The key and value of a registry in `auths`: the exact key, or else another spelling of it.
fn find_entry<'a>(
    settings: &'a Map<String, Value>,
    registry: &str,
) -> Option<(&'a str, &'a Value)> {
    let auths = settings.get("auths")?.as_object()?;
    let exact = auths.get_key_value(&storage_key(registry));
    let found = exact.or_else(|| auths.iter().find(|(key, _)| is_same_registry(key, registry)));
    found.map(|(key, value)| (key.as_str(), value))
}

fn is_same_registry(key: &str, registry: &str) -> bool {
    registry_of(key).is_some() && registry_of(key) == registry_of(registry)
}

/// The registry that a key names. Old keys end with the API path `v1` or `v2`. `None` for Podman's
/// keys that only cover a namespace in it.
fn registry_of(key: &str) -> Option<&str> {
    let rest = key.strip_prefix("https://").or(key.strip_prefix("http://")).unwrap_or(key);
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let is_whole_registry = matches!(path.trim_end_matches('/'), "" | "v1" | "v2");
    is_whole_registry.then_some(match host {
        "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    })
}

fn to_entry(credentials: &Credentials) -> Value {
    let encode =
        |username: &str, password: &str| BASE64_STANDARD.encode(format!("{username}:{password}"));
    match credentials {
        Credentials::Password { username, password } => json!({"auth": encode(username, password)}),
        Credentials::IdentityToken { username, token } => {
            json!({"auth": encode(username, ""), "identitytoken": token})
        }
        Credentials::RegistryToken(token) => json!({"registrytoken": token}),
    }
}

#[cfg(test)]
mod tests;
