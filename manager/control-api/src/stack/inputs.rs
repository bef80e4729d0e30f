//! Prepares the inputs of a deployment, so that planning it needs no asynchronous calls.

use std::collections::{BTreeMap, BTreeSet};

use seal::{Plain, StoreKey};
use store::Kind;
use types::deployment::release::UpdateDefaults;
use types::image::ImageName;
use types::secret::ContentSpec;
use types::stack::home::Survey;
use types::stack::{STACK_LABEL, StackContent};
use types::{NetworkSpec, NodeId, ServiceSpec};

use super::draft::{Positions, positions_of};
use super::images::{GivenImages, ImageChoice};
use super::{DeployStack, ResolveImages};
use crate::content::Vault;
use crate::service::dependencies::check_cycle;
use crate::{ControlApi, Error, Invalid, ObjectProblem};

/// The field of a problem that concerns no known field.
pub(super) const UNKNOWN_FIELD: &str = "";

/// A request with its images resolved and its secrets decrypted.
#[derive(Default)]
pub(super) struct Inputs {
    pub(super) networks: Vec<NetworkSpec>,
    /// Each secret with its data, unless a driver provides that.
    pub(super) secrets: Vec<(ContentSpec, Option<Plain>)>,
    pub(super) configs: Vec<(ContentSpec, Option<Plain>)>,
    /// Sorted so that each service comes after its dependencies.
    pub(super) services: Vec<ServiceInput>,
    /// The position of each object in the compose files.
    pub(super) positions: Positions,
    /// Encrypts secrets and credentials for the store.
    pub(super) vault: Vault,
    /// Whether to remove objects of the stack that the compose files do not contain.
    pub(super) prune: bool,
    pub(super) changes_rules: bool,
    pub(super) volume_nodes: BTreeMap<String, NodeId>,
    pub(super) node: Option<String>,
    pub(super) survey: Survey,
    /// Whether this is a plan whose images may not be built yet.
    pub(super) may_lack_images: bool,
    pub(super) warnings: Vec<String>,
    /// One problem for each service whose image could not be resolved.
    pub(super) problems: Vec<ObjectProblem>,
}

pub(super) struct ServiceInput {
    pub(super) spec: ServiceSpec,
    pub(super) image: ImageChoice,
    /// Credentials to store with the service, as JSON.
    pub(super) credentials: Option<Plain>,
    pub(super) defaults: UpdateDefaults,
}

impl Inputs {
    /// The inputs of a deployment that leaves all objects but these services as they are.
    pub(super) fn of_services(mut services: Vec<ServiceInput>) -> Result<Self, Error> {
        services.sort_by_key(|service| service.spec.name.clone());
        let names = services.iter().map(|service| (Kind::Service, &service.spec.name));
        let positions = positions_of(names);
        Ok(Self { services: in_dependency_order(services)?, positions, ..Self::default() })
    }

    /// Labels all objects of a request with the stack, resolves its images and decrypts its data.
    pub(super) async fn read(
        api: &ControlApi,
        mut request: DeployStack,
        given: &GivenImages,
    ) -> Result<Self, Error> {
        let stack = &mut request.spec;
        if stack.name.trim().is_empty() {
            return Err(Invalid::new("Name", "a stack needs a name").into());
        }
        let contents = stack.secrets.iter_mut().chain(&mut stack.configs);
        let labels_of_objects = contents
            .map(|content| &mut content.spec.labels)
            .chain(stack.networks.iter_mut().map(|network| &mut network.labels))
            .chain(stack.services.iter_mut().map(|service| &mut service.labels));
        for labels in labels_of_objects {
            labels.insert(STACK_LABEL.to_owned(), stack.name.clone());
        }
        let positions = unique_positions(&request)?;
        let images = api.resolve_images(&request, given).await;
        let vault = api.vault_for(&request).await?;
        let specs = std::mem::take(&mut request.spec.services);
        let mut services = vec![];
        for (spec, image) in specs.into_iter().zip(images.choices) {
            let credentials = api.credentials_to_store(&request, &spec)?;
            let has_defaults = spec.task.rules().returns_together();
            let defaults = request.update_defaults.remove(&spec.name).filter(|_| has_defaults);
            services.push(ServiceInput {
                spec,
                image,
                credentials,
                defaults: defaults.unwrap_or_default(),
            });
        }
        let open_secret = |secret: StackContent| {
            let sealed = secret.data.as_ref();
            let plain = sealed.map(|data| api.open_from_user(&secret.spec.name, data.bytes()));
            Ok((secret.spec, plain.transpose()?))
        };
        let read_config = |config: StackContent| {
            (config.spec, config.data.map(|data| Plain::new(data.bytes().to_vec())))
        };
        let stack = request.spec;
        Ok(Self {
            secrets: stack.secrets.into_iter().map(open_secret).collect::<Result<_, Error>>()?,
            configs: stack.configs.into_iter().map(read_config).collect(),
            networks: stack.networks,
            services: in_dependency_order(services)?,
            positions,
            vault,
            prune: request.prune,
            changes_rules: request.changes_rules,
            volume_nodes: request.volume_nodes,
            node: request.node,
            survey: if api.deployer.is_some() { Survey::default() } else { request.survey },
            may_lack_images: request.dry_run && request.images == ResolveImages::Never,
            warnings: images.warnings,
            problems: images.problems,
        })
    }
}

impl ControlApi {
    /// The vault for a deployment, without a key if nothing is encrypted. If the cluster has no key
    /// yet, a temporary one serves for the validation, which stores nothing.
    async fn vault_for(&self, request: &DeployStack) -> Result<Vault, Error> {
        if request.spec.secrets.is_empty() && !request.store_credentials {
            return Ok(Vault::new(None));
        }
        let key = if self.stored_cluster()?.content_key.is_empty() {
            let bytes = StoreKey::generate().map_err(Error::Seal)?;
            StoreKey::try_from(&bytes[..]).map_err(Error::Seal)?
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
        let sealed = request.sealed_credentials_for(spec);
        sealed.map(|sealed| self.open_from_user(seal::CREDENTIALS_CONTEXT, sealed)).transpose()
    }
}

impl DeployStack {
    /// The credentials for the registry of an image.
    pub(super) fn sealed_credentials_for(&self, spec: &ServiceSpec) -> Option<&[u8]> {
        match spec.task.container.image.value() {
            Ok(ImageName::Reference(name)) => Some(self.credentials.get(name.domain())?.as_slice()),
            Ok(ImageName::Id(_)) | Err(_) => None,
        }
    }
}

/// The positions of all objects. Fails if a name occurs twice.
fn unique_positions(request: &DeployStack) -> Result<Positions, Error> {
    let stack = &request.spec;
    let networks = stack.networks.iter().map(|network| (Kind::Network, &network.name));
    let secrets = stack.secrets.iter().map(|secret| (Kind::Secret, &secret.spec.name));
    let configs = stack.configs.iter().map(|config| (Kind::Config, &config.spec.name));
    let services = stack.services.iter().map(|service| (Kind::Service, &service.name));
    let names = networks.chain(secrets).chain(configs).chain(services);
    let mut seen = BTreeSet::new();
    let mut problems = vec![];
    for (kind, name) in names.clone() {
        if !seen.insert((kind, name.to_lowercase())) {
            let problem = "the stack contains it twice: use another name";
            problems.push(problem_of(kind, name, UNKNOWN_FIELD, problem));
        }
    }
    if problems.is_empty() { Ok(positions_of(names)) } else { Err(Error::Objects(problems)) }
}

/// A problem with a whole field of an object, so that it has no `value`.
pub(super) fn problem_of(kind: Kind, name: &str, field: &str, problem: &str) -> ObjectProblem {
    let [name, field, problem] = [name, field, problem].map(str::to_owned);
    ObjectProblem { kind, name, field, value: String::new(), problem, advice: None }
}

/// Sorts the services stably by the depth of their dependencies within the stack. Fails for cycles,
/// so that each round of the sort places at least one service.
fn in_dependency_order(services: Vec<ServiceInput>) -> Result<Vec<ServiceInput>, Error> {
    let entry = |input: &ServiceInput| (input.spec.name.clone(), input.spec.depends_on.clone());
    let dependencies: BTreeMap<_, _> = services.iter().map(entry).collect();
    let mut problems = vec![];
    for name in dependencies.keys() {
        if let Err(error) = check_cycle(name, |other| dependencies.get(other).map(Vec::as_slice)) {
            problems.push(problem_of(Kind::Service, name, "DependsOn", &error.to_string()));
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
