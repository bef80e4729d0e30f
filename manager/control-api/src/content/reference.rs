//! Validates references of services to secrets and configs, and resolves their versions.

use std::sync::Arc;

use store::{Kind, State};
use types::secret::Content;
use types::{ConfigId, SecretId, ServiceSpec};

use super::ContentKind;
use crate::{Error, Invalid, key};

/// The version with which a reference requests the newest one.
pub(crate) const NEWEST_VERSION: u64 = 0;

/// Fills in the IDs and versions of the secrets and configs that a spec refers to. A reference with
/// the placeholder ID `MIN` is looked up by name.
///
/// # Errors
/// Fails if a secret, config or version does not exist, or if the ID and the name do not match.
pub(crate) fn resolve(state: &State, spec: &mut ServiceSpec) -> Result<(), Error> {
    let container = &spec.task.container;
    let mut secrets = container.secrets.clone();
    for reference in &mut secrets {
        let name = &reference.secret_name;
        let found = match reference.secret_id {
            SecretId::MIN => state.secret_by_name(name),
            id => state.secret(id),
        };
        let secret = found.ok_or_else(|| key::not_found(Kind::Secret, name))?;
        check_name(Kind::Secret, name, &secret.spec.name)?;
        reference.secret_id = secret.id;
        reference.version = resolve_version::<SecretId>(secret, reference.version)?;
    }
    let mut configs = container.configs.clone();
    for reference in &mut configs {
        let name = &reference.config_name;
        let found = match reference.config_id {
            ConfigId::MIN => state.config_by_name(name),
            id => state.config(id),
        };
        let config = found.ok_or_else(|| key::not_found(Kind::Config, name))?;
        check_name(Kind::Config, name, &config.spec.name)?;
        reference.config_id = config.id;
        reference.version = resolve_version::<ConfigId>(config, reference.version)?;
    }
    // `make_mut` copies a shared task spec, which is only necessary if a reference changes.
    if secrets != container.secrets || configs != container.configs {
        let container = &mut Arc::make_mut(&mut spec.task).container;
        container.secrets = secrets;
        container.configs = configs;
    }
    Ok(())
}

fn check_name(kind: Kind, requested: &str, stored: &str) -> Result<(), Error> {
    if requested == stored {
        return Ok(());
    }
    Err(Error::Invalid(Invalid::new(
        format!("ContainerSpec.{kind}s"),
        format!(
            "malformed {kind} reference: the ID belongs to {stored:?}, but the name is \
             {requested:?}"
        ),
    )))
}

/// The number of the version that a reference requests. Fails if `content` does not have it.
fn resolve_version<Id: ContentKind>(content: &Content<Id>, requested: u64) -> Result<u64, Error> {
    let kind = Id::KIND;
    let name = &content.spec.name;
    let newest = content.newest();
    let version = if requested == NEWEST_VERSION { newest } else { requested };
    let exists = content.versions.iter().any(|known| known.number == version);
    // A secret whose content comes from a driver has no stored versions, and `newest` is 1 for it.
    let has_driver = kind == Kind::Secret && content.spec.driver.is_some();
    if exists || (has_driver && version == newest) {
        return Ok(version);
    }
    let versions: Vec<_> = content.versions.iter().map(|known| known.number.to_string()).collect();
    let list = versions.join(", ");
    let problem = format!("{kind} {name} has no version {version}: valid versions are {list}");
    Err(Invalid::new(format!("ContainerSpec.{kind}s[{name:?}].Version"), problem).into())
}
