//! Conversions of secrets, configs and references to them.

use types::secret::{
    ConfigReference, ContentVersion, Driver, FileTarget, ReferenceTarget, SecretReference,
};
use types::{Config, ConfigSpec, Secret, SecretSpec};

use super::ConvertError;
use super::field::Field;
use super::message::messages;
use crate::objects;
use crate::objects::content_reference::Target;

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type, and uses `Default` for a `default` one.
// After `;` come the fields whose names differ, as `domain_field = message_field`.
messages! {
    required Secret = objects::Secret { id, meta, spec, versions }
    required SecretSpec = objects::SecretSpec { name, labels, driver, templated }
    required Config = objects::Config { id, meta, spec, versions }
    // Configs have no driver, so this field is not sent, and decodes as `None`.
    required ConfigSpec = objects::ConfigSpec { name, labels, templated } + driver: Option {}
    required ContentVersion = objects::ContentVersion { number, created_at, data }
    default Driver = objects::Driver { name, options }
    required SecretReference = objects::ContentReference {
        version, target;
        secret_id = id, secret_name = name
    }
    required ConfigReference = objects::ContentReference {
        version, target;
        config_id = id, config_name = name
    }
    default FileTarget = objects::FileTarget { name, uid, gid, mode }
}

impl Field<Option<Target>> for ReferenceTarget {
    fn encode(&self) -> Option<Target> {
        Some(match self {
            Self::File(file) => Target::File(file.into()),
            Self::Env(name) => Target::Env(name.clone()),
        })
    }

    fn decode(target: Option<Target>) -> Result<Self, ConvertError> {
        match target {
            Some(Target::File(file)) => Ok(Self::File(file.try_into()?)),
            Some(Target::Env(name)) => Ok(Self::Env(name)),
            None => Err(ConvertError::unnamed("is missing")),
        }
    }
}
