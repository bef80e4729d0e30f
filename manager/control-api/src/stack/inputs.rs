//! Prepares the inputs of a deployment, so that planning it needs no asynchronous calls.

use std::collections::{BTreeMap, BTreeSet};

use seal::{Plain, StoreKey};
use store::Kind;
use types::image::ImageName;
use types::secret::ContentSpec;
use types::stack::{STACK_LABEL, StackContent};
use types::{NetworkSpec, ServiceSpec};

use super::DeployStack;
use super::draft::{Names, numbered};
use super::images::ImageChoice;
use crate::content::Vault;
use crate::service::dependencies::check_cycle;
use crate::{ControlApi, Error, Invalid, ObjectProblem};

pub(super) struct Inputs {
    pub(super) networks: Vec<NetworkSpec>,
    pub(super) secrets: Vec<(ContentSpec, Option<Plain>)>,
    pub(super) configs: Vec<(ContentSpec, Option<Plain>)>,
    /// Sorted so that each service comes after its dependencies.
    pub(super) services: Vec<ServiceInput>,
    /// The position of each object in the compose files.
    pub(super) names: Names,
    /// Encrypts secrets and credentials for the store.
    pub(super) vault: Vault,
    /// Whether to remove objects of the stack that the compose files do not contain.
    pub(super) prune: bool,
    pub(super) warnings: Vec<String>,
    /// One problem for each service whose image could not be resolved.
    pub(super) problems: Vec<ObjectProblem>,
}

pub(super) struct ServiceInput {
    pub(super) spec: ServiceSpec,
    pub(super) image: ImageChoice,
    /// Credentials to store with the service, as JSON.
    pub(super) credentials: Option<Plain>,
}

impl Inputs {
    /// Reads a request, resolves its images and decrypts its secrets.
    pub(super) async fn read(api: &ControlApi, mut request: DeployStack) -> Result<Self, Error> {
        let stack = &mut request.spec;
        if stack.name.trim().is_empty() {
            return Err(Invalid::new("Name", "a stack needs a name").into());
        }
        let label = (STACK_LABEL.to_owned(), stack.name.clone());
        let contents = stack.secrets.iter_mut().chain(&mut stack.configs);
        let labels = contents
            .map(|content| &mut content.spec.labels)
            .chain(stack.networks.iter_mut().map(|network| &mut network.labels))
            .chain(stack.services.iter_mut().map(|service| &mut service.labels));
        for object_labels in labels {
            object_labels.extend([label.clone()]);
        }
        let names = unique_names(&request)?;
        let images = api.resolve_images(&request).await;
        let vault = api.vault_for(&request).await?;
        let services = std::mem::take(&mut request.spec.services);
        let mut inputs = vec![];
        for (spec, image) in services.into_iter().zip(images.choices) {
            let credentials = api.credentials_to_store(&request, &spec)?;
            inputs.push(ServiceInput { spec, image, credentials });
        }
        let open = |secret: StackContent| {
            let sealed = secret.data.as_ref();
            let plain = sealed.map(|data| api.open_from_user(&secret.spec.name, data.bytes()));
            Ok((secret.spec, plain.transpose()?))
        };
        let secrets = request.spec.secrets.into_iter().map(open);
        let plain = |config: StackContent| {
            let data = config.data.map(|data| Plain::new(data.bytes().to_vec()));
            (config.spec, data)
        };
        Ok(Self {
            secrets: secrets.collect::<Result<_, Error>>()?,
            configs: request.spec.configs.into_iter().map(plain).collect(),
            networks: request.spec.networks,
            services: in_dependency_order(inputs)?,
            names,
            vault,
            prune: request.prune,
            warnings: images.warnings,
            problems: images.problems,
        })
    }
}

impl ControlApi {
    /// The vault for the secrets of a deployment, with a temporary key if the cluster has none yet.
    async fn vault_for(&self, request: &DeployStack) -> Result<Vault, Error> {
        let stack = &request.spec;
        if stack.secrets.is_empty() && !request.store_credentials {
            return Ok(Vault::new(None));
        }
        let key = if self.stored_cluster()?.content_key.is_empty() {
            let key = StoreKey::generate().and_then(|key| StoreKey::try_from(&**key));
            key.map_err(Error::Seal)?
        } else {
            self.store_key().await?
        };
        Ok(Vault::new(Some(key)))
    }

    fn credentials_to_store(
        &self,
        request: &DeployStack,
        spec: &ServiceSpec,
    ) -> Result<Option<Plain>, Error> {
        if !request.store_credentials {
            return Ok(None);
        }
        let sealed = request.credentials_for(spec);
        sealed.map(|sealed| self.open_from_user(seal::CREDENTIALS_CONTEXT, sealed)).transpose()
    }
}

impl DeployStack {
    /// The credentials for the registry of an image.
    pub(super) fn credentials_for(&self, spec: &ServiceSpec) -> Option<&Vec<u8>> {
        match spec.task.container.image.value() {
            Ok(ImageName::Reference(name)) => self.credentials.get(name.domain()),
            Ok(ImageName::Id(_)) | Err(_) => None,
        }
    }
}

/// The names of all objects, which must be unique.
fn unique_names(request: &DeployStack) -> Result<Names, Error> {
    let stack = &request.spec;
    let networks = stack.networks.iter().map(|network| (Kind::Network, &network.name));
    let secrets = stack.secrets.iter().map(|secret| (Kind::Secret, &secret.spec.name));
    let configs = stack.configs.iter().map(|config| (Kind::Config, &config.spec.name));
    let services = stack.services.iter().map(|service| (Kind::Service, &service.name));
    let all = || {
        let contents = secrets.clone().chain(configs.clone());
        networks.clone().chain(contents).chain(services.clone())
    };
    let mut seen = BTreeSet::new();
    let mut problems = vec![];
    for (kind, name) in all() {
        if !seen.insert((kind, name.to_lowercase())) {
            let problem = "the stack contains it twice: use another name".to_owned();
            problems.push(problem_of(kind, name, String::new(), problem));
        }
    }
    if problems.is_empty() { Ok(numbered(all())) } else { Err(Error::Objects(problems)) }
}

pub(super) fn problem_of(kind: Kind, name: &str, field: String, problem: String) -> ObjectProblem {
    ObjectProblem { kind, name: name.to_owned(), field, value: String::new(), problem }
}

/// Moves each service behind those on which it depends. Otherwise, the order stays the same.
fn in_dependency_order(services: Vec<ServiceInput>) -> Result<Vec<ServiceInput>, Error> {
    let specs =
        services.iter().map(|service| (service.spec.name.clone(), service.spec.depends_on.clone()));
    let dependencies: BTreeMap<_, _> = specs.collect();
    let mut problems = vec![];
    for name in dependencies.keys() {
        let dependencies_of =
            |name: &str| dependencies.get(name).map(|dependencies| &**dependencies);
        if let Err(error) = check_cycle(name, dependencies_of) {
            let field = "DependsOn".to_owned();
            problems.push(problem_of(Kind::Service, name, field, error.to_string()));
        }
    }
    if !problems.is_empty() {
        return Err(Error::Objects(problems));
    }
    let mut placed = BTreeSet::new();
    let mut ordered = vec![];
    let mut rest = services;
    while !rest.is_empty() {
        let has_placed_dependencies = |input: &ServiceInput| {
            let mut others = input.spec.depends_on.iter().map(|dependency| &dependency.service);
            others.all(|other| placed.contains(other) || !dependencies.contains_key(other))
        };
        let (next, later): (Vec<_>, Vec<_>) = rest.into_iter().partition(has_placed_dependencies);
        placed.extend(next.iter().map(|input| input.spec.name.clone()));
        ordered.extend(next);
        rest = later;
    }
    Ok(ordered)
}
