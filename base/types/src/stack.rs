//! Stacks: the networks, secrets, configs and services of an application, which are deployed
//! together.

use crate::deployment::Deployment;
use crate::secret::ContentSpec;
use crate::{
    Config, Meta, Network, NetworkId, NetworkSpec, Secret, SecretBytes, ServiceId, ServiceSpec,
    StackId,
};

/// Label that contains the name of the stack, on each of its objects, as in Docker.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// Label of a service that contains its image as written in the stack file, as in Docker.
pub const STACK_IMAGE_LABEL: &str = "com.docker.stack.image";

/// An application as its files describe it. The order is the one of the files.
///
/// Names are complete, such as `shop_db`. Services refer to networks, secrets and configs by name,
/// no matter whether these belong to the stack: the ID in a reference to a secret or config is
/// `MIN`, and its version 0, the newest one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StackSpec {
    pub name: String,
    pub networks: Vec<NetworkSpec>,
    pub secrets: Vec<StackContent>,
    pub configs: Vec<StackContent>,
    pub services: Vec<ServiceSpec>,
}

/// A secret or config of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StackContent {
    pub spec: ContentSpec,
    /// `None` if a driver provides the content. Clients seal that of a secret before they send it.
    pub data: Option<SecretBytes>,
}

/// The state of a stack in addition to its objects: how to undo its last deployment.
#[derive(Clone, Debug, PartialEq)]
pub struct Stack {
    pub id: StackId,
    pub meta: Meta,
    pub name: String,
    /// The objects before the last deployment; `None` if there were none.
    pub previous: Option<StackObjects>,
    /// Networks to remove as soon as no task uses them.
    pub leaving: Vec<NetworkId>,
    /// The last deployment; `None` if the stack is being removed, or an earlier version has stored
    /// it.
    pub deployment: Option<Deployment>,
}

/// The objects of a stack at a certain time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StackObjects {
    pub networks: Vec<Network>,
    /// With the data of their versions only if they were removed since.
    pub secrets: Vec<Secret>,
    /// As for secrets.
    pub configs: Vec<Config>,
    pub services: Vec<ServiceSpec>,
    /// The credentials of those services that had some.
    pub credentials: Vec<ServiceCredentials>,
    /// IDs of the objects that the change after this time removes. If one of them still exists,
    /// that change was interrupted.
    pub removed: Vec<String>,
}

/// The credentials of a service for the registry of its image.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceCredentials {
    pub service_name: String,
    /// The ID to which the encryption is bound.
    pub service_id: ServiceId,
    pub sealed: SecretBytes,
}
