//! Validates references of services to secrets and configs, and resolves their versions.

use std::sync::Arc;

use store::{Kind, State};
use types::secret::ContentVersion;
use types::{ConfigId, SecretId, ServiceSpec};

use crate::{Error, Invalid};

/// Resolves the references of a spec. Version 0 selects the newest version, and the ID `MIN` the object
/// with this name.
///
/// # Errors
/// Fails if a secret, config or version does not exist, or if the ID and the name do not match.
pub(crate) fn resolve(state: &State, spec: &mut ServiceSpec) -> Result<(), Error> {
    let container = &spec.task.container;
    if container.secrets.is_empty() && container.configs.is_empty() {
        return Ok(());
    }
    let mut secrets = container.secrets.clone();
    for reference in &mut secrets {
        let name = &reference.secret_name;
        let secret = match reference.secret_id {
            SecretId::MIN => state.secret_by_name(name),
            id => state.secret(id),
        };
        let secret = secret.ok_or_else(|| not_found(Kind::Secret, name))?;
        reference.secret_id = secret.id;
        check_name("secret", name, &secret.spec.name)?;
        let newest = secret.newest();
        let has_driver = secret.spec.driver.is_some();
        let version = &mut reference.version;
        resolve_version("secret", name, version, newest, has_driver, &secret.versions)?;
    }
    let mut configs = container.configs.clone();
    for reference in &mut configs {
        let name = &reference.config_name;
        let config = match reference.config_id {
            ConfigId::MIN => state.config_by_name(name),
            id => state.config(id),
        };
        let config = config.ok_or_else(|| not_found(Kind::Config, name))?;
        reference.config_id = config.id;
        check_name("config", name, &config.spec.name)?;
        let newest = config.newest();
        let version = &mut reference.version;
        resolve_version("config", name, version, newest, false, &config.versions)?;
    }
    if secrets != container.secrets || configs != container.configs {
        let container = &mut Arc::make_mut(&mut spec.task).container;
        container.secrets = secrets;
        container.configs = configs;
    }
    Ok(())
}

fn not_found(kind: Kind, name: &str) -> Error {
    Error::NotFound { kind, key: name.to_owned() }
}

fn check_name(kind: &str, given: &str, stored: &str) -> Result<(), Error> {
    if given == stored {
        return Ok(());
    }
    Err(Error::Invalid(Invalid::new(
        format!("ContainerSpec.{kind}s"),
        format!(
            "malformed {kind} reference: the ID belongs to {stored:?}, but the name is {given:?}"
        ),
    )))
}

fn resolve_version(
    kind: &str,
    name: &str,
    version: &mut u64,
    newest: u64,
    has_driver: bool,
    versions: &[ContentVersion],
) -> Result<(), Error> {
    if *version == 0 {
        *version = newest;
    }
    let exists = versions.iter().any(|known| known.number == *version);
    if exists || has_driver && *version == newest {
        return Ok(());
    }
    let versions: Vec<_> = versions.iter().map(|version| version.number.to_string()).collect();
    Err(Error::Invalid(Invalid::new(
        format!("ContainerSpec.{kind}s[{name:?}].Version"),
        format!(
            "{kind} {name} has no version {version}: valid versions are {}",
            versions.join(", ")
        ),
    )))
}
