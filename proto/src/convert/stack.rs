//! Conversions of stacks.

use types::stack::builds::{BaseImage, BuildRecord};
use types::stack::home::{FoundPath, FoundPaths, Home, Survey};
use types::stack::{
    ComposeOptions, Environment, FileNotes, Rules, ServiceCredentials, Stack, StackContent,
    StackObjects, StackSpec,
};
use types::{ConfigSpec, SecretBytes, SecretSpec};

use super::ConvertError;
use super::field::{Field, decode};
use super::message::{enums, messages};
use crate::objects::{self, StackConfig, StackSecret};

enums! {
    Rules = objects::Rules { Docker, Compose }
}

// If absent, a `required` message is an error, and the others decode as the default.
messages! {
    default ComposeOptions = objects::ComposeOptions {
        privileged, host_pid, network_of, is_sidecar
    }
    required StackSpec = objects::StackSpec { name, networks, secrets, configs, services }
    required Stack = objects::Stack {
        id, meta, name, previous, leaving, deployment, is_firewalled, sources, notes, builds, home,
        environment,
    }
    omitted Environment = objects::StackEnvironment { unmasked, masking_digest, lifetime, expires_at }
    omitted Home = objects::StackHome { node, readers, since, move_id }
    omitted Survey = objects::PathSurvey { paths, answers, silent_nodes, docker_nodes }
    default FoundPaths = objects::FoundPaths { paths }
    required FoundPath = objects::FoundPath { is_empty, identity }
    required BuildRecord = objects::BuildRecord { service, image, inputs, paths, bases }
    required BaseImage = objects::BaseImage { name, id, swarm_digest }
    omitted FileNotes = objects::FileNotes {
        directory, inode, repository, warnings, variables, consents,
    }
    default StackObjects = objects::StackObjects {
        networks, secrets, configs, services, credentials, removed,
    }
    required ServiceCredentials = objects::ServiceCredentials { service_name, service_id, sealed }
}

/// A secret of a stack. Its data is encrypted (`sealed`), or absent if a driver provides it.
impl Field<StackSecret> for StackContent {
    fn encode(&self) -> StackSecret {
        StackSecret { spec: Some((&self.spec).into()), sealed: self.data.encode() }
    }

    fn decode(message: StackSecret) -> Result<Self, ConvertError> {
        let spec: SecretSpec = decode("spec", message.spec)?;
        let data = decode("sealed", message.sealed)?;
        Ok(Self { spec, data })
    }
}

/// A config of a stack, whose spec has the same type as that of a secret. The message always has
/// data, so `None` is encoded as empty data, and comes back as `Some`.
impl Field<StackConfig> for StackContent {
    fn encode(&self) -> StackConfig {
        StackConfig {
            spec: Some((&self.spec).into()),
            data: self.data.clone().unwrap_or_default().encode(),
        }
    }

    fn decode(message: StackConfig) -> Result<Self, ConvertError> {
        let spec: ConfigSpec = decode("spec", message.spec)?;
        let data = Some(SecretBytes::new(message.data));
        Ok(Self { spec, data })
    }
}
